//! Waits for what the health of a node says.

use std::thread;
use std::time::{Duration, Instant};

use crate::Api;

/// The health promises a minute. The rest is for a machine that other tests starve.
const SAID_WITHIN: Duration = Duration::from_secs(120);

/// Waits until each of these texts is in a cause of the health.
#[track_caller]
pub fn wait_until_said(api: &Api, texts: &[&str]) {
    wait(api, texts, true);
}

/// Waits until none of these texts is in a cause of the health.
#[track_caller]
pub fn wait_until_unsaid(api: &Api, texts: &[&str]) {
    wait(api, texts, false);
}

#[track_caller]
fn wait(api: &Api, texts: &[&str], is_said: bool) {
    let (began, mut awaited) = (Instant::now(), texts.to_vec());
    loop {
        let health = api.get("/v1/health").ok().to_string();
        awaited.retain(|text| health.contains(text) != is_said);
        if awaited.is_empty() {
            return println!("after {:.0?}: {health}", began.elapsed());
        }
        assert!(began.elapsed() < SAID_WITHIN, "{awaited:?} in {health}");
        thread::sleep(Duration::from_millis(500));
    }
}
