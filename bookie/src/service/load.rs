//! Reports the bookie's load.

use inkfast_protocol::messages::{Load, kind};
use inkfast_wire::{Frame, Stream};

use super::{BookieService, Served};

impl BookieService {
    pub(super) async fn serve_load(&self, mut stream: Stream) -> Served {
        let mut load = Load { clients: self.clients.all(), ..Load::default() };
        for store in self.directories.stores() {
            store.add_load(&mut load);
        }
        stream.sender.send(&Frame::message(kind::LOAD, &load)).await?;
        stream.sender.finish();
        Ok(())
    }
}
