//! The simulator as a command.

use std::process::ExitCode;

use bifrust_sim::seeds::Seeds;
use bifrust_sim_kv::{Histogram, Plan, Report, Violation, World};
use clap::{Parser, Subcommand};

/// Runs simulated ranges.
#[derive(Parser)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
    /// With a publisher that has many commands under way, instead of clients.
    #[arg(long, global = true)]
    publisher: bool,
}

#[derive(Subcommand)]
enum Command {
    #[command(flatten)]
    Seeds(Seeds),
    /// Runs one seed again, with what happened in it.
    Replay {
        /// Which.
        seed: u64,
        /// With this fault planted.
        #[arg(long)]
        fault: Option<String>,
    },
    /// Runs seeds with each fault that can be planted into the replicas, until it is found.
    Planted {
        /// How many seeds each may take to be found.
        #[arg(long, default_value_t = 4_000)]
        seeds: usize,
        /// Only this one.
        #[arg(long)]
        only: Option<String>,
        /// Begins at this seed, and not at the one that is known to find the fault.
        #[arg(long)]
        from: Option<u64>,
    },
}

fn main() -> ExitCode {
    let Arguments { command, publisher } = Arguments::parse();
    match command {
        Command::Seeds(seeds) => seeds.run(|seed, seen: &mut Histogram| {
            seen.add(&scenario(publisher)(seed)?);
            Ok::<_, Violation>(())
        }),
        Command::Replay { seed, fault } => {
            let mut all = bifrust_planted::ranges::Fault::ALL.into_iter();
            if let Some(fault) = all.find(|one| Some(format!("{one:?}")) == fault) {
                bifrust_planted::plant(fault);
            }
            replay(seed, publisher)
        }
        Command::Planted { seeds, only, from } => planted(seeds, only.as_deref(), from),
    }
}

fn scenario(publisher: bool) -> fn(u64) -> Result<Report, Violation> {
    if publisher {
        bifrust_sim_kv::run_publisher
    } else {
        bifrust_sim_kv::run
    }
}

fn replay(seed: u64, publisher: bool) -> ExitCode {
    let plan = if publisher {
        Plan::of_publisher(seed)
    } else {
        Plan::from_seed(seed)
    };
    println!("{plan:#?}");
    let mut world = World::new(plan, seed);
    let result = world.run_to_end();
    for (at, what) in world.told() {
        println!("{at:>12.3?} {what}");
    }
    for replica in world.replicas() {
        println!("{replica}");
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

fn planted(seeds: usize, only: Option<&str>, from: Option<u64>) -> ExitCode {
    use std::time::Instant;

    use bifrust_planted::ranges::Fault;
    use bifrust_sim_kv::planted::{find, seeds_for};
    std::panic::set_hook(Box::new(|_| {})); // planted faults make replicas panic, which is how some are detected
    let mut missed = 0;
    for fault in Fault::ALL {
        let name = format!("{fault:?}");
        if only.is_some_and(|only| only != name) {
            continue;
        }
        let start = Instant::now();
        let found = find(fault, seeds_for(fault, from).take(seeds));
        let told = (found.as_ref()).map_or_else(
            || "not found".to_owned(),
            |it| format!("seed {}: {}", it.seed, it.name),
        );
        println!("| {name} | {told} | {:.0?}", start.elapsed());
        missed += usize::from(found.is_none());
    }
    println!("{missed} missed");
    ExitCode::from(u8::from(missed > 0))
}
