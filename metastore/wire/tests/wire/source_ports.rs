//! Handshakes from other ports, when those from the first one fail.

use std::{
    alloc::{GlobalAlloc, Layout, System},
    cell::Cell,
    collections::BTreeSet,
    io,
    net::{SocketAddr, UdpSocket},
    sync::{Arc, Weak},
};

use inkfast_wire::sync::Mutex;
use inkfast_wire::{Endpoint, Net, Role, SocketFactory};
use quinn::{AsyncUdpSocket, Runtime, TokioRuntime};
use tokio::time::{Instant, sleep};

use crate::support::{Certs, LONG, remote, server};

thread_local! {
    /// The bytes that this thread has allocated, less those that it has freed.
    static HEAP_BYTES: Cell<isize> = const { Cell::new(0) };
}

struct CountingAllocator;

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

#[expect(unsafe_code, reason = "each call is passed to the system's allocator unchanged")]
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        HEAP_BYTES.set(HEAP_BYTES.get() + layout.size().cast_signed());
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        HEAP_BYTES.set(HEAP_BYTES.get() - layout.size().cast_signed());
        unsafe { System.dealloc(pointer, layout) }
    }
}

/// Opens sockets on loopback, and counts those that are still open.
#[derive(Default)]
struct CountedSockets(Mutex<Vec<Weak<dyn AsyncUdpSocket>>>);

impl CountedSockets {
    fn open(&self) -> usize {
        self.0.lock().iter().filter(|socket| socket.strong_count() > 0).count()
    }
}

impl SocketFactory for CountedSockets {
    fn bind(&self, _: SocketAddr) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        let socket = TokioRuntime.wrap_udp_socket(UdpSocket::bind("127.0.0.1:0")?)?;
        self.0.lock().push(Arc::downgrade(&socket));
        Ok(socket)
    }

    fn resolve(&self, host_port: &str) -> io::Result<Vec<SocketAddr>> {
        Ok(vec![host_port.parse().unwrap()])
    }
}

#[tokio::test(start_paused = true)]
async fn silent_address_is_tried_from_new_ports_and_the_main_one_with_few_small_sockets() {
    let certs = Certs::new("main");
    let sockets = Arc::new(CountedSockets::default());
    let net = Net::Given(sockets.clone(), Arc::new(TokioRuntime));
    let identity = certs.identity(Role::Metastore);
    let endpoint = Endpoint::server(&net, &identity, server("127.0.0.1:0")).await.unwrap();
    let silent = UdpSocket::bind("127.0.0.1:0").unwrap();
    silent.set_nonblocking(true).unwrap();
    let address = silent.local_addr().unwrap().to_string();

    let mut all_senders = BTreeSet::new();
    let heap_bytes = HEAP_BYTES.get();
    let started_at = Instant::now();
    while started_at.elapsed().as_secs() < 120 {
        // The failures must add up although each attempt has a remote of its own.
        remote(&endpoint, &address).connection().await.unwrap_err();
        let mut senders = BTreeSet::new();
        while let Ok((_, sender)) = silent.recv_from(&mut [0; 2048]) {
            senders.insert(sender);
        }
        assert!(senders.contains(&endpoint.local_addr()), "a firewall may allow only this port");
        assert!(sockets.open() <= 11, "{} sockets are open", sockets.open());
        all_senders.extend(senders);
    }
    assert!(all_senders.len() >= 20, "{all_senders:?}");
    let growth = HEAP_BYTES.get() - heap_bytes;
    assert!(growth < 2 << 20, "the spare sockets take {growth} bytes");

    endpoint.close("done").await;
    // Cancelled handshakes keep their sockets for some seconds. The clock is paused, so this takes no time.
    sleep(LONG).await;
    assert_eq!(sockets.open(), 0);
}
