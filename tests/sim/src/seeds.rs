//! Runs seeds one after another; shared by the commands of all simulators.

use std::fmt::Display;
use std::process::ExitCode;
use std::time::Instant;

use clap::Subcommand;

/// The seeds to run.
#[derive(Subcommand)]
pub enum Seeds {
    /// Runs seeds one after another and stops at the first that fails.
    Seeds {
        /// Number of seeds.
        #[arg(default_value_t = 3_000)]
        count: u64,
        /// The first seed.
        #[arg(long, default_value_t = 0)]
        from: u64,
        /// Ends after this many seconds, even if seeds are left.
        #[arg(long)]
        seconds: Option<u64>,
    },
    /// Runs random seeds, which were probably never run before, until the time is over.
    Fresh {
        /// Duration in seconds.
        #[arg(long, default_value_t = 120)]
        seconds: u64,
        /// The first seed, to repeat an earlier run.
        #[arg(long)]
        from: Option<u64>,
    },
}

/// Statistics of many seeds.
pub trait Seen: Default + Display {
    /// Whether enough events occurred for "nothing found" to be meaningful.
    fn is_telling(&self) -> bool {
        true
    }

    /// The same for random seeds, some of which have few events.
    fn is_telling_if_fresh(&self) -> bool {
        self.is_telling()
    }
}

/// Number of seeds between two progress reports.
const TOLD_EVERY: u64 = 1_000;

impl Seeds {
    /// Runs the seeds and prints the statistics. `run` adds a seed to them, or returns the broken
    /// property.
    pub fn run<S: Seen, V: Display>(
        self,
        mut run: impl FnMut(u64, &mut S) -> Result<(), V>,
    ) -> ExitCode {
        let is_fresh = matches!(self, Self::Fresh { .. });
        let (count, from, seconds) = match self {
            Self::Seeds {
                count,
                from,
                seconds,
            } => (count, from, seconds),
            Self::Fresh { seconds, from } => (u64::MAX, from.unwrap_or_else(fresh), Some(seconds)),
        };
        let start = Instant::now();
        let is_over = || seconds.is_some_and(|seconds| start.elapsed().as_secs() >= seconds);
        let mut seen = S::default();
        let mut done = 0;
        let mut found = None;
        while done < count && found.is_none() && !is_over() {
            found = run(from + done, &mut seen).err();
            done += 1;
            if done.is_multiple_of(TOLD_EVERY) && found.is_none() {
                eprintln!("{done} seeds from {from}: nothing found so far\n{seen}");
            }
        }
        let elapsed = start.elapsed();
        let each = elapsed / u32::try_from(done).unwrap_or(u32::MAX).max(1);
        println!("{done} seeds from {from} in {elapsed:.1?}, {each:.0?} each\n{seen}");
        let is_telling = if is_fresh {
            seen.is_telling_if_fresh()
        } else {
            seen.is_telling()
        };
        match found {
            None if !is_telling => {
                println!("nothing found, and too little seen for that to mean something");
                ExitCode::FAILURE
            }
            None => {
                println!("nothing found");
                ExitCode::SUCCESS
            }
            Some(violation) => {
                println!("{violation}");
                ExitCode::FAILURE
            }
        }
    }
}

/// A random first seed, short enough to be typed without mistakes.
fn fresh() -> u64 {
    let since = std::time::UNIX_EPOCH.elapsed().unwrap_or_default();
    since.as_millis() as u64 % 1_000_000_000
}
