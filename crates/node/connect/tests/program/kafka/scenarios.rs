//! Runs scenarios that share a server, and reports the result of each.
//!
//! nextest gives each test its own process, so separate tests would each start their own Kafka.

use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

/// After this time the next scenario starts beside a running one. A scenario that fails often waits for
/// [`PATIENCE`](crate::PATIENCE) first, and a few of those in a row would reach the time limit of the whole test.
const ALONE: Duration = Duration::from_secs(45);

pub(super) type Scenario<S> = (&'static str, fn(&S));

/// A list of these functions with their names.
macro_rules! scenarios {
    ($($function:path),+ $(,)?) => {
        Vec::from([$((stringify!($function), $function as fn(&_))),+])
    };
}
pub(super) use scenarios;

/// Gives each scenario a system of its own, and prints a line with its result. Returns the names of those that failed.
pub(super) fn run<S>(all: &[Scenario<S>], system: impl Fn() -> S + Sync) -> Vec<&'static str> {
    thread::scope(|scope| {
        let mut threads = Vec::new();
        for &(name, scenario) in all {
            let (running, ended) = mpsc::channel::<()>();
            let system = &system;
            let body = move || {
                let _report = Report(name, Instant::now(), running);
                scenario(&system());
            };
            // The message of a panic has the name of its thread.
            let thread = thread::Builder::new().name(name.to_owned());
            threads.push((name, thread.spawn_scoped(scope, body).expect("a thread")));
            let _ = ended.recv_timeout(ALONE); // Nothing is sent: the sender ends with the scenario.
        }
        let failed = |(name, thread): (_, thread::ScopedJoinHandle<'_, ()>)| {
            thread.join().err().map(|_| name)
        };
        threads.into_iter().filter_map(failed).collect()
    })
}

/// Prints the result when its scenario ends, so that the line exists even if another scenario never ends.
struct Report(
    &'static str,
    Instant,
    #[expect(dead_code, reason = "only dropped")] mpsc::Sender<()>,
);

impl Drop for Report {
    fn drop(&mut self) {
        let result = if thread::panicking() { "FAILED" } else { "ok" };
        println!(
            "scenario {} ... {result} ({:.1?})",
            self.0,
            self.1.elapsed()
        );
    }
}

#[test]
fn a_failure_hides_no_later_one() {
    fn first((): &()) {
        panic!("the first failure");
    }
    fn passing((): &()) {}
    fn last((): &()) {
        panic!("the last failure");
    }
    assert_eq!(
        run(&scenarios![first, passing, last], || ()),
        ["first", "last"]
    );
}
