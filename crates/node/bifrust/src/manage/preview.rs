//! Shows what a change would do to the rights of users, and asks a person before it is made.

use std::io::Write as _;

use bifrust_api::types::RightsEffect;
use clap::Args;

use super::confirm::Confirm;
use super::{Answer, Output, Refusal};
use crate::escape::printable;

/// The flags `--dry-run` and `--yes`.
#[derive(Args, Debug)]
pub(crate) struct Preview {
    /// Change nothing, and show which topics users would gain or lose
    #[arg(long)]
    pub(crate) dry_run: bool,
    #[command(flatten)]
    pub(crate) confirm: Confirm,
}

impl Preview {
    /// Prints the warnings of a change, unless [`Self::permits`] shows them. A failure is left to the change itself.
    pub(crate) fn warn_unasked(
        &self,
        effect: impl FnOnce() -> anyhow::Result<Answer<RightsEffect>>,
    ) {
        if !self.dry_run && !self.confirm.is_needed() {
            effect().iter().for_each(|it| warn(it));
        }
    }

    /// Whether the change should be made. `effect` asks the node, and is called only for a dry run or a terminal.
    pub(crate) fn permits(
        &self,
        output: &Output,
        question: &str,
        effect: impl FnOnce() -> anyhow::Result<Answer<RightsEffect>>,
    ) -> anyhow::Result<bool> {
        if self.dry_run {
            let effect = effect()?;
            warn(&effect);
            if !output.is_json() {
                for line in &effect.summary {
                    writeln!(std::io::stdout(), "{}", printable(line))?;
                }
            }
            output.done(&effect, "dry run: nothing was changed")?;
            return Ok(false);
        }
        if self.confirm.is_needed() {
            let is_refused = |it: &Refusal| it.status.is_client_error() && it.status != 429;
            match effect() {
                Ok(effect) => ask(&self.confirm, question, &effect)?,
                // The change itself gets the same error.
                Err(error) if error.downcast_ref().is_some_and(is_refused) => {}
                Err(error) => {
                    eprintln!(
                        "warning: the effect is unknown: {}",
                        printable(&error.to_string())
                    );
                    self.confirm.ask(question)?;
                }
            }
        }
        Ok(true)
    }
}

/// Fails if the effect needs a person's agreement and does not get it.
pub(super) fn ask(confirm: &Confirm, question: &str, effect: &RightsEffect) -> anyhow::Result<()> {
    if effect.needs_confirmation && confirm.is_needed() {
        show(effect);
        confirm.ask(question)?;
    }
    Ok(())
}

/// Prints to stderr, because scripts read the result of the command on stdout.
pub(super) fn show(effect: &RightsEffect) {
    for line in &effect.summary {
        eprintln!("effect: {}", printable(line));
    }
    warn(effect);
}

pub(super) fn warn(effect: &RightsEffect) {
    for warning in &effect.warnings {
        eprintln!("warning: {}", printable(warning));
    }
}
