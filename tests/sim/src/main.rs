//! The simulator as a command.

use std::{fmt, process::ExitCode, time::Instant};

use bifrust_sim::{
    Violation,
    seeds::{self, Seeds},
};
use clap::{Parser, Subcommand};

/// Runs the simulated cluster.
#[derive(Parser)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    #[command(flatten)]
    Seeds(Seeds),
    /// Runs seeds with each bug that is planted on purpose, until it is found. Needs a build with
    /// the feature `planted-faults`.
    Planted {
        /// How long each may take to be found.
        #[arg(long, default_value_t = 600)]
        seconds: u64,
    },
    /// Runs one seed again, with what its nodes told.
    Replay {
        /// Which.
        seed: u64,
    },
}

fn main() -> ExitCode {
    match Arguments::parse().command {
        Command::Seeds(seeds) => seeds.run(run),
        Command::Planted { seconds } => planted(seconds),
        Command::Replay { seed } => replay(seed),
    }
}

/// The faults in the code that `planted("...")` turns on.
const PLANTED: [&str; 11] = [
    "deaf and sure",
    "departure forgotten",
    "every node forms",
    "floor not raised",
    "full delta merged",
    "gap ignored",
    "hearsay believed",
    "no anti-entropy",
    "refutation ignored",
    "rows of any start",
    "tombstone forgotten",
];

fn planted(seconds: u64) -> ExitCode {
    if !cfg!(feature = "planted-faults") {
        println!("this build has no faults: add `--features planted-faults`");
        return ExitCode::FAILURE;
    }
    let program = std::env::current_exe().expect("it runs");
    let mut missed = 0;
    for bug in PLANTED {
        let start = Instant::now();
        let run = std::process::Command::new(&program)
            .args(["seeds", "1000000", "--seconds", &seconds.to_string()])
            .env("BIFRUST_PLANTED", bug)
            .output()
            .expect("it runs again");
        let told = String::from_utf8_lossy(&run.stdout);
        let elapsed = start.elapsed();
        println!(
            "{bug}: {elapsed:.1?}, {}",
            told.lines().next().unwrap_or_default()
        );
        missed += usize::from(run.status.success());
    }
    println!("{missed} of {} missed", PLANTED.len());
    ExitCode::from(u8::from(missed > 0))
}

/// Statistics of all seeds.
#[derive(Default)]
struct Seen {
    seeds: u64,
    arrivals: u64,
}

impl seeds::Seen for Seen {}

impl fmt::Display for Seen {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} arrivals each", self.arrivals / self.seeds.max(1))
    }
}

fn run(seed: u64, seen: &mut Seen) -> Result<(), Violation> {
    seen.arrivals += bifrust_sim::run(seed)?.arrivals;
    seen.seeds += 1;
    Ok(())
}

fn replay(seed: u64) -> ExitCode {
    let plan = bifrust_sim::Plan::from_seed(seed);
    println!("{plan:#?}");
    let mut world = bifrust_sim::World::new(plan, seed);
    let result = world.run_to_end();
    for (index, node) in world.nodes().iter().enumerate() {
        println!("node {index}: {:?}", node.start());
        if let Some(core) = node.core() {
            println!("{:#?}\n{:#?}", core.status(), core.counters());
        }
    }
    for (at, node, event) in world.told() {
        println!("{at:>12.3?} node {node}: {event}");
    }
    match result {
        Ok(report) => {
            println!("nothing found; {report:?}");
            ExitCode::SUCCESS
        }
        Err(violation) => {
            println!("{violation}");
            ExitCode::FAILURE
        }
    }
}
