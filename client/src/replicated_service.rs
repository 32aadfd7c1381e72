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
//!    with a request id that lets the service detect duplicates, or with the error's epoch and position, which
//!    the new leader [looks up](crate::Log::outcome).
//! 4. **Read, verify, then respond.** The leader computes the response from its state, and calls
//!    [`ensure_linearizable`](crate::LogWriter::ensure_linearizable) before sending it. One call covers all
//!    responses computed before it.
//! 5. **Take a snapshot by appending the state again.** The leader appends its whole state as ordinary changes,
//!    in small chunks, while it keeps serving requests. Then it [trims](crate::Log::trim) the records before
//!    the snapshot. A snapshot can therefore have any size, and replay needs no special case.
//! 6. **A new leader replays the log first**, with [`LogWriter::read`](crate::LogWriter::read). After a retryable
//!    error, it continues with the same stream. If the previous leader trims the log concurrently, the replay
//!    fails with [`Error::Trimmed`](crate::Error::Trimmed) and must restart from an empty state.
//! 7. **A leader steps down when its writer [is closed](crate::LogWriter::is_closed)**, because its state may
//!    contain changes that are not in the log. [`LogWriter::closed`](crate::LogWriter::closed) waits for that.
//! 8. **Every instance [campaigns](crate::Log::campaign)**, at its start and after it has stepped down. A standby
//!    can also apply a [tail](crate::Log::tail) of the log to shorten failover. Clients find the leader with
//!    [`Log::leaders`](crate::Log::leaders).
//!
//! Safety does not depend on clocks: if a standby takes over too early, the previous leader is fenced, and no
//! confirmed change is lost.
//!
//! # Example
//! ```ignore
#![doc = include_str!("../examples/replicated_service.rs")]
//! ```
