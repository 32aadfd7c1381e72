//! `inkfast completions` and `inkfast man`.

use std::fs;
use std::io;
use std::path::PathBuf;

use clap::CommandFactory;
use clap_complete::Shell;

use super::Arguments;
use crate::error::CommandError;

#[derive(clap::Args)]
pub(super) struct CompletionsArgs {
    /// The shell
    shell: Shell,
}

#[derive(clap::Args)]
pub(super) struct ManArgs {
    /// The output directory, such as /usr/local/share/man/man1, created if it is missing
    #[arg(long, value_name = "DIR")]
    dir: PathBuf,
}

impl CompletionsArgs {
    pub(super) fn run(self) -> Result<(), CommandError> {
        let mut script = Vec::new();
        clap_complete::generate(self.shell, &mut Arguments::command(), "inkfast", &mut script);
        Ok(io::Write::write_all(&mut io::stdout(), &script)?)
    }
}

impl ManArgs {
    pub(super) fn run(self) -> Result<(), CommandError> {
        let written = fs::create_dir_all(&self.dir)
            .and_then(|()| clap_mangen::generate_to(Arguments::command(), &self.dir));
        written.map_err(|error| {
            CommandError::Failed(format!("cannot write to {}: {error}", self.dir.display()))
        })
    }
}
