//! The confirmation that a command needs before a step that cannot be undone.

use std::fmt;
use std::io::{self, IsTerminal, Write};

use crate::error::CommandError;
use crate::output::note;

/// Prints what a command is about to do, and asks for a confirmation unless `--yes` has given it in advance.
///
/// Only a terminal is asked. The input of a script is not read, because it may never end, or be meant for another command.
pub(crate) fn confirm(
    planned_action: impl fmt::Display,
    has_yes: bool,
) -> Result<(), CommandError> {
    if !has_yes && !io::stdin().is_terminal() {
        return Err(CommandError::Failed(format!(
            "nothing was changed, because standard input is not a terminal; pass --yes to confirm this: {planned_action}"
        )));
    }
    note(planned_action);
    if has_yes {
        return Ok(());
    }

    write!(io::stderr(), "Type yes to continue: ")?;
    let mut response = String::new();
    io::stdin().read_line(&mut response)?;
    if response.trim() == "yes" {
        return Ok(());
    }
    let why = "not confirmed, so nothing was changed; pass --yes to skip the prompt";
    Err(CommandError::Failed(why.to_owned()))
}
