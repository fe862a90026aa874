//! The nodes as processes. Dropping this stops them.

use std::fmt;
use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::time::Duration;

use tempfile::TempDir;

use crate::Error;

pub(crate) struct Stores(Vec<Store>);

struct Store {
    process: Child,
    orders: ChildStdin,
    answers: BufReader<ChildStdout>,
    _folder: TempDir,
}

/// Results of a steady load; times in milliseconds.
pub(crate) struct Seen {
    writes: f64,
    refused: f64,
    p50: f64,
    pub(crate) p99: f64,
    longest: f64,
    /// Longest time without an acknowledged write.
    pub(crate) gap: f64,
}

impl fmt::Display for Seen {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            writes, refused, ..
        } = self;
        write!(
            f,
            "{writes} writes, {refused} refused, p50 {:.1} ms, ",
            self.p50
        )?;
        write!(
            f,
            "p99 {:.1} ms, longest {:.1} ms, ",
            self.p99, self.longest
        )?;
        write!(f, "longest without any {:.1} ms", self.gap)
    }
}

impl Stores {
    /// Starts `count` nodes; the first `voters` of them have a replica of the range.
    pub(crate) fn start(count: usize, voters: usize) -> Result<Self, Error> {
        Self::start_with(count, voters, &[])
    }

    /// The same, with engine buffers of this size in MiB.
    pub(crate) fn start_with(count: usize, voters: usize, buffers: &[&str]) -> Result<Self, Error> {
        let mut stores = Self(Vec::new());
        let mut addresses = Vec::new();
        for node in 1..=count {
            let mut store = Store::start(node, voters, buffers)?;
            addresses.push(store.hear()?);
            stores.0.push(store);
        }
        let peers = format!("peers {}", addresses.join(" "));
        for store in 0..count {
            stores.ask(store, &peers)?;
        }
        Ok(stores)
    }

    /// The leader's node, once there is a leader.
    pub(crate) fn leader(&mut self) -> Result<usize, Error> {
        loop {
            for store in 0..self.0.len() {
                if !self.ask(store, "leads")?.starts_with('0') {
                    return Ok(store);
                }
            }
            std::thread::sleep(Duration::from_millis(50));
        }
    }

    /// Sends an order to a node and waits for its answer.
    pub(crate) fn ask(&mut self, store: usize, order: &str) -> Result<String, Error> {
        let store = self.0.get_mut(store).ok_or("there is no such store")?;
        writeln!(store.orders, "{order}")?;
        store.hear()
    }

    /// Results of a node's steady load since the last call.
    pub(crate) fn mark(&mut self, store: usize, load: &str) -> Result<Seen, Error> {
        let told = self.ask(store, &format!("mark {load}"))?;
        let numbers = told.split(' ').map(str::parse);
        match numbers.collect::<Result<Vec<_>, _>>()?[..] {
            [writes, refused, p50, p99, longest, gap] => Ok(Seen {
                writes,
                refused,
                p50,
                p99,
                longest,
                gap,
            }),
            _ => Err("unexpected numbers".into()),
        }
    }

    /// The sum of a number that each node reports.
    pub(crate) fn count(&mut self, order: &str) -> Result<u64, Error> {
        let told = (0..self.0.len()).map(|store| Ok(self.ask(store, order)?.parse::<u64>()?));
        told.sum()
    }

    /// Memory of all nodes together, in bytes.
    pub(crate) fn resident_bytes(&self) -> Result<f64, Error> {
        let resident = (self.0.iter()).map(|store| resident_bytes(store.process.id()));
        resident.sum()
    }

    /// CPU time of all nodes, including threads that have ended.
    pub(crate) fn cpu_seconds(&self) -> Result<f64, Error> {
        let used = self.0.iter().map(|store| cpu_seconds(store.process.id()));
        used.sum()
    }
}

impl Store {
    fn start(node: usize, voters: usize, buffers: &[&str]) -> Result<Self, Error> {
        let folder = tempfile::tempdir()?;
        let mut process = Command::new(std::env::current_exe()?)
            .args(["store", &node.to_string(), &voters.to_string()])
            .arg(folder.path())
            .args(buffers)
            .envs(buffers.iter().map(|_| ("MIMALLOC_PURGE_DELAY", "0")))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?;
        Ok(Self {
            orders: process.stdin.take().ok_or("it has an input")?,
            answers: BufReader::new(process.stdout.take().ok_or("it has an output")?),
            process,
            _folder: folder,
        })
    }

    fn hear(&mut self) -> Result<String, Error> {
        let mut answer = String::new();
        match self.answers.read_line(&mut answer)? {
            0 => Err("a store has ended".into()),
            _ => Ok(answer.trim_end().to_owned()),
        }
    }
}

impl Drop for Store {
    fn drop(&mut self) {
        let _ = self.process.kill(); // It may have ended by itself.
        let _ = self.process.wait();
    }
}

/// User and system time in hundredths of a second, as the kernel counts them.
fn cpu_seconds(process: u32) -> Result<f64, Error> {
    let stat = std::fs::read_to_string(format!("/proc/{process}/stat"))?;
    let behind_name = stat.rsplit(')').next().unwrap_or_default();
    let fields = behind_name.split_whitespace().skip(11).take(2);
    let ticks: Result<Vec<f64>, _> = fields.map(str::parse).collect();
    Ok(ticks?.iter().sum::<f64>() / 100.0)
}

fn resident_bytes(process: u32) -> Result<f64, Error> {
    let status = std::fs::read_to_string(format!("/proc/{process}/status"))?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
    let kib = line.and_then(|line| line.split_whitespace().next());
    Ok(kib.ok_or("a store has ended")?.parse::<f64>()? * 1024.0)
}

/// Sorts the numbers and returns the middle one.
pub(crate) fn median(values: &mut [f64]) -> f64 {
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).copied().unwrap_or_default()
}
