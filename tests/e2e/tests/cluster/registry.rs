//! Tenants, users, API keys and the declared state, through the API and its commands.

mod cluster;
mod devices;
mod imports;
mod keys;
mod large_files;
pub(crate) mod scale;
mod state;
mod tenants;
pub(crate) mod users;

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use bifrust_e2e::client::PATIENCE;
use bifrust_e2e::{Api, Broker, Client, Connect};

pub(crate) const WRONG_PASSWORD: u8 = 0x86;
pub(crate) const NOT_AUTHORIZED: u8 = 0x87;
pub(crate) const BANNED: u8 = 0x8A;
pub(crate) const ADMINISTRATIVE_ACTION: u8 = 0x98;

/// A node in development mode, with its API.
fn start() -> (Broker, Api) {
    let broker = Broker::builder().nodes(1).start();
    let api = Api::of(&broker);
    (broker, api)
}

/// Runs a command that must succeed, and returns its output. Its arguments have no spaces.
#[track_caller]
pub(crate) fn run(api: &Api, command: &str, input: &str) -> String {
    let output = api.cli(&Vec::from_iter(command.split(' ')), input);
    assert_eq!(output.code, 0, "{command}: {output:?}");
    output.stdout
}

/// Runs a command that must fail with these words.
#[track_caller]
pub(crate) fn fails(api: &Api, command: &str, input: &str, words: &str) {
    let output = api.cli(&Vec::from_iter(command.split(' ')), input);
    let has_failed = output.code > 0 && output.stderr.contains(words);
    assert!(has_failed, "{command}: {words:?}: {output:?}");
}

pub(crate) fn login(id: &str, user: &str, password: &str) -> Connect {
    Connect::v5(id).user(user).password(password)
}

#[track_caller]
pub(crate) fn until(what: &str, mut is_so: impl FnMut() -> bool) {
    let deadline = Instant::now() + PATIENCE;
    while !is_so() {
        assert!(Instant::now() < deadline, "never: {what}");
        std::thread::sleep(Duration::from_millis(50));
    }
}

/// The reason code of a new connection's CONNACK.
pub(crate) fn code(node: SocketAddr, connect: &Connect) -> u8 {
    Client::dial(node, connect.version).greet(connect)
}
