//! What a read has left out. That fails the command, unless the user has allowed it.

use crate::error::CommandError;
use crate::output::note;

#[derive(Clone, Copy, clap::Args)]
pub(crate) struct AllowIncomplete {
    /// Succeeds with a warning if records may be missing from the output, as after a crash of the writer
    #[arg(long)]
    allow_incomplete: bool,
}

impl AllowIncomplete {
    /// Fails with the descriptions of what may be missing, or only warns if that is allowed.
    pub(crate) fn check(self, omissions: &[String]) -> Result<(), CommandError> {
        if omissions.is_empty() {
            return Ok(());
        }
        let omissions = omissions.join("; ");
        if self.allow_incomplete {
            note(format_args!("warning: {omissions}"));
            return Ok(());
        }
        Err(CommandError::Failed(format!("{omissions}; to accept that, pass --allow-incomplete")))
    }
}
