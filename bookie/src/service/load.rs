//! Reports the bookie's load.

use std::time::{SystemTime, UNIX_EPOCH};

use inkfast_protocol::messages::Load;

use super::BookieService;

impl BookieService {
    /// Returns the load of the clients and of all stores, and the retention policies that the bookie cannot enforce.
    pub(super) fn load(&self) -> Load {
        // If the clock is not a valid Unix time, the report has no time.
        let unix_time = SystemTime::now().duration_since(UNIX_EPOCH).ok();
        let time_ms = unix_time.and_then(|unix_time| unix_time.as_millis().try_into().ok());

        let mut load = Load { clients: self.clients.all(), time_ms, ..Load::default() };
        if let Some(unenforced) = &self.unenforced {
            load.unenforced_policies = unenforced.borrow().clone();
        }
        for store in self.directories.stores() {
            store.add_load(&mut load);
        }
        load
    }
}
