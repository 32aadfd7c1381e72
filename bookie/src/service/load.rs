//! Reports the bookie's load.

use std::time::{SystemTime, UNIX_EPOCH};

use inkfast_protocol::messages::{Load, kind};
use inkfast_wire::{Frame, Stream};

use super::{BookieService, Served};

impl BookieService {
    pub(super) async fn serve_load(&self, mut stream: Stream) -> Served {
        let time = SystemTime::now().duration_since(UNIX_EPOCH).ok();
        let time_ms = time.and_then(|time| time.as_millis().try_into().ok());
        let mut load = Load { clients: self.clients.all(), time_ms, ..Load::default() };
        load.unenforced_policies.extend(self.unenforced.iter().flat_map(|it| it.borrow().clone()));
        for store in self.directories.stores() {
            store.add_load(&mut load);
        }
        stream.sender.send(&Frame::message(kind::LOAD, &load)).await?;
        stream.sender.finish();
        Ok(())
    }
}
