//! The simulator as a command.

use std::{fmt, process::ExitCode};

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
    /// Runs seeds with each fault that can be planted into the membership, until it is found.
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

fn planted(seconds: u64) -> ExitCode {
    use std::{panic, time::Instant};

    use bifrust_planted::membership::Fault;
    panic::set_hook(Box::new(|_| {})); // planted faults can make nodes panic
    let mut missed = 0;
    for fault in Fault::ALL {
        let start = Instant::now();
        let seeds = bifrust_sim::planted::seeds_for(fault)
            .take_while(|_| start.elapsed().as_secs() < seconds);
        let found = bifrust_sim::planted::find(fault, seeds);
        let told = found.map_or_else(|| "not found".to_owned(), |seed| format!("seed {seed}"));
        println!("{fault:?}: {:.1?}, {told}", start.elapsed());
        missed += usize::from(found.is_none());
    }
    println!("{missed} of {} missed", Fault::ALL.len());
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
