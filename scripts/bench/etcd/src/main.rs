//! Measures etcd with the load of `inkfast bench metastore`, in the same output format, and prints
//! the figures of both in one table. Used by `scripts/bench/compare-etcd`.

use std::net::TcpListener;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::Parser;

mod etcd;
mod load;
mod proto;
mod table;

/// Any error. Its text is for the user of the script.
type Error = Box<dyn std::error::Error + Send + Sync>;

/// Measures etcd and compares it with the metastore
#[derive(Parser)]
enum Command {
    /// Measures etcd and prints the figures as JSON
    Run(load::Load),
    /// Prints free TCP ports on loopback
    Ports {
        /// The number of ports
        count: usize,
    },
    /// Prints the medians of the figures in a directory, from `inkfast-N.json` and `etcd-N.json`
    /// for N clients
    Table {
        /// The directory with the figures
        dir: PathBuf,
    },
}

fn main() -> ExitCode {
    let result = match Command::parse() {
        Command::Run(load) => load::run(load),
        Command::Ports { count } => ports(count),
        Command::Table { dir } => table::print(&dir),
    };
    result.map_or_else(
        |error| {
            eprintln!("error: {error}");
            ExitCode::FAILURE
        },
        |()| ExitCode::SUCCESS,
    )
}

fn ports(count: usize) -> Result<(), Error> {
    // All ports are held until the last is known, so that none is printed twice.
    let listeners = (0..count).map(|_| TcpListener::bind("127.0.0.1:0"));
    for listener in listeners.collect::<Result<Vec<_>, _>>()? {
        println!("{}", listener.local_addr()?.port());
    }
    Ok(())
}
