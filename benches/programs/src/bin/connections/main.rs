//! Compares what a client costs on a node with few and with many connections.
//!
//! `cargo run --profile measure -p bifrust-benches --bin connections -- 100000 1000000`
//!
//! The connections are in memory, because a process may not open so many sockets. One thread runs the shards and the
//! clients; the services have their usual threads and a disk. Each client has a subscription, a will and a keep alive of
//! 60 s. Every size runs in a process of its own, which ends like a crash. A second process then sends the wills.

mod crowd;
mod node;

use std::num::NonZeroU32;
use std::path::Path;
use std::pin::pin;
use std::process::{Command, Stdio};
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use bifrust_model::{EventKind, SessionKey};
use bifrust_mqtt::{Admin, Selection};

use crowd::{Crowd, KEEP_ALIVE};
use node::Node;

/// The allocator of the broker.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

type Error = Box<dyn std::error::Error>;

/// By how much memory and CPU time per client may differ between the sizes.
const RATIO_MAX: f64 = 1.3;

/// The longest wait for PINGRESP.
const WAIT_MAX_MS: f64 = 100.0;

/// Pages of the client list that are read, and their size.
const PAGES: usize = 5;
const PAGE_CLIENTS: usize = 1_000;

/// The drain disconnects this many clients per second, until half are left.
const DRAIN_RATE: NonZeroU32 = NonZeroU32::new(20_000).expect("it is not 0");

/// By how many clients the drain can go beyond half of them.
const DRAINED_PER_TURN_MAX: usize = 256;

const MEMORY: &str = "memory, bytes";
const TOTAL: &str = "all phases, CPU microseconds";
const WAIT: &str = "longest wait for PINGRESP, ms";

/// Names and values.
type Figures = Vec<(String, f64)>;

fn main() -> Result<(), Error> {
    let arguments = Vec::from_iter(std::env::args().skip(1));
    match Vec::from_iter(arguments.iter().map(String::as_str))[..] {
        ["serve", clients, sized_for, folder] => {
            serve(clients.parse()?, sized_for.parse()?, Path::new(folder))
        }
        ["recover", clients, sized_for, folder] => {
            recover(clients.parse()?, sized_for.parse()?, Path::new(folder))
        }
        [few, many] => compare(few, many),
        _ => Err("give two numbers of connections, such as 100000 1000000".into()),
    }
}

fn compare(few: &str, many: &str) -> Result<(), Error> {
    let mut missed = Vec::new();
    println!(
        "| Per client | {few} | {many} | Ratio | {few}, with the buffers of {many} |\n|---|---|---|---|---|"
    );
    // The small size runs before and after the large one, because a machine's speed changes by the minute.
    let (before, large, after) = (measure(few, few)?, measure(many, many)?, measure(few, few)?);
    let oversized = measure(few, many)?;
    for (row, (name, many)) in large.into_iter().enumerate() {
        let [before, after, oversized] = [&before, &after, &oversized].map(|run| run[row].1);
        let few = if name.ends_with(WAIT) {
            before.max(after)
        } else {
            before.midpoint(after)
        };
        let ratio = many / few;
        println!("| {name} | {few:.1} | {many:.1} | {ratio:.2} | {oversized:.1} |");
        let differs = (name == MEMORY || name == TOTAL) && ratio.max(ratio.recip()) > RATIO_MAX;
        let is_limited = name.ends_with(WAIT) && !name.starts_with("connect");
        if differs || is_limited && few.max(many) > WAIT_MAX_MS {
            missed.push(name);
        }
    }
    match missed[..] {
        [] => Ok(()),
        _ => Err(format!("above the limit: {}", missed.join("; ")).into()),
    }
}

/// Runs both processes for one number of clients, on a node whose buffers are sized for a second number.
fn measure(clients: &str, sized_for: &str) -> Result<Figures, Error> {
    let (folder, mut figures) = (tempfile::tempdir()?, Figures::new());
    for part in ["serve", "recover"] {
        let mut command = Command::new(std::env::current_exe()?);
        command.args([part, clients, sized_for]).arg(folder.path());
        let output = command.stderr(Stdio::inherit()).output()?;
        if !output.status.success() {
            return Err(format!("`{part} {clients}` ended with {}", output.status).into());
        }
        for line in String::from_utf8(output.stdout)?.lines() {
            let (name, value) = line.split_once('=').ok_or("a line has no figure")?;
            figures.push((name.to_owned(), value.parse()?));
        }
    }
    let times = figures.iter().filter(|(name, _)| name.contains("CPU"));
    let total = times.map(|(_, time)| time).sum();
    figures.push((TOTAL.to_owned(), total));
    Ok(figures)
}

fn serve(clients: usize, sized_for: usize, folder: &Path) -> Result<(), Error> {
    let mut crowd = Crowd::new(Node::open(folder, 1, sized_for)?);
    let before = resident_bytes()?;
    phase("connect", clients, &mut crowd, |it| it.connect(clients))?;
    phase("two idle minutes", clients, &mut crowd, |crowd| {
        let until = crowd.now() + 2 * KEEP_ALIVE;
        crowd.skip_until(|crowd| crowd.now() >= until)
    })?;
    println!("{MEMORY}={}", (resident_bytes()? - before) / clients as f64);
    phase("list", clients, &mut crowd, list)?;
    phase("review", clients, &mut crowd, |crowd| {
        crowd.node.rules.change();
        crowd.skip_until(|crowd| crowd.node.rules.reviews() >= clients)
    })?;
    phase("drain of half", clients, &mut crowd, |crowd| {
        crowd.node.drain.begin(DRAIN_RATE);
        crowd.expect_endings();
        let events = crowd.node.events.clone();
        let ended = || events.count(EventKind::ServerRedirected);
        crowd.run_until(|_| ended() >= clients as u64 / 2)?;
        crowd.node.drain.end();
        crowd.run_until(|_| events.count(EventKind::WillDisted) >= ended())
    })?;
    std::process::exit(0); // Without a stop, so that the other wills stay on the disk.
}

fn list(crowd: &mut Crowd) -> Result<(), Error> {
    let (mailboxes, mut after) = (crowd.node.mailboxes.clone(), None);
    for _ in 0..PAGES {
        let admin = Admin::of(&mailboxes);
        let mut asked = pin!(admin.list_clients(Selection::default(), after, PAGE_CLIENTS));
        let page = loop {
            match asked.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
                Poll::Ready(page) => break page?,
                Poll::Pending => crowd.turn()?,
            }
        };
        let last = page.get(PAGE_CLIENTS - 1).ok_or("a page is not full")?;
        after = Some(SessionKey {
            tenant: last.tenant,
            client: last.client.client.clone(),
        });
    }
    Ok(())
}

fn recover(clients: usize, sized_for: usize, folder: &Path) -> Result<(), Error> {
    let mut crowd = Crowd::new(Node::open(folder, 2, sized_for)?);
    // After the start has read the journal, whose size has a limit.
    let begun = cpu_seconds();
    let wills = (clients / 2).saturating_sub(DRAINED_PER_TURN_MAX) as u64;
    crowd.run_until(|crowd| crowd.node.events.count(EventKind::WillDisted) >= wills)?;
    print_cpu("wills after a crash", begun, clients);
    std::process::exit(0);
}

/// Runs a phase and prints its figures.
fn phase(
    name: &str,
    clients: usize,
    crowd: &mut Crowd,
    run: impl FnOnce(&mut Crowd) -> Result<(), Error>,
) -> Result<(), Error> {
    let (started, begun) = (Instant::now(), cpu_seconds());
    run(crowd)?;
    print_cpu(name, begun, clients);
    let wait = crowd.take_longest_wait().max(Duration::from_micros(1));
    println!("{name}, {WAIT}={}", wait.as_secs_f64() * 1e3);
    eprintln!("{clients} clients, {name}: {:.1?}", started.elapsed());
    Ok(())
}

fn print_cpu(name: &str, begun: f64, clients: usize) {
    let per_client = (cpu_seconds() - begun) * 1e6 / clients as f64;
    println!("{name}, CPU microseconds={per_client}");
}

/// The CPU time of all threads of this process.
fn cpu_seconds() -> f64 {
    let time = rustix::time::clock_gettime(rustix::time::ClockId::ProcessCPUTime);
    time.tv_sec as f64 + time.tv_nsec as f64 / 1e9
}

fn resident_bytes() -> Result<f64, Error> {
    let sizes = std::fs::read_to_string("/proc/self/statm")?;
    let pages = sizes.split(' ').nth(1).ok_or("statm has one field")?;
    Ok(pages.parse::<f64>()? * rustix::param::page_size() as f64)
}
