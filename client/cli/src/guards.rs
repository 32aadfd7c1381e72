//! Decides whether a command prompts, refuses or proceeds before a harmful step.
//!
//! Some prompts and refusals, the *guards*, were added to commands that scripts already used. So they apply only at a
//! terminal, unless the configuration has `guard_scripts = true`. A *script* is any caller whose standard input is not a
//! terminal.

use std::fmt;
use std::io::{self, IsTerminal, Write};
use std::path::Path;

use crate::config;
use crate::error::CommandError;
use crate::output::note;

/// Who runs the command, which decides how it is guarded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Guards {
    /// The guards apply, and a user answers the prompts.
    Terminal,
    /// The guards apply, and a prompt is a refusal.
    GuardedScript,
    /// The guards do not apply. A command that always prompts reads the answer from standard input.
    UnguardedScript,
}

impl Guards {
    /// Returns the guards of this process. `config` is the value of `--config`.
    pub(crate) fn load(config: Option<&Path>) -> Result<Self, CommandError> {
        if io::stdin().is_terminal() {
            Ok(Self::Terminal)
        } else if config::guards_scripts(config)? {
            Ok(Self::GuardedScript)
        } else {
            Ok(Self::UnguardedScript)
        }
    }

    /// Returns whether the command prompts and refuses as it does at a terminal.
    pub(crate) const fn apply(self) -> bool {
        match self {
            Self::Terminal | Self::GuardedScript => true,
            Self::UnguardedScript => false,
        }
    }

    /// Prints what a command is about to do, and asks for a confirmation unless it was given in advance.
    pub(crate) fn confirm(
        self,
        planned_action: impl fmt::Display,
        is_confirmed: bool,
    ) -> Result<(), CommandError> {
        note(planned_action);
        if is_confirmed {
            return Ok(());
        }

        // The input of a script is not read, because it may never end, or be meant for another command.
        if self == Self::GuardedScript {
            let why = "not confirmed, so nothing was changed; the configuration has `guard_scripts`, so pass --yes";
            return Err(CommandError::Failed(why.to_owned()));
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
}
