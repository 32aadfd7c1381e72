//! Reservations in a writer's budget.

use std::fmt;
use std::marker::PhantomData;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use inkfast_protocol::LedgerId;

use super::{Append, LogWriter};
use crate::Error;
use crate::bookies::InFlightPermit;
use crate::error::ledger_target;
use crate::ledger::LedgerWriter;

/// A reservation for one record in a writer's budget. Dropping it releases the reservation.
#[must_use = "a reservation is released when it is dropped"]
pub struct Reserved<'a> {
    writer: Weak<LedgerWriter>,
    target: Target,
    bytes: usize,
    permit: InFlightPermit,
    borrowed: PhantomData<&'a LogWriter>,
}

/// What the writer of a reservation appends to.
enum Target {
    Log(Arc<str>),
    Ledger(LedgerId),
}

impl LogWriter {
    /// Waits until a record of up to `bytes` bytes can be appended without waiting, and reserves that capacity.
    /// The call is cancel-safe and does not need the record yet, so it suits `select!` loops.
    ///
    /// ```
    /// # use inkfast_testing::Cluster;
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let cluster = Cluster::start(3).await?;
    /// # let client = cluster.client().await?;
    /// # let (sender, mut orders) = tokio::sync::mpsc::channel(1);
    /// # sender.send("first").await?;
    /// # drop(sender);
    /// let writer = client.log("orders").take_over().await?;
    /// loop {
    ///     let reserved = tokio::select! {
    ///         reserved = writer.reserve(1024) => reserved?,
    ///         error = writer.closed() => return Err(error.into()),
    ///     };
    ///     let Some(order) = orders.recv().await else { break };
    ///     reserved.append(order)?.await?;
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub async fn reserve(&self, bytes: usize) -> Result<Reserved<'_>, Error> {
        let permit = self.writer.reserve(bytes).await?;
        let writer = Arc::downgrade(&self.writer);
        let target = Target::Log(Arc::clone(&self.log().name));
        Ok(Reserved { writer, target, bytes, permit, borrowed: PhantomData })
    }
}

impl Reserved<'static> {
    /// Reserves capacity in the writer of a standalone ledger, for the bindings. A position is then an entry's id.
    #[doc(hidden)]
    pub async fn in_ledger(writer: &Arc<LedgerWriter>, bytes: usize) -> Result<Self, Error> {
        let permit = writer.reserve(bytes).await?;
        let target = Target::Ledger(writer.id());
        Ok(Self { writer: Arc::downgrade(writer), target, bytes, permit, borrowed: PhantomData })
    }
}

impl Reserved<'_> {
    /// Appends a record, which must not be larger than the reservation.
    pub fn append(self, record: impl Into<Bytes>) -> Result<Append, Error> {
        let record = record.into();
        if record.len() > self.bytes {
            let why = format!(
                "record of {} bytes exceeds the {} bytes reserved",
                record.len(),
                self.bytes
            );
            return Err(Error::Invalid(why));
        }

        // A detached reservation can outlive its writer.
        let Some(writer) = self.writer.upgrade() else {
            return Err(Error::Closed(match self.target {
                Target::Log(log) => format!("log {log}"),
                Target::Ledger(ledger) => ledger_target(ledger),
            }));
        };
        writer.send_reserved(&record, self.permit).map(Append)
    }

    /// Returns the reservation without the borrow of its writer. If the writer is dropped first, the append fails
    /// with [`Error::Closed`].
    pub fn detach(self) -> Reserved<'static> {
        let Self { writer, target, bytes, permit, .. } = self;
        Reserved { writer, target, bytes, permit, borrowed: PhantomData }
    }
}

impl fmt::Debug for Reserved<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Reserved").field("bytes", &self.bytes).finish_non_exhaustive()
    }
}
