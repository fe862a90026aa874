//! Chains of authentication methods, against an HTTP server, tokens of PyJWT, and OpenLDAP.

#![allow(clippy::unwrap_used, reason = "what fails here fails the test")]

mod chains;
mod http;
mod jwt;
mod ldap;
mod oidc;
mod outgoing;
mod service;
mod single_sign_on;
mod storm;
mod warnings;
mod wildcard;

use std::time::{Duration, Instant, SystemTime};

use bifrust_e2e::broker::{Builder, run_cli};
use bifrust_e2e::client::PATIENCE;
use bifrust_e2e::{Api, Broker, Client, Connect, Publish, Version};
use tempfile::TempDir;

const WRONG: u8 = 0x86;
const NOT_AUTHORIZED: u8 = 0x87;
const UNAVAILABLE: u8 = bifrust_e2e::client::NO_CONNACK;
const BUSY: u8 = 0x89;

/// A broker whose users file has `local` and `anonymous` with all topics, and a connected client of the user `local`.
struct Bed {
    broker: Broker,
    bystander: Client,
    _folder: TempDir,
}

impl Bed {
    /// The chain of the listeners is `password`, then `methods`.
    fn new(methods: &[&str], config: &str) -> Self {
        Self::with(Broker::builder(), methods, config)
    }

    fn with(builder: Builder, methods: &[&str], config: &str) -> Self {
        let folder = TempDir::new().unwrap();
        let file = folder.path().join("users.toml").display().to_string();
        for user in ["local", "anonymous"] {
            let add = [
                "user",
                "add",
                "--file",
                &file,
                "--tenant",
                "default",
                "--user",
                user,
                "--scram",
                "--all-topics",
            ];
            assert_eq!(run_cli(&add, "secret").code, 0);
        }
        let chain = [&["password"], methods].concat();
        let config = format!("[auth]\nfile = {file:?}\n[listen]\nauth = {chain:?}\n{config}");
        let broker = builder.strict().config(config).nodes(1).start();
        let mut bystander = broker.connect(&login("local", "secret"));
        bystander.subscribe("bystander", 1);
        Self {
            broker,
            bystander,
            _folder: folder,
        }
    }

    /// The reason code of CONNACK.
    fn code(&self, connect: &Connect) -> u8 {
        Client::dial(self.broker.tcp(), connect.version).greet(connect)
    }

    /// Checks that the client is refused with this code, and that `bifrust explain` gives this reason.
    fn expect_refusal(&self, connect: &Connect, tenant: &str, code: u8, reason: &str) {
        assert_eq!(self.code(connect), code, "{reason}\n{}", self.broker.log());
        let explain = ["explain", "client", &connect.client_id, "--tenant", tenant];
        let explained = Api::of(&self.broker).cli(&explain, "");
        assert!(explained.stdout.contains(reason), "{reason}\n{explained:?}");
    }

    /// The users of the connected clients of a tenant.
    fn users(&self, tenant: &str) -> Vec<String> {
        let clients = Api::of(&self.broker).list(&format!("/v1/tenants/{tenant}/clients"));
        let users = clients.iter().filter_map(|client| client["user"].as_str());
        users.map(str::to_owned).collect()
    }

    /// Checks that users of the file are served as before, both a connected client and a new one.
    fn expect_others_served(&mut self) {
        let mut new = self.broker.connect(&login("local", "secret"));
        assert_eq!(publish(&mut new, "bystander"), 0);
        assert_eq!(self.bystander.receive().topic, "bystander");
    }
}

/// A CONNECT with a new client identifier.
fn login(user: &str, password: &str) -> Connect {
    login_as(&format!("c{}", fastrand::u64(..)), user, password)
}

fn login_as(client_id: &str, user: &str, password: &str) -> Connect {
    Connect::v5(client_id).user(user).password(password)
}

fn login_v3(user: &str, password: &str) -> Connect {
    Connect {
        version: Version::V3,
        ..login(user, password)
    }
}

/// The reason code of PUBACK; 0 also if there is no subscriber.
fn publish(client: &mut Client, topic: &str) -> u8 {
    let code = client.publish(&Publish::new(topic, "x").qos(1));
    if code < 0x80 { 0 } else { code }
}

/// Seconds since 1970.
fn now() -> i64 {
    SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs() as i64
}

fn wait_until(what: &str, mut is_done: impl FnMut() -> bool) {
    let deadline = Instant::now() + PATIENCE;
    while !is_done() {
        assert!(Instant::now() < deadline, "waited in vain until {what}");
        std::thread::sleep(Duration::from_millis(50));
    }
}
