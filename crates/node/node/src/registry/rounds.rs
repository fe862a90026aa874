//! Repeats rare work on the registry.

use std::time::Duration;

use bifrust_threads::JobStatus;

use super::deletions::Failure;

/// Time from a failed round to the next one.
const RETRY_AFTER: Duration = Duration::from_secs(15);

/// Runs a round after `first`, and then after each `interval`. `name` is that of a [`JobStatus`]. Never ends.
pub(super) async fn repeat<F: Future<Output = Result<(), Failure>>>(
    name: &str,
    first: Duration,
    interval: Duration,
    round: impl Fn() -> F,
) {
    let (status, mut pause) = (JobStatus::new(name), first);
    loop {
        tokio::time::sleep(pause).await;
        let result = round().await;
        status.report(&result);
        pause = result.map_or(RETRY_AFTER, |()| interval);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use bifrust_threads::Supervisor;

    use super::*;

    #[test]
    fn the_node_learns_of_a_failed_round() {
        let node = Supervisor::for_node();
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .build();
        let round = || async { Err::<(), Failure>("no answer".into()) };
        let rounds = repeat("the job", Duration::ZERO, Duration::from_secs(3600), round);
        let noticed = async {
            while node.failing_jobs(Instant::now() + RETRY_AFTER).is_empty() {
                tokio::task::yield_now().await;
            }
        };
        let both = async {
            tokio::select! {
                () = rounds => {}
                noticed = tokio::time::timeout(Duration::from_secs(60), noticed) => noticed.unwrap(),
            }
        };
        node.run(|| runtime.unwrap().block_on(both));
    }
}
