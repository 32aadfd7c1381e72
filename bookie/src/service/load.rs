//! Reports the bookie's load.

use std::time::{SystemTime, UNIX_EPOCH};

use inkfast_protocol::messages::Load;

use super::BookieService;

impl BookieService {
    pub(super) fn load(&self) -> Load {
        let time = SystemTime::now().duration_since(UNIX_EPOCH).ok();
        let time_ms = time.and_then(|time| time.as_millis().try_into().ok());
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
