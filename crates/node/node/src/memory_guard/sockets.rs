//! Measures the buffers of all sockets of the process: those of clients, of links to other nodes, of the API and of sinks.
//!
//! That takes a system call for each file descriptor. The kernel's sum for the whole machine is cheap to read, and tells
//! how urgent a measurement is.

use std::time::{Duration, Instant};

use bifrust_mqtt::buffers::bytes_of_process;
use rustix::time::{ClockId, clock_gettime};

use super::measure::{Reader, field};

/// If all TCP sockets of the machine hold fewer bytes, those of the process count as empty.
const NEGLIGIBLE_BYTES: u64 = 4 << 20;

/// The sockets of the machine matter if they hold 1/16 of the memory that the process has left.
const URGENT_PART: u64 = 16;

/// The time between two measurements, as a multiple of their CPU time.
const PAUSE_URGENT: u32 = 10;
const PAUSE_RELAXED: u32 = 1000;

#[derive(Default)]
pub(super) struct SocketMeter {
    last: Option<Measurement>,
}

struct Measurement {
    bytes: u64,
    cost: Duration,
    ended: Instant,
}

impl SocketMeter {
    /// The bytes in the buffers. `room` is the memory that the process had left at the last sample.
    pub(super) fn measure(&mut self, read: Reader<'_>, room: u64) -> u64 {
        let of_machine = read("/proc/net/sockstat").and_then(|text| tcp_pages(&text));
        let page = rustix::param::page_size() as u64;
        let of_machine = of_machine.map_or(u64::MAX, |pages| pages * page);
        if of_machine < NEGLIGIBLE_BYTES {
            self.last = None;
            return 0;
        }
        let is_urgent = of_machine > room / URGENT_PART;
        let pause = if is_urgent {
            PAUSE_URGENT
        } else {
            PAUSE_RELAXED
        };
        let is_recent = |it: &&Measurement| it.ended.elapsed() < it.cost * pause;
        if let Some(last) = self.last.as_ref().filter(is_recent) {
            return last.bytes.min(of_machine);
        }
        let descriptors = read("/proc/self/status").and_then(|text| field(&text, "FDSize:"));
        let began = cpu_time();
        let bytes = bytes_of_process(descriptors.and_then(|it| it.try_into().ok()).unwrap_or(0));
        let (cost, ended) = (cpu_time().saturating_sub(began), Instant::now());
        self.last = Some(Measurement { bytes, cost, ended });
        bytes
    }
}

/// The wall clock would lengthen the pauses on a busy machine, which needs the measurements most.
fn cpu_time() -> Duration {
    Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap_or_default()
}

fn tcp_pages(sockstat: &str) -> Option<u64> {
    let line = sockstat.lines().find(|line| line.starts_with("TCP:"))?;
    line.rsplit_once(" mem ")?.1.trim().parse().ok()
}
