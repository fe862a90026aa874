//! Many clients reconnect at once through a service that takes 20 ms per request. `BIFRUST_AUTH_STORM` sets their number.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use bifrust_e2e::client::PATIENCE;
use bifrust_e2e::web::WebServer;
use bifrust_e2e::{Client, Packet, Version};
use bifrust_pauses::unless_paused;
use rustix::process::{Resource, getrlimit, setrlimit};

use crate::auth_methods::http::{allow, answer, method};
use crate::auth_methods::{Bed, login, login_as};

const PING_EVERY: Duration = Duration::from_millis(50);

pub(crate) fn connack(client: &mut Client) -> u8 {
    match client.next_packet() {
        Packet::Connack { code, .. } => code,
        other => panic!("CONNACK expected, got {other:?}"),
    }
}

/// Sends all CONNECTs before it reads the first CONNACK.
fn connect_all(bed: &Bed, count: usize) -> Vec<Client> {
    let begin = |number| {
        let mut client = Client::dial(bed.broker.tcp(), Version::V5);
        client.send(&login_as(&format!("c{number}"), &format!("u{number}"), "pw").encode());
        client
    };
    let mut clients: Vec<Client> = (0..count).map(begin).collect();
    for client in &mut clients {
        assert_eq!(connack(client), 0, "{}", bed.broker.log());
    }
    clients
}

fn storm(count: usize, batch: usize, ping_limit: Duration) {
    let service = WebServer::start(|request| {
        thread::sleep(Duration::from_millis(20));
        answer(request, allow)
    });
    let more = format!("batch = {batch}\ncache_seconds = 0");
    let bed = Bed::new(&["web"], &method(&service.url("/"), &more));
    let mut pingers = [(); 8].map(|()| bed.broker.connect(&login("pinger", "pw")));
    let before = connect_all(&bed, count);
    let is_over = AtomicBool::new(false);
    // The limit ends the pings if the test fails before it can end them.
    let deadline = Instant::now() + PATIENCE;
    let ping = |pinger: &mut Client| {
        let mut times = Vec::new();
        while times.is_empty() || !is_over.load(Ordering::Relaxed) && Instant::now() < deadline {
            let sent = Instant::now();
            pinger.ping();
            times.push(sent.elapsed());
            thread::sleep(PING_EVERY.saturating_sub(sent.elapsed()));
        }
        times
    };
    let (took, mut pings) = thread::scope(|scope| {
        let pinging = pingers.each_mut().map(|it| scope.spawn(|| ping(it)));
        let begun = Instant::now();
        drop(before);
        let _after = connect_all(&bed, count);
        let took = begun.elapsed();
        is_over.store(true, Ordering::Relaxed);
        (took, pinging.map(|it| it.join().unwrap()).concat())
    });
    pings.sort();
    let p99 = pings[(pings.len() * 99).div_ceil(100) - 1];
    let requests = bed
        .broker
        .metric("bifrust_auth_requests_total{method=\"web\"}");
    println!(
        "{count} clients, batches of up to {batch}: served in {took:.2?}; PINGRESP p99 {p99:.2?}, longest {:.2?} of {} pings; \
         {requests} requests for two rounds, over {} connections",
        pings[pings.len() - 1],
        pings.len(),
        service.connections()
    );
    assert!(took < Duration::from_secs(10), "{took:?}");
    assert!(p99 < ping_limit, "{p99:?}");
}

mod timed {
    use super::*;

    #[test]
    fn clients_reconnect_within_ten_seconds_while_others_are_served() {
        let (count, ping_limit) = match std::env::var("BIFRUST_AUTH_STORM") {
            Ok(count) => (count.parse().unwrap(), Duration::from_millis(200)),
            // With one request at a time, these would need 12 s. The program is not optimised, and other tests run beside it.
            Err(_) => (600, Duration::from_secs(2)),
        };
        let mut files = getrlimit(Resource::Nofile);
        files.current = files.maximum;
        setrlimit(Resource::Nofile, files).unwrap();
        for batch in [1, 16] {
            unless_paused(Duration::from_millis(50), || {
                storm(count, batch, ping_limit)
            });
        }
    }
}
