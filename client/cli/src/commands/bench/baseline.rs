//! `inkfast bench baseline`: the limits of this machine, to compare Inkfast with.

use std::fmt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::Serialize;

use super::{Quantiles, check_range};
use crate::error::CommandError;
use crate::output::Output;

mod disk;
mod network;

/// The duration of each of the five measurements when they precede another bench.
const BRIEF: Duration = Duration::from_millis(200);
/// Within the limit of the transport for a frame.
const SIZE_MAX: usize = 1 << 20;

#[derive(clap::Args)]
pub(crate) struct BaselineArgs {
    /// A directory on the disk to measure [default: the temporary directory]
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// The size of each network frame, in bytes
    #[arg(long, value_name = "N", default_value_t = 1024)]
    size: usize,
    /// The duration of each measurement, in seconds
    #[arg(long, value_name = "N", default_value_t = 2,
        value_parser = clap::value_parser!(u32).range(1..))]
    seconds: u32,
    #[command(flatten)]
    output: Output,
}

impl BaselineArgs {
    pub(super) async fn run(self) -> Result<(), CommandError> {
        check_range("size", self.size, 1..=SIZE_MAX)?;
        let duration = Duration::from_secs(self.seconds.into());
        let baseline = Baseline::measure(self.dir.as_deref(), self.size, duration).await?;
        Ok(self.output.print(&baseline)?)
    }
}

/// The rates and latencies of the disk and of the transport, without protocol and index. The field
/// names are part of the JSON output.
#[derive(Serialize)]
pub(super) struct Baseline {
    #[serde(flatten)]
    disk: disk::DiskFigures,
    #[serde(flatten)]
    pub(super) network: network::NetworkFigures,
    /// The buffer of a UDP socket, as granted by the system.
    socket_buffer_bytes: usize,
}

impl Baseline {
    /// Takes about a second.
    pub(super) async fn measure_briefly(
        dir: Option<&Path>,
        frame_bytes: usize,
    ) -> Result<Self, CommandError> {
        Self::measure(dir, frame_bytes.max(1), BRIEF).await
    }

    /// Measures the disk of `dir`, or else of the temporary directory, and then the loopback network. `duration`
    /// applies to each single measurement.
    async fn measure(
        dir: Option<&Path>,
        frame_bytes: usize,
        duration: Duration,
    ) -> Result<Self, CommandError> {
        let temporary = std::env::temp_dir();
        let disk = disk::measure(dir.unwrap_or(&temporary), duration).await?;
        let network = network::measure(frame_bytes, duration).await?;
        Ok(Self { disk, network, socket_buffer_bytes: inkfast_wire::socket_buffer_bytes()? })
    }
}

impl fmt::Display for Baseline {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { disk, network, .. } = self;
        let append_latencies =
            [("4 KiB", &disk.append_4_kib_us), ("256 KiB", &disk.append_256_kib_us)];
        for (size, Quantiles { p50, p99, .. }) in append_latencies {
            writeln!(f, "append {size:<7} p50 {p50:>9} us, p99 {p99} us")?;
        }
        writeln!(f, "disk read          {:>9.0} MB/s", disk.disk_read_megabytes_per_second)?;
        write!(f, "echo               {:>9.0} frames/s", network.echo_frames_per_second)?;
        writeln!(f, ", {:.2} us CPU each", network.echo_cpu_us_per_frame)?;
        writeln!(f, "stream             {:>9.0} MB/s", network.stream_megabytes_per_second)?;
        write!(f, "socket buffers     {:>9} KiB", self.socket_buffer_bytes >> 10)
    }
}
