//! The `inkfast` command: servers, logs, ledgers, administration and benchmarks.
//!
//! [`commands`] has one module for each command. A module reads from top to bottom: the arguments,
//! the work, the output.
//!
//! * `demo` shows an ensemble change and the recovery of a ledger, and the takeover of a log.
//! * `start` runs a metastore, a bookie, or a whole cluster in one process.
//! * `configure` writes the certificates and the configuration files of a cluster's machines.
//! * `certs` creates, shows and renews the TLS certificates of servers and clients.
//! * `access` manages the ACLs.
//! * `status` shows the health of the cluster.
//! * `bookie` drains and decommissions bookies, and configures re-replication.
//! * `log` writes, reads, tails, trims, shows, lists and deletes logs, and sets their retention.
//! * `archive` copies logs to a directory or to S3, and reads, checks and restores them.
//! * `ledger` writes, reads, recovers, shows, lists and deletes ledgers.
//! * `metastore` manages the metastore's members, backups and restores.
//! * `doctor` inspects the directories of a stopped bookie.
//! * `bench` measures appends, reads, the metastore, or the machine itself.
//! * `completions` and `man` generate shell completions and man pages.
//!
//! The daemons among these commands run the [`http`] server, whose console shows the samples of the [`monitor`]. The
//! commands and the console print the same [`views`].
//!
//! # Output
//! Standard output contains only data. An error is one line on standard error with the next step
//! ([`CommandError`](error::CommandError)). The exit status is 0 for success, 1 for a failure, and 2 for
//! arguments or a configuration that were rejected before any server was contacted.
//!
//! # Scope
//! This crate contains no protocol or storage code: a program can do the same with the libraries.
//! Servers do not daemonize; run them from a shell or a service manager.

use std::future::pending;
use std::io::IsTerminal;
use std::process::ExitCode;

use clap::Parser;
use inkfast_wire::check_no_key;
use tokio::signal::unix::{SignalKind, signal};
use tracing::Level;
use tracing_subscriber::Layer;
use tracing_subscriber::field::MakeExt;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::fmt::format::debug_fn;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;

use commands::{Arguments, LogFormat, stage_layer};
use error::CommandError;
use output::systemd::{self, StatusLayer};

mod advice;
mod allocator;
mod commands;
mod config;
mod confirmation;
mod deadline;
mod error;
mod http;
mod input;
mod monitor;
mod output;
mod threads;
mod times;
mod tips;
mod views;

/// The default log levels of servers. `openraft::raft` also returns its errors to the metastore, which reports those
/// that matter: the others are part of every election and of every shutdown.
const SERVER_LEVELS: &str = "info,openraft=error,openraft::raft=off";
/// The default log levels of the other commands, which report most problems themselves.
const COMMAND_LEVELS: &str = "error,inkfast_wire::pem_file=warn,inkfast::bookies::timestamps=warn,\
                              inkfast::ledger::write::driver::fragments=warn,inkfast_archive=warn";

fn main() -> ExitCode {
    let status = run();
    output::daemon::flush();
    status
}

/// Parses the arguments, sets up the output, the allocator and the runtime, and runs the command.
fn run() -> ExitCode {
    // A private key that was passed in place of a path is refused first, so that no error message quotes it.
    for argument in std::env::args_os() {
        if let Err(error) = check_no_key("an argument", argument) {
            return fail(&CommandError::Usage(error.to_string()));
        }
    }
    let with_tip = |error| tips::suggest(error, &input::typed_arguments());
    let mut arguments = match Arguments::try_parse().map_err(with_tip) {
        Ok(arguments) => arguments,
        // clap quotes an invalid argument verbatim, so escape the characters that could alter the terminal.
        Err(error) if error.use_stderr() && has_unsafe_argument() => {
            output::note(escape_arguments(error.to_string()).trim_end());
            return ExitCode::from(2);
        }
        Err(error) => error.exit(),
    };

    allocator::set_thresholds();
    if arguments.starts_one_server() {
        allocator::limit_arenas();
    }

    if arguments.starts_servers()
        && let Err(error) = output::daemon::start()
    {
        return fail(&CommandError::Failed(format!("cannot start a thread: {error}")));
    }
    let levels = if arguments.starts_servers() { SERVER_LEVELS } else { COMMAND_LEVELS };
    log_to_stderr(levels, &arguments);

    threads::exit_at_limit();
    let runtime = if arguments.starts_one_server() {
        match arguments.load_server_settings() {
            Ok(workers) => threads::server_runtime(workers),
            Err(error) => return fail(&error),
        }
    } else {
        threads::command_runtime()
    };
    let runtime = match runtime {
        Ok(runtime) => runtime,
        Err(error) => {
            return fail(&CommandError::Failed(format!("cannot start the runtime: {error}")));
        }
    };

    if arguments.starts_servers() {
        runtime.spawn(allocator::release_periodically());
    }

    // PID 1 of a container receives only the signals that it handles. Servers install their own handlers.
    let needs_handler = std::process::id() == 1 && !arguments.starts_servers();
    let result = runtime.block_on(async {
        tokio::select! {
            result = arguments.run() => Ok(result),
            signal = stop_signal(), if needs_handler => Err(signal),
        }
    });
    // Does not wait for a thread that may be blocked in a read of standard input.
    runtime.shutdown_background();
    match result {
        Ok(Ok(())) => ExitCode::SUCCESS,
        Ok(Err(error)) => fail(&error),
        // Shells report a process that was killed by a signal as 128 plus the signal's number.
        Err(signal) => ExitCode::from(128 + signal),
    }
}

/// Returns whether an argument has characters that could alter the terminal.
fn has_unsafe_argument() -> bool {
    std::env::args_os().any(|argument| {
        let text: &str = &argument.to_string_lossy();
        output::escaped(text) != text
    })
}

/// Escapes the arguments that a message of clap quotes. Of `--option=value`, only the value is replaced.
fn escape_arguments(mut message: String) -> String {
    for argument in std::env::args_os() {
        let argument: &str = &argument.to_string_lossy();
        let value = match argument.split_once('=') {
            Some((option, value)) if option.starts_with("--") => value,
            _ => argument,
        };
        message = message.replace(&format!("'{value}'"), &format!("'{}'", output::escaped(value)));
    }
    message
}

/// Waits for SIGINT or SIGTERM, and returns its number.
async fn stop_signal() -> u8 {
    let wait_for = |kind| async move {
        match signal(kind) {
            Ok(mut signal) => {
                signal.recv().await;
            }
            // If the handler cannot be installed, the command continues without it.
            Err(_) => pending().await,
        }
    };
    tokio::select! {
        () = wait_for(SignalKind::interrupt()) => 2,
        () = wait_for(SignalKind::terminate()) => 15,
    }
}

/// Logs to standard error. `RUST_LOG` sets the levels, such as `warn,inkfast_bookie=debug`.
fn log_to_stderr(default_levels: &str, arguments: &Arguments) {
    let levels = std::env::var("RUST_LOG").ok().and_then(|levels| levels.parse::<Targets>().ok());
    let levels = levels.unwrap_or_else(|| default_levels.parse().unwrap_or_default());
    // The warning about dropped log lines is printed regardless of `RUST_LOG`.
    let levels = levels.with_target(output::daemon::DROPPED_LINES, Level::WARN);

    let escaped_fields = debug_fn(|writer, field, value| {
        let value = format!("{value:?}");
        match field.name() {
            "message" => write!(writer, "{}", output::escaped(&value)),
            name => write!(writer, "{name}={}", output::escaped(&value)),
        }
    });
    let printer = tracing_subscriber::fmt::layer().with_writer(|| output::Stderr);
    let printer = match arguments.log {
        LogFormat::Text => printer
            .fmt_fields(escaped_fields.delimited(" "))
            .with_ansi(std::io::stderr().is_terminal())
            .map_event_format(output::RewordSocketEvents)
            .boxed(),
        LogFormat::Json => {
            printer.json().flatten_event(true).map_event_format(output::RewordSocketEvents).boxed()
        }
    };

    // The stage layer times the stages of appends from trace events. The levels must not hide those from it, so they
    // then filter only the printer.
    if arguments.traces_appends() {
        tracing_subscriber::registry().with(printer.with_filter(levels)).with(stage_layer()).init();
    } else {
        let status = (arguments.starts_servers() && systemd::is_unit()).then_some(StatusLayer);
        tracing_subscriber::registry().with(printer).with(status).with(levels).init();
    }
}

fn fail(error: &CommandError) -> ExitCode {
    let line = format!("error: {}", error.to_string().replace('\n', " "));
    systemd::report(&line);
    output::note(line);
    ExitCode::from(error.status())
}
