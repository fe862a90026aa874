//! How the server ends real connections.

use std::io::Write;
use std::time::{Duration, Instant};

use bifrust_mqtt_codec::{Connect, ReasonCode, Version};

use super::{Broker, PATIENCE};

#[test]
fn the_socket_is_closed_after_a_keep_alive_timeout() {
    let broker = Broker::start();
    let mut connect = Connect::new(Version::V5, "c");
    connect.keep_alive = 1;
    let mut client = broker.connect(connect);
    assert_eq!(client.read_end(), Some(ReasonCode::KEEP_ALIVE_TIMEOUT));
    // The kernel answers a write to a closed socket with a reset, which fails the next write.
    let deadline = Instant::now() + PATIENCE;
    while client.stream.write(&[0xC0, 0x00]).is_ok() {
        assert!(Instant::now() < deadline, "the server still reads");
        std::thread::sleep(Duration::from_millis(10));
    }
}

#[test]
fn stopping_tells_clients_and_frees_all() {
    let mut broker = Broker::start();
    let mut v5 = broker.client(Version::V5, "a");
    let mut v3 = broker.client(Version::V311, "b");
    let waiting = std::thread::spawn(move || {
        assert_eq!(v5.read_end(), Some(ReasonCode::SERVER_SHUTTING_DOWN));
        assert_eq!(v3.read_end(), None);
    });
    assert_eq!(broker.stop(), 0);
    waiting.join().unwrap();
}
