//! How to build a replicated service on a log. This module contains only documentation.
//!
//! One instance of the service is the leader and serves clients; the others are standbys. All durable state is
//! in the log, so any instance can take over.
//!
//! # Rules
//! 1. **Log results, not requests.** The leader computes the effect of a request and appends that: `x=7`, not
//!    `add 2 to x`. Such changes are idempotent: applying them twice, or replaying from the middle of the log,
//!    gives the same state.
//! 2. **Append in execution order.** The leader updates its state immediately, so that the next request sees
//!    the change. Hold one lock across the update and the append.
//! 3. **Respond after confirmation.** Await the append before you respond to the client. After
//!    [`Error::Fenced`](crate::Error::Fenced), the change is not in the log, and the client can send the
//!    request to the new leader. After [`Error::Unknown`](crate::Error::Unknown), it may be: the client retries
//!    with a request id that lets the service detect duplicates.
//! 4. **Read, verify, then respond.** The leader computes the response from its state, and calls
//!    [`ensure_linearizable`](crate::LogWriter::ensure_linearizable) before sending it. One call covers all
//!    responses computed before it.
//! 5. **Take a snapshot by appending the state again.** The leader appends its whole state as ordinary changes,
//!    in small chunks, while it keeps serving requests. Then it [trims](crate::Log::trim) the records before
//!    the snapshot. A snapshot can therefore have any size, and replay needs no special case.
//! 6. **A new leader replays the log first**, up to the position returned by
//!    [`ensure_linearizable`](crate::LogWriter::ensure_linearizable). If the previous leader trims the log
//!    concurrently, the replay fails with [`Error::Trimmed`](crate::Error::Trimmed) and must restart from an
//!    empty state.
//! 7. **A leader steps down when its writer fails**, because its state may contain changes that are not in the
//!    log. [`LogWriter::closed`](crate::LogWriter::closed) reports the failure.
//! 8. **A standby watches the [leaders](crate::Log::leaders)** and takes over when there is none, on the
//!    [condition](crate::TakeOver::after) that no other standby already has. It can also apply a
//!    [tail](crate::Log::tail) of the log to shorten failover.
//!
//! Safety does not depend on clocks: if a standby takes over too early, the previous leader is fenced, and no
//! confirmed change is lost.
//!
//! # Example
//! ```ignore
#![doc = include_str!("../examples/replicated_service.rs")]
//! ```
