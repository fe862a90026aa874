//! The simulator as a command.

use std::process::ExitCode;

use bifrust_sim::seeds::Seeds;
use bifrust_sim_services::{
    ConsumerHistogram, FIRST_CONSUMER_SEED, FIRST_FULL_QUEUE_SEED, FIRST_LIFE_SEED,
    FullQueueHistogram, Histogram, LifeHistogram, Violation,
};
use clap::{Parser, Subcommand};

/// A tenth faster than the system's.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Runs simulated nodes that share their data.
#[derive(Parser)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    #[command(flatten)]
    Seeds(Seeds),
    /// Runs seeds of ordinary life, in which days pass. Their numbers count from 4,000,000,000.
    #[command(subcommand)]
    Life(Seeds),
    /// Runs seeds of consumers in groups. Their numbers count from 5,000,000,000. From 1,000,000 on the groups are not
    /// declared, and from 2,000,000 on members and operators make mistakes.
    #[command(subcommand)]
    Consumers(Seeds),
    /// Runs seeds with tiny disks, on which queues become full. Their numbers count from 6,000,000,000.
    #[command(subcommand)]
    FullQueues(Seeds),
    /// Runs one seed again, with what happened in it.
    Replay {
        /// Which.
        seed: u64,
        /// With this fault planted.
        #[arg(long)]
        fault: Option<String>,
    },
    /// Runs seeds with each fault that can be planted into the shards and services, until it is found.
    Planted {
        /// How many seconds of processor time each may take to be found.
        #[arg(long, default_value_t = 600)]
        seconds: u64,
        /// Only this one.
        #[arg(long)]
        only: Option<String>,
        /// Begins at this seed, and not at the one that is known to find the fault.
        #[arg(long)]
        from: Option<u64>,
    },
}

fn main() -> ExitCode {
    match Arguments::parse().command {
        Command::Seeds(seeds) => seeds.run(|seed, seen: &mut Histogram| {
            seen.add(&bifrust_sim_services::run(seed)?);
            Ok::<_, Violation>(())
        }),
        Command::Life(seeds) => seeds.run(|seed, seen: &mut LifeHistogram| {
            // The seeds of consumers follow, and a fresh seed can be large.
            let seed = seed % (FIRST_CONSUMER_SEED - FIRST_LIFE_SEED);
            seen.add(&bifrust_sim_services::run(FIRST_LIFE_SEED + seed)?);
            Ok::<_, Violation>(())
        }),
        Command::Consumers(seeds) => seeds.run(|seed, seen: &mut ConsumerHistogram| {
            let seed = seed % (FIRST_FULL_QUEUE_SEED - FIRST_CONSUMER_SEED);
            seen.add(&bifrust_sim_services::run(FIRST_CONSUMER_SEED + seed)?);
            Ok::<_, Violation>(())
        }),
        Command::FullQueues(seeds) => seeds.run(|seed, seen: &mut FullQueueHistogram| {
            seen.add(&bifrust_sim_services::run(FIRST_FULL_QUEUE_SEED + seed)?);
            Ok::<_, Violation>(())
        }),
        Command::Replay { seed, fault } => {
            let mut all = bifrust_planted::ranges::Fault::OF_SERVICES.into_iter();
            if let Some(fault) = all.find(|one| Some(format!("{one:?}")) == fault) {
                bifrust_planted::plant(fault);
            }
            replay(seed)
        }
        Command::Planted {
            seconds,
            only,
            from,
        } => planted(seconds, only.as_deref(), from),
    }
}

fn planted(seconds: u64, only: Option<&str>, from: Option<u64>) -> ExitCode {
    use bifrust_planted::ranges::Fault;
    use bifrust_sim_services::planted::{find, seeds_for};
    use rustix::time::{ClockId, clock_gettime};
    let used = || clock_gettime(ClockId::ProcessCPUTime).tv_sec.unsigned_abs();
    let mut missed = 0;
    for fault in Fault::OF_SERVICES {
        let name = format!("{fault:?}");
        // Few seeds find these faults, so unit tests of `bifrust-kv` and `bifrust-inbox` do.
        let is_rare = matches!(
            fault,
            Fault::PartsTogether | Fault::PicksForgotten | Fault::SecondCopiesRefused
        );
        if only.map_or(is_rare, |only| only != name) {
            continue;
        }
        let (start, mut count) = (used(), 0);
        let seeds = seeds_for(fault, from).take_while(|_| used() - start < seconds);
        let found = find(fault, seeds.inspect(|_| count += 1));
        let told = found.as_ref().map_or_else(
            || "not found".to_owned(),
            |violation| format!("seed {}: {}", violation.0.seed, violation.0.name),
        );
        println!("| {name} | {told} | {count} seeds | {} s", used() - start);
        missed += usize::from(found.is_none());
    }
    println!("{missed} missed");
    ExitCode::from(u8::from(missed > 0))
}

fn replay(seed: u64) -> ExitCode {
    let plan = bifrust_sim_services::plan(seed);
    println!("{plan:#?}");
    let (result, world) = bifrust_sim_services::run_plan(plan, seed);
    for (at, what) in world.told() {
        println!("{at:>12.3?} {what}");
    }
    match result {
        Ok(summary) => {
            println!("nothing found; {summary:?}");
            ExitCode::SUCCESS
        }
        Err(violation) => {
            println!("{violation}");
            ExitCode::FAILURE
        }
    }
}
