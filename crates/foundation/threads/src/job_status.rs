//! Tells a node which of its background jobs keep failing, so that its health can name them.

use std::fmt::Display;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::Supervisor;

/// A job keeps failing if it has had only failures for this long. An election takes less.
const FAILING_AFTER: Duration = Duration::from_secs(10);

/// An attempt hangs if it has made no progress for this long.
const HANGING_AFTER: Duration = Duration::from_secs(40);

/// Where a background job reports how its attempts end. Clones share the status, and the node forgets it with the last
/// one. No node watches the default.
#[derive(Clone, Debug, Default)]
pub struct JobStatus(Arc<State>);

#[derive(Debug, Default)]
struct State {
    name: String,
    is_reload: bool,
    /// `None` while the job rests after a success.
    trying: Mutex<Option<Trying>>,
}

/// The attempts since the last success.
#[derive(Debug)]
struct Trying {
    since: Instant,
    failure: Option<String>,
}

/// A job that keeps failing, or hangs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FailingJob {
    /// The subject of a sentence, such as "the sink orders".
    pub name: String,
    /// The last failure.
    pub why: String,
    /// See [`JobStatus::of_reload`].
    pub is_reload: bool,
}

impl JobStatus {
    /// The status of a job of the node that the calling thread belongs to. `name` is the subject of a sentence.
    pub fn new(name: impl Into<String>) -> Self {
        Self::watched(name.into(), false)
    }

    /// Like [`Self::new`], for a job that reloads a file which the node also needs to start. Its first failure counts,
    /// because an operator may be about to restart the node.
    pub fn of_reload(name: impl Into<String>) -> Self {
        Self::watched(name.into(), true)
    }

    fn watched(name: String, is_reload: bool) -> Self {
        let state = Arc::new(State {
            name,
            is_reload,
            trying: Mutex::default(),
        });
        if let Some(jobs) = Supervisor::current().jobs() {
            jobs.0.lock().push(Arc::downgrade(&state));
        }
        Self(state)
    }

    /// Notes the begin of an attempt that may hang.
    pub fn begin(&self) {
        self.0.trying.lock().get_or_insert_with(Trying::new);
    }

    /// Notes that a long attempt has advanced, and goes on.
    pub fn progress(&self) {
        *self.0.trying.lock() = Some(Trying::new());
    }

    /// Notes that an attempt has succeeded, or that nothing is left to do.
    pub fn succeed(&self) {
        *self.0.trying.lock() = None;
    }

    /// Notes a failure. Operators read `why`, so it must contain no secret. Returns whether this is the first failure
    /// since a success.
    pub fn fail(&self, why: impl Display) -> bool {
        let mut trying = self.0.trying.lock();
        let trying = trying.get_or_insert_with(Trying::new);
        trying.failure.replace(why.to_string()).is_none()
    }

    /// Notes the result of an attempt.
    pub fn report<T>(&self, result: &Result<T, impl Display>) {
        if let Err(error) = result {
            self.fail(error);
        } else {
            self.succeed();
        }
    }
}

impl Trying {
    fn new() -> Self {
        Self {
            since: Instant::now(),
            failure: None,
        }
    }
}

impl State {
    fn failing(&self, now: Instant) -> Option<FailingJob> {
        let trying = self.trying.lock();
        let Trying { since, failure } = trying.as_ref()?;
        let time = now.saturating_duration_since(*since);
        let why = match failure {
            Some(why) if self.is_reload || time >= FAILING_AFTER => why.clone(),
            None if time >= HANGING_AFTER => {
                format!("it has made no progress for {} s", HANGING_AFTER.as_secs())
            }
            _ => return None,
        };
        Some(FailingJob {
            name: self.name.clone(),
            why,
            is_reload: self.is_reload,
        })
    }
}

/// The jobs of one node.
#[derive(Default)]
pub(crate) struct Jobs(Mutex<Vec<Weak<State>>>);

impl Supervisor {
    /// The jobs of this node that keep failing or hang at this time, in the order of their creation.
    pub fn failing_jobs(&self, now: Instant) -> Vec<FailingJob> {
        let Some(jobs) = self.jobs() else {
            return Vec::new();
        };
        let mut jobs = jobs.0.lock();
        jobs.retain(|job| job.strong_count() > 0);
        let failing = jobs.iter().filter_map(|job| job.upgrade()?.failing(now));
        failing.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reasons(node: &Supervisor, at: Instant) -> Vec<String> {
        node.failing_jobs(at).into_iter().map(|it| it.why).collect()
    }

    #[test]
    fn a_job_is_failing_ten_seconds_after_its_first_failure_and_until_it_succeeds() {
        let (node, before) = (Supervisor::for_node(), Instant::now());
        let job = node.run(|| JobStatus::new("the job"));
        assert!(job.fail("first"));
        let due = Instant::now() + FAILING_AFTER;
        job.begin();
        assert!(!job.fail("second"));
        assert!(reasons(&node, before + FAILING_AFTER / 2).is_empty());
        assert_eq!(reasons(&node, due), ["second"]);
        assert!(reasons(&Supervisor::for_node(), due).is_empty());
        job.succeed();
        assert!(reasons(&node, due + HANGING_AFTER).is_empty());
    }

    #[test]
    fn an_attempt_hangs_within_a_minute_of_its_last_progress() {
        let node = Supervisor::for_node();
        let job = node.run(|| JobStatus::new("the job"));
        job.fail("overcome");
        let before = Instant::now();
        job.progress();
        assert!(reasons(&node, before + FAILING_AFTER * 2).is_empty());
        let later = Instant::now() + Duration::from_secs(50);
        assert_eq!(reasons(&node, later), ["it has made no progress for 40 s"]);
        drop(job);
        assert!(reasons(&node, later).is_empty());
    }

    #[test]
    fn a_failed_reload_counts_at_once() {
        let node = Supervisor::for_node();
        let job = node.run(|| JobStatus::of_reload("the reload"));
        job.report(&Err::<(), _>("no key"));
        assert_eq!(reasons(&node, Instant::now()), ["no key"]);
    }
}
