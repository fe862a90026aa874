//! Measures ranges with replicas on several nodes: processes with links on loopback and real disks.
//!
//! ```text
//! cargo run --profile measure -p bifrust-benches --bin replicated -- rates [commands] [rounds]
//! cargo run --release -p bifrust-benches --bin replicated -- split [MiB]
//! cargo run --release -p bifrust-benches --bin replicated -- move [MiB] [rounds]
//! cargo run --release -p bifrust-benches --bin replicated -- idle [ranges] [seconds]
//! ```
//!
//! This process starts the nodes on free ports, with temporary folders below `TMPDIR`, sends them
//! commands and stops them. The leader's node generates the load, as a service on it would, so the CPU
//! time of that node includes it.

mod disk;
mod load;
mod store;
mod stores;

use std::time::Duration;

use stores::{Stores, median};

/// The allocator of the broker.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

type Error = Box<dyn std::error::Error + Send + Sync>;

/// Bytes of a command in `rates`, and how many commands share a log entry.
const COMMAND_BYTES: usize = 256;
const ENTRY_COMMANDS: usize = 64;

/// Commands under way: those of sixteen entries.
const OUTSTANDING: usize = 16 * ENTRY_COMMANDS;

/// Bytes of the messages that fill a range, and messages per session.
const ROW_BYTES: u64 = 4 << 10;
const SESSION_ROWS: u64 = 64;

/// Writes per second of each steady load.
const STEADY: u64 = 250;

fn main() -> Result<(), Error> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let number = |at: usize, default| {
        let given = arguments.get(at).map(|text| text.parse::<u64>());
        given.unwrap_or(Ok(default))
    };
    match arguments.first().map(String::as_str) {
        Some("store") => store::run(&arguments[1..]),
        Some("rates") => {
            let (commands, rounds) = (number(1, 512_000)?, number(2, 5)?);
            rates(1, commands, rounds)?;
            rates(3, commands, rounds)
        }
        Some("split") => split(number(1, 1_024)?),
        Some("move") => relocate(number(1, 1_024)?, number(2, 1)?),
        Some("idle") => idle(number(1, 2_000)?, number(2, 60)?),
        _ => Err("name a measurement: rates, split, move or idle".into()),
    }
}

/// Measures commands per CPU second of all processes together.
fn rates(voters: usize, commands: u64, rounds: u64) -> Result<(), Error> {
    let mut stores = Stores::start(voters, voters)?;
    let flood = format!("flood {commands} {COMMAND_BYTES} {OUTSTANDING}");
    let (mut per_cpu, mut per_second, mut per_entry) = (Vec::new(), Vec::new(), Vec::new());
    let mut is_warm = false;
    while per_cpu.len() < rounds as usize {
        let leader = stores.leader()?;
        let before = stores.cpu_seconds()?;
        let told = stores.ask(leader, &flood)?;
        let used = stores.cpu_seconds()? - before;
        let Some((seconds, entries)) = told.split_once(' ') else {
            println!("a round does not count: {told}");
            continue;
        };
        if !std::mem::replace(&mut is_warm, true) {
            continue; // The first round only fills caches and buffers.
        }
        per_cpu.push(commands as f64 / used);
        per_second.push(commands as f64 / seconds.parse::<f64>()?);
        per_entry.push(commands as f64 / entries.parse::<f64>()?);
    }
    println!(
        "{voters} voters, commands of {COMMAND_BYTES} bytes, {:.1} to an entry, {OUTSTANDING} under way: \
         {:.0} per CPU second ({:.0} to {:.0}), {:.0} per second; medians of {rounds} rounds of {commands}",
        median(&mut per_entry),
        median(&mut per_cpu),
        per_cpu[0],
        per_cpu[per_cpu.len() - 1],
        median(&mut per_second),
    );
    Ok(())
}

/// Measures how long writes pause while a range is split in the middle, and then while its parts
/// are split.
fn split(mib: u64) -> Result<(), Error> {
    let sessions = mib * (1 << 20) / ROW_BYTES / SESSION_ROWS;
    let mut stores = Stores::start(3, 3)?;
    let leader = stores.leader()?;
    let fill = format!("fill 0 {sessions} {SESSION_ROWS} {ROW_BYTES}");
    stores.ask(leader, &fill)?;
    println!("a range of {mib} MiB, {STEADY} writes per second to each side of where it is split");
    let disk = disk::Disk::start()?;
    for sixteenth in [8, 4, 12, 2, 6, 10, 14] {
        let (key, near) = (sessions * sixteenth / 16, sessions / 32);
        let sides = [("below", key - near), ("behind", key)];
        for (side, first) in sides {
            let steady = format!("steady {side} {first} {near} {STEADY}");
            stores.ask(leader, &steady)?;
        }
        rest(2);
        for (side, _) in sides {
            stores.mark(leader, side)?;
        }
        disk.mark();
        rest(5);
        let calm = [
            stores.mark(leader, "below")?,
            stores.mark(leader, "behind")?,
        ];
        let disk_before = disk.mark();
        stores.ask(leader, &format!("split {key}"))?;
        rest(5);
        for ((side, _), calm) in sides.iter().zip(calm) {
            let seen = stores.mark(leader, side)?;
            println!("{side} {sixteenth}/16: {seen}; {:.1} ms before", calm.gap);
        }
        let disk_after = disk.mark();
        println!(
            "a bare file's longest sync meanwhile: {disk_after:.1} ms; {disk_before:.1} ms before"
        );
    }
    Ok(())
}

/// Measures what another range notices while a replica of a large one moves to a different node.
fn relocate(mib: u64, rounds: u64) -> Result<(), Error> {
    let sessions = mib * (1 << 20) / ROW_BYTES / SESSION_ROWS;
    let mut stores = Stores::start(4, 3)?;
    let leader = stores.leader()?;
    // The other range has the keys after these sessions.
    stores.ask(leader, &format!("split {sessions}"))?;
    let fill = format!("fill 0 {sessions} {SESSION_ROWS} {ROW_BYTES}");
    stores.ask(leader, &fill)?;
    println!("a replica of {mib} MiB moves, {STEADY} writes per second to another range");
    let steady = format!("steady elsewhere {sessions} 100 {STEADY}");
    stores.ask(leader, &steady)?;
    rest(10);
    // Back and forth between the two nodes that do not lead.
    let (mut from, mut to) = (if leader == 0 { 2 } else { 1 }, 4);
    for _ in 0..rounds {
        stores.mark(leader, "elsewhere")?;
        rest(20);
        let before = stores.mark(leader, "elsewhere")?;
        println!("before: {before}");
        let took = stores.ask(leader, &format!("move {from} {to}"))?;
        let during = stores.mark(leader, "elsewhere")?;
        println!("during {took} s: {during}");
        println!("p99 is {:.2} times that before", during.p99 / before.p99);
        std::mem::swap(&mut from, &mut to);
        rest(10);
    }
    Ok(())
}

/// Measures what ranges with rows and no traffic cost. The engines have small buffers, and freed
/// memory is returned at once; otherwise the memory used to create the ranges would count too.
fn idle(ranges: u64, seconds: u64) -> Result<(), Error> {
    let mut stores = Stores::start_with(3, 3, &["4"])?;
    let leader = stores.leader()?;
    let before = stores.resident_bytes()?;
    // From the last key to the first, so that each split is of the first range, which this node
    // leads.
    for key in (1..ranges).rev() {
        stores.ask(leader, &format!("split {key}"))?;
        while stores.count("here")? < 3 * (ranges - key + 1) {
            std::thread::sleep(Duration::from_millis(2));
        }
    }
    stores.ask(leader, &format!("fill 0 {ranges} 1 100"))?;
    while stores.count("asleep")? < 3 * ranges {
        rest(1);
    }
    let used = stores.cpu_seconds()?;
    rest(seconds);
    println!(
        "{ranges} ranges with three replicas each, over {seconds} s: {:.2} % of a core, {:.1} KiB per replica, \
         all three processes together",
        (stores.cpu_seconds()? - used) * 100.0 / seconds as f64,
        (stores.resident_bytes()? - before) / 1024.0 / (3 * ranges) as f64,
    );
    Ok(())
}

fn rest(seconds: u64) {
    std::thread::sleep(Duration::from_secs(seconds));
}
