//! Golden scripts of the timers. All times are in seconds, and the output says when the timer expires.
//!
//! Run the test with `UPDATE_GOLDENFILES=1` to record the output again, and review the difference like code.

use std::{error::Error, path::Path, time::Duration};

use goldenscript::Command;
use inkfast_wire::{MinimumRate, StallTimer};
use test_each_file::test_each_path;
use tokio::time::Instant;

test_each_path! { in "./metastore/wire/testscripts/stall" as stall_timer => run_stall_timer }
test_each_path! { in "./metastore/wire/testscripts/minimum_rate" as minimum_rate => run_minimum_rate }

fn run_stall_timer(script: &Path) {
    let mut runner = Stall { zero: Instant::now(), timer: None, link_progressed_at: None };
    goldenscript::run(&mut runner, script).unwrap();
}

fn run_minimum_rate(script: &Path) {
    let mut runner = Rate { zero: Instant::now(), rate: MinimumRate::FRAME };
    goldenscript::run(&mut runner, script).unwrap();
}

/// Runs `start TIMEOUT` at the time 0, `progress AT`, `link AT`, `forget_link` and `exclude TIME`.
struct Stall {
    zero: Instant,
    timer: Option<StallTimer>,
    link_progressed_at: Option<Instant>,
}

impl goldenscript::Runner for Stall {
    type Command = Command;

    fn run(
        &mut self,
        command: &Command,
        _: &goldenscript::Context,
    ) -> Result<String, Box<dyn Error>> {
        if command.name == "start" {
            self.timer = Some(StallTimer::start(seconds(command)?, self.zero));
        }
        let timer = self.timer.as_mut().ok_or("the timer was not started")?;
        match command.name.as_str() {
            "start" => {}
            "progress" => timer.on_progress(self.zero + seconds(command)?),
            "link" => self.link_progressed_at = Some(self.zero + seconds(command)?),
            "forget_link" => self.link_progressed_at = None,
            "exclude" => timer.exclude(seconds(command)?),
            other => return Err(format!("unknown command {other}").into()),
        }
        Ok(describe(timer.expires_at(self.link_progressed_at) - self.zero))
    }
}

/// Runs `bytes COUNT` and `wait AT` for a frame, or for a message after `message`. Only `wait` prints a time.
struct Rate {
    zero: Instant,
    rate: MinimumRate,
}

impl goldenscript::Runner for Rate {
    type Command = Command;

    fn run(
        &mut self,
        command: &Command,
        _: &goldenscript::Context,
    ) -> Result<String, Box<dyn Error>> {
        match command.name.as_str() {
            "message" => self.rate = MinimumRate::MESSAGE,
            "bytes" => self.rate.on_bytes(number(command)?.try_into()?),
            "wait" => {
                let now = self.zero + seconds(command)?;
                return Ok(describe(self.rate.wait_until(now) - self.zero));
            }
            other => return Err(format!("unknown command {other}").into()),
        }
        Ok(String::new())
    }
}

fn number(command: &Command) -> Result<u64, Box<dyn Error>> {
    Ok(command.consume_args().next_pos().ok_or("the command needs a number")?.parse()?)
}

fn seconds(command: &Command) -> Result<Duration, Box<dyn Error>> {
    number(command).map(Duration::from_secs)
}

fn describe(expires_at: Duration) -> String {
    format!("expires at {}", expires_at.as_secs())
}
