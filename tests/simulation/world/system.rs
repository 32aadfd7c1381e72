//! Chance and time of the simulation's thread, in place of the operating system's.
//!
//! The executable defines libc's `getrandom`, `syscall` and `clock_gettime`, so that every random number, every
//! hash map and every clock of the process comes through here, those of all libraries included. Other
//! threads get what the system says. It also defines `epoll_wait`, which shows when a runtime has nothing to
//! do, and until when.
#![expect(unsafe_code, reason = "libc's functions have raw pointers")]

use std::cell::Cell;
use std::ffi::{c_int, c_long, c_uint, c_void};
use std::sync::atomic::{AtomicPtr, AtomicU64, Ordering};
use std::task::{Context, Poll, Waker};
use std::thread::LocalKey;
use std::time::Duration;
use std::{mem, ptr, slice};

use fastrand::Rng;
use rustix::rand::GetRandomFlags;
use rustix::time::ClockId;

/// The monotonic clock at the start of a simulation. Not 0, since programs subtract from it.
const START: Duration = Duration::from_secs(1_000_000);
/// The wall clock at the start of a simulation: 2027-01-15.
const START_WALL: Duration = Duration::from_secs(1_800_000_000);
const CLOCK_REALTIME: c_int = 0;

static TICKS: AtomicU64 = AtomicU64::new(0);

thread_local! {
    /// The state of the random generator; none outside of a simulation.
    static RANDOM: Cell<Option<u64>> = const { Cell::new(None) };
    /// The same for cryptography, so that a change of the handshakes leaves the other numbers of a seed as they are.
    static SECRETS: Cell<Option<u64>> = const { Cell::new(None) };
    /// The time since the start of the simulation; none outside of one.
    static ELAPSED: Cell<Option<Duration>> = const { Cell::new(None) };
    /// How many seconds the wall clock of the current machine is ahead of the others.
    static WALL_AHEAD: Cell<i64> = const { Cell::new(0) };
    /// What the runtime of the current process does.
    static RUNTIME: Cell<RuntimeState> = const { Cell::new(RuntimeState::Stopped) };
}

#[derive(Default)]
enum RuntimeState {
    #[default]
    Stopped,
    /// It runs tasks. The waker is that of [`poll_idle`].
    Busy(Waker),
    /// All tasks wait, for this long if one of them has a timer.
    Idle(Option<Duration>),
}

/// Makes this thread's chance and time those of a simulation. To be called before anything else
/// on a new thread.
pub(crate) fn simulate(seed: u64) {
    RANDOM.set(Some(seed));
    SECRETS.set(Some(!seed));
    ELAPSED.set(Some(Duration::ZERO));
    // This generator's own seed has the id of the thread in it.
    fastrand::seed(seed);
}

/// Returns the time since the start of the simulation.
pub(crate) fn elapsed() -> Duration {
    ELAPSED.get().unwrap_or_default()
}

pub(crate) fn set_elapsed(elapsed: Duration) {
    ELAPSED.set(Some(elapsed));
    TICKS.fetch_add(1, Ordering::Relaxed);
}

/// Returns how often the time of the simulation has advanced. For other threads, which have no such time.
pub(crate) fn ticks() -> u64 {
    TICKS.load(Ordering::Relaxed)
}

pub(crate) fn set_wall_clock_ahead(seconds: i64) {
    WALL_AHEAD.set(seconds);
}

/// Waits until all tasks of the current runtime wait for something else. Returns how long they can wait;
/// none if no task has a timer.
pub(super) fn poll_idle(context: &Context<'_>) -> Poll<Option<Duration>> {
    if let RuntimeState::Idle(wait) = RUNTIME.take() {
        return Poll::Ready(wait);
    }
    RUNTIME.set(RuntimeState::Busy(context.waker().clone()));
    Poll::Pending
}

/// As `epoll_wait(2)`, which a runtime calls when all of its tasks wait. Instead of waiting, it ends
/// [`poll_idle`]. There are no events, because sockets and disks are simulated.
#[unsafe(no_mangle)]
extern "C" fn epoll_wait(_: c_int, _: *mut c_void, _: c_int, timeout_ms: c_int) -> c_int {
    assert!(ELAPSED.get().is_some(), "there is a runtime outside of the simulation");
    if timeout_ms != 0
        && let RuntimeState::Busy(waker) = RUNTIME.take()
    {
        // It is -1 if there is no timer.
        let wait = u64::try_from(timeout_ms).ok().map(Duration::from_millis);
        RUNTIME.set(RuntimeState::Idle(wait));
        waker.wake();
    }
    0
}

/// As `getrandom(2)`.
///
/// # Safety
/// The buffer must have this length.
#[unsafe(no_mangle)]
unsafe extern "C" fn getrandom(buffer: *mut u8, length: usize, flags: c_uint) -> isize {
    // SAFETY: the requirement is the same.
    unsafe { fill_from(&RANDOM, buffer, length, flags) }
}

/// As `syscall(2)`, through which ring gets its random numbers. These decide what a server makes of a packet that it
/// cannot decrypt, and so whether it responds.
///
/// # Safety
/// The arguments must be those of the system call. Linux passes them to a variadic function as to this one.
#[unsafe(no_mangle)]
unsafe extern "C" fn syscall(
    number: c_long,
    a: usize,
    b: usize,
    c: usize,
    d: usize,
    e: usize,
    f: usize,
) -> c_long {
    // A `OnceLock` would call this function to wait.
    static OF_LIBC: AtomicPtr<c_void> = AtomicPtr::new(ptr::null_mut());

    // An empty request only checks that the call exists, and its buffer may be null.
    if number == libc::SYS_getrandom && b > 0 && SECRETS.get().is_some() {
        // SAFETY: the first two arguments of this system call are a buffer and its length.
        return unsafe { fill_from(&SECRETS, ptr::with_exposed_provenance_mut(a), b, 0) } as c_long;
    }

    let mut of_libc = OF_LIBC.load(Ordering::Relaxed);
    if of_libc.is_null() {
        // SAFETY: the name is a C string.
        of_libc = unsafe { libc::dlsym(libc::RTLD_NEXT, c"syscall".as_ptr()) };
        assert!(!of_libc.is_null(), "libc is linked dynamically");
        OF_LIBC.store(of_libc, Ordering::Relaxed);
    }
    // SAFETY: this is the type of libc's function, and the caller vouches for the arguments.
    unsafe {
        let of_libc: unsafe extern "C" fn(c_long, ...) -> c_long = mem::transmute(of_libc);
        of_libc(number, a, b, c, d, e, f)
    }
}

/// Fills a buffer from one of the simulation's generators, or from the system outside of a simulation.
///
/// # Safety
/// The buffer must have this length.
unsafe fn fill_from(
    generator: &'static LocalKey<Cell<Option<u64>>>,
    buffer: *mut u8,
    length: usize,
    flags: c_uint,
) -> isize {
    // SAFETY: the caller gives a buffer of this length. It may be uninitialised, and is only written.
    let buffer = unsafe {
        buffer.write_bytes(0, length);
        slice::from_raw_parts_mut(buffer, length)
    };
    let Some(state) = generator.get() else {
        let flags = GetRandomFlags::from_bits_retain(flags);
        return rustix::rand::getrandom(buffer, flags).map_or(-1, usize::cast_signed);
    };
    let mut random = Rng::with_seed(state);
    random.fill(buffer);
    generator.set(Some(random.get_seed()));
    length.cast_signed()
}

/// As `clock_gettime(2)`.
///
/// # Safety
/// The time must be writable.
#[unsafe(no_mangle)]
unsafe extern "C" fn clock_gettime(clock: c_int, time: *mut [i64; 2]) -> c_int {
    let now = match ELAPSED.get() {
        Some(elapsed) if clock == CLOCK_REALTIME => {
            let now = START_WALL + elapsed;
            [now.as_secs().cast_signed() + WALL_AHEAD.get(), now.subsec_nanos().into()]
        }
        Some(elapsed) => {
            let now = START + elapsed;
            [now.as_secs().cast_signed(), now.subsec_nanos().into()]
        }
        None => {
            let clock =
                if clock == CLOCK_REALTIME { ClockId::Realtime } else { ClockId::Monotonic };
            let now = rustix::time::clock_gettime(clock);
            [now.tv_sec, now.tv_nsec]
        }
    };
    // SAFETY: the caller gives a `timespec`, which is two numbers of 64 bits.
    unsafe { time.write(now) };
    0
}
