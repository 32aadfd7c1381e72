//! Progress bars and spinners for long commands, shown only if standard error is a terminal.

use std::io::{self, IsTerminal};
use std::sync::OnceLock;
use std::time::Duration;

use indicatif::{MultiProgress, ProgressBar, ProgressStyle};

/// Long enough that redrawing does not disturb a benchmark.
const REDRAW_INTERVAL: Duration = Duration::from_millis(250);

/// All visible bars. It is global, as the terminal is, and is created with the first bar.
static BARS: OnceLock<MultiProgress> = OnceLock::new();

/// A line of progress on standard error, which is erased when this is dropped.
pub(crate) struct Progress(Option<ProgressBar>);

impl Progress {
    /// Starts a spinner, for work without a known total.
    pub(crate) fn spinner(what: impl Into<String>) -> Self {
        Self::start(what.into(), "{spinner} {msg} ({elapsed})")
    }

    /// Starts a bar that is advanced with [`set`](Self::set).
    pub(crate) fn bar(what: impl Into<String>) -> Self {
        Self::start(what.into(), "{spinner} {msg} [{bar:30}] {pos}/{len} ({elapsed})")
    }

    /// Starts a bar that fills up over `duration`. Must be called within the runtime.
    pub(crate) fn timed(what: impl Into<String>, duration: Duration) -> Self {
        let progress = Self::start(what.into(), "{spinner} {msg} [{bar:30}] {pos}/{len} s");
        // There is a bar only on a terminal. Dropping `progress` finishes it, which ends the task.
        if let Some(bar) = progress.0.clone() {
            bar.set_length(duration.as_secs());
            tokio::spawn(async move {
                while !bar.is_finished() {
                    bar.set_position(bar.elapsed().min(duration).as_secs());
                    tokio::time::sleep(REDRAW_INTERVAL).await;
                }
            });
        }
        progress
    }

    /// Shows `message` in a template of indicatif. If standard error is not a terminal, the result shows nothing.
    fn start(message: String, template: &str) -> Self {
        if !io::stderr().is_terminal() {
            return Self(None);
        }

        let style = ProgressStyle::with_template(template).expect("the templates are valid");
        let style = style.tick_chars("|/-\\ ").progress_chars("=> ");
        // The bar stays hidden until it is added to `BARS`, which draws all bars together.
        let bar = ProgressBar::hidden().with_style(style).with_message(message);
        let bar = BARS.get_or_init(MultiProgress::new).add(bar);
        // A thread redraws the bar, so it also moves while the command blocks.
        bar.enable_steady_tick(REDRAW_INTERVAL);
        Self(Some(bar))
    }

    /// Reports how much of the work is done.
    pub(crate) fn set(&self, done: usize, total: usize) {
        if let Some(bar) = &self.0 {
            bar.set_length(total as u64);
            bar.set_position(done as u64);
        }
    }

    /// Replaces the text in front of the bar.
    pub(crate) fn describe(&self, what: String) {
        if let Some(bar) = &self.0 {
            bar.set_message(what);
        }
    }

    /// Returns whether the reader of standard output sees the bar, and so needs no progress lines.
    pub(crate) fn replaces_lines(&self) -> bool {
        self.0.as_ref().is_some_and(|bar| !bar.is_hidden()) && io::stdout().is_terminal()
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        if let (Some(bar), Some(bars)) = (&self.0, BARS.get()) {
            bar.finish_and_clear();
            bars.remove(bar);
        }
    }
}

/// Hides all bars while `print` runs, so that its lines appear above them.
pub(super) fn suspend<T>(print: impl FnOnce() -> T) -> T {
    match BARS.get() {
        Some(bars) => bars.suspend(print),
        None => print(),
    }
}
