//! Rewords the log events of quinn's UDP sockets. They quote errors of the system without naming the network, so in the
//! log of a storage server they look like faults of a disk.

use std::fmt;

use tracing::field::{self, Field, Value};
use tracing::{Event, Subscriber};
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields};
use tracing_subscriber::registry::LookupSpan;

/// Formats events as the inner format does, after rewording those of the sockets.
pub(crate) struct RewordSocketEvents<F>(pub(crate) F);

#[derive(Debug, PartialEq, Eq)]
enum Wording {
    Unchanged,
    Replaced(String),
    Omitted,
}

impl<S, N, F> FormatEvent<S, N> for RewordSocketEvents<F>
where
    S: Subscriber + for<'span> LookupSpan<'span>,
    N: for<'writer> FormatFields<'writer> + 'static,
    F: FormatEvent<S, N>,
{
    fn format_event(
        &self,
        context: &FmtContext<'_, S, N>,
        writer: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        let metadata = event.metadata();
        if !metadata.target().starts_with("quinn_udp") {
            return self.0.format_event(context, writer, event);
        }
        let Some(message_field) = metadata.fields().field("message") else {
            return self.0.format_event(context, writer, event);
        };

        let mut message = String::new();
        event.record(&mut |field: &Field, value: &dyn fmt::Debug| {
            if *field == message_field {
                message = format!("{value:?}");
            }
        });
        match reword(&message) {
            Wording::Unchanged => self.0.format_event(context, writer, event),
            Wording::Omitted => Ok(()),
            Wording::Replaced(text) => {
                let text = field::display(text);
                let values = [(&message_field, Some(&text as &dyn Value))];
                let values = metadata.fields().value_set(&values);
                self.0.format_event(context, writer, &Event::new(metadata, &values))
            }
        }
    }
}

/// Decides how a message of a socket is logged. An unknown message stays as it is.
fn reword(message: &str) -> Wording {
    if message.ends_with("halting segmentation offload") {
        let text =
            "the network device has refused UDP segmentation offload: sending packets one by one";
        return Wording::Replaced(text.to_owned());
    }
    if !message.starts_with("sendmsg error: ") {
        return Wording::Unchanged;
    }

    // Linux refuses the offload with `EIO`. The message above has reported that, and QUIC sends the packets again.
    let is_refused_offload =
        message.contains("{ code: 5,") && message.contains("segment_size: Some(");
    if is_refused_offload {
        return Wording::Omitted;
    }
    let between = |start: &str, end: char| Some(message.split_once(start)?.1.split_once(end)?.0);
    match (between("destination: ", ','), between("message: \"", '"')) {
        (Some(destination), Some(error)) => Wording::Replaced(format!(
            "cannot send a UDP packet to {destination}: {error}; check the network and the firewall"
        )),
        _ => Wording::Unchanged,
    }
}

#[cfg(test)]
mod tests {
    use std::io::{self, Read};
    use std::sync::Arc;

    use super::*;

    /// Logs a failed send as quinn does.
    fn log_failed_send(errno: i32, segment_size: Option<usize>) {
        let error = io::Error::from_raw_os_error(errno);
        tracing::warn!(
            target: "quinn_udp",
            "sendmsg error: {error:?}, Transmit: {{ destination: 127.0.0.1:7001, src_ip: None, ecn: None, len: 2400, \
             segment_size: {segment_size:?} }}"
        );
    }

    #[test]
    fn errors_of_sockets_name_the_network() {
        const EPERM: i32 = 1;
        const EIO: i32 = 5;
        let (mut reader, writer) = io::pipe().unwrap();
        let format =
            tracing_subscriber::fmt().with_ansi(false).without_time().with_writer(Arc::new(writer));
        tracing::subscriber::with_default(
            format.map_event_format(RewordSocketEvents).finish(),
            || {
                let error = io::Error::from_raw_os_error(EIO);
                tracing::info!(
                    target: "quinn_udp::imp",
                    "`libc::sendmsg` failed with {error}; halting segmentation offload"
                );
                log_failed_send(EIO, Some(1200));
                log_failed_send(EPERM, Some(1200));
                tracing::warn!(target: "quinn_udp", count = 1, "another event");
            },
        );

        let mut log = String::new();
        reader.read_to_string(&mut log).unwrap();
        let expected = [
            " INFO quinn_udp::imp: the network device has refused UDP segmentation offload: sending packets one by one",
            " WARN quinn_udp: cannot send a UDP packet to 127.0.0.1:7001: Operation not permitted; check the network \
             and the firewall",
            " WARN quinn_udp: another event count=1",
        ];
        assert_eq!(Vec::from_iter(log.lines()), expected);
    }
}
