//! Asks a person before a command deletes data or changes rights.

use std::io::{self, IsTerminal as _};

use clap::Args;

/// The flag `--yes`.
#[derive(Args, Debug)]
pub(crate) struct Confirm {
    /// Do not ask for confirmation. Without a terminal, the command never asks
    #[arg(long, short)]
    yes: bool,
}

impl Confirm {
    pub(crate) fn is_needed(&self) -> bool {
        !self.yes && io::stdin().is_terminal()
    }

    /// Fails unless the person agrees, or need not be asked.
    pub(crate) fn ask(&self, question: &str) -> anyhow::Result<()> {
        if !self.is_needed() {
            return Ok(());
        }
        eprint!("{question} [y/N] ");
        let mut answer = String::new();
        io::stdin().read_line(&mut answer)?;
        let agrees = matches!(answer.trim().to_lowercase().as_str(), "y" | "yes");
        anyhow::ensure!(agrees, "nothing was changed");
        Ok(())
    }
}
