//! Reservations in a writer's budget.

use std::fmt;
use std::marker::PhantomData;
use std::sync::{Arc, Weak};

use bytes::Bytes;

use super::{Append, LogWriter};
use crate::bookies::InFlightPermit;
use crate::{Error, LedgerWriter};

/// A reservation for one record in a writer's budget. Dropping it releases the reservation.
#[must_use = "a reservation is released when it is dropped"]
pub struct Reserved<'a> {
    writer: Weak<LedgerWriter>,
    log: Arc<str>,
    bytes: usize,
    permit: InFlightPermit,
    borrowed: PhantomData<&'a LogWriter>,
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
        let log = Arc::clone(&self.log().name);
        Ok(Reserved { writer, log, bytes, permit, borrowed: PhantomData })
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
        let writer =
            self.writer.upgrade().ok_or_else(|| Error::Closed(format!("log {}", self.log)))?;
        writer.send_reserved(&record, self.permit).map(Append)
    }

    /// Returns the reservation without the borrow of its writer. If the writer is dropped first, the append fails
    /// with [`Error::Closed`].
    pub fn detach(self) -> Reserved<'static> {
        let Self { writer, log, bytes, permit, .. } = self;
        Reserved { writer, log, bytes, permit, borrowed: PhantomData }
    }
}

impl fmt::Debug for Reserved<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Reserved").field("bytes", &self.bytes).finish_non_exhaustive()
    }
}
