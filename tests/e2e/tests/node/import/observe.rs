//! Runs a broker in a network namespace, where the ports of real configs are free, and records what clients can do.

use std::collections::BTreeSet;
use std::fs::File;
use std::net::{SocketAddr, TcpStream};
use std::process::{Child, Command};
use std::thread;
use std::time::{Duration, Instant};

use bifrust_e2e::authority::Subject;
use bifrust_e2e::broker::{START_WITHIN, bifrust};
use bifrust_e2e::client::{PATIENCE, SILENCE, Transport};
use bifrust_e2e::network::Network;
use bifrust_e2e::secure::{Options, Secure};
use bifrust_e2e::{Carrier, Client, Connect, Filter, Packet, Publish, Received, Version, tools};

use crate::import::Site;

/// The namespace's address that is not a loopback address.
pub(crate) const OUTSIDE: &str = "10.99.0.1";
/// The rules for all topics do not cover this filter, so only the deliveries show whether it is granted.
const OTHER_LEVEL: &str = "$app/#";
const VERSION_TOPIC: &str = "$SYS/broker/version";

/// A client. Its id is unique in a test.
#[derive(Clone)]
pub(crate) struct Guest {
    pub(crate) connect: Connect,
    address: SocketAddr,
    carrier: Carrier,
    common_name: Option<&'static str>,
}

impl Guest {
    /// An anonymous client of MQTT 5 on port 1883.
    pub(crate) fn new(id: &str) -> Self {
        Self {
            connect: Connect::v5(id),
            address: ([127, 0, 0, 1], 1883).into(),
            carrier: Carrier::Tcp,
            common_name: None,
        }
    }

    /// A client with the password that [`Site::add_users`] sets.
    pub(crate) fn user(id: &str, name: &str) -> Self {
        Self::new(id).with(|it| it.user(name).password(format!("pw-{name}")))
    }

    pub(crate) fn with(mut self, change: impl FnOnce(Connect) -> Connect) -> Self {
        self.connect = change(self.connect);
        self
    }

    pub(crate) fn v3(mut self) -> Self {
        self.connect.version = Version::V3;
        self
    }

    pub(crate) fn on(mut self, carrier: Carrier, port: u16) -> Self {
        self.carrier = carrier;
        self.address.set_port(port);
        self
    }

    pub(crate) fn at(mut self, host: &str) -> Self {
        self.address.set_ip(host.parse().expect("an address"));
        self
    }

    pub(crate) fn certified(mut self, common_name: &'static str, port: u16) -> Self {
        self.common_name = Some(common_name);
        self.on(Carrier::Tls, port)
    }

    /// `None` if the client is refused in any way.
    pub(crate) fn enter(&self, site: &Site, is_persistent: bool) -> Option<Client> {
        let transport: Box<dyn Transport> = match self.common_name {
            None => self.carrier.try_dial(self.address).ok()?,
            Some(common_name) => {
                let issued = site.authority.issue(&Subject {
                    common_name,
                    ..Subject::default()
                });
                let options = Options {
                    identity: Some(&issued),
                    ..Options::default()
                };
                let stream = TcpStream::connect(self.address).ok()?;
                stream.set_nodelay(true).ok()?;
                Box::new(Secure::try_open(stream, &options).ok()?)
            }
        };
        let connect = match (self.connect.clone(), is_persistent) {
            (connect, false) => connect,
            (connect, true) if connect.version == Version::V3 => connect.resume(),
            (connect, true) => connect.resume().expiry(3600),
        };
        let mut client = Client::over(transport, connect.version);
        client.try_send(&connect.encode()).ok()?;
        let answer = client.poll(Instant::now() + PATIENCE);
        matches!(answer, Received::Packet(Packet::Connack { code: 0, .. })).then_some(client)
    }
}

/// A broker process, which ends when this is dropped.
pub(crate) struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill(); // it may have ended
        let _ = self.0.wait();
    }
}

impl Process {
    fn start(site: &Site, command: &mut Command, is_ready: impl Fn() -> bool) -> Self {
        let log = File::create(site.path("log")).expect("a file");
        let mut process = Self(
            command
                .current_dir(&site.folder)
                .stderr(log)
                .spawn()
                .expect("the broker starts"),
        );
        let deadline = Instant::now() + START_WITHIN;
        while !is_ready() {
            let is_running = process.0.try_wait().is_ok_and(|status| status.is_none());
            assert!(
                is_running && Instant::now() < deadline,
                "{}",
                site.read("log")
            );
            thread::sleep(Duration::from_millis(5));
        }
        process
    }

    fn mosquitto(site: &Site) -> Self {
        // The user `mosquitto` could not read the folder.
        site.write(
            "run.conf",
            &format!(
                "user root\nlog_dest stderr\n{}",
                site.read("mosquitto.conf")
            ),
        );
        // Only the end of a line counts: without a listener, an earlier one has "clients running on this machine".
        let is_ready = || site.read("log").contains(" running\n");
        Self::start(
            site,
            tools::command("mosquitto").args(["-c", "run.conf"]),
            is_ready,
        )
    }

    pub(crate) fn bifrust(site: &Site) -> Self {
        let arguments = "start --config new/bifrust.toml --data data --ready-file ready".split(' ');
        let mut command = Command::new(bifrust());
        command.args(arguments).env("BIFRUST_TEST_NO_FSYNC", "1");
        Self::start(site, &mut command, || site.path("ready").exists())
    }
}

/// Moves this thread into a new network namespace.
pub(crate) fn isolate() -> Network {
    let network = Network::new(1);
    network.enter(0);
    network
}

/// Sentences such as `a connects` and `live: a gets TOPIC from b`.
pub(crate) type Facts = BTreeSet<String>;

struct Observer<'a> {
    site: &'a Site,
    /// Deliveries to wait for, because BifRust may send them after it has answered a later PINGREQ.
    awaited: &'a Facts,
    facts: Facts,
}

impl Observer<'_> {
    /// Each client publishes to each topic. The others receive live, as retained messages, and from their queues.
    fn run(mut self, guests: &[Guest], topics: &[&str]) -> Facts {
        let entered = guests
            .iter()
            .filter_map(|guest| Some((guest, guest.enter(self.site, false)?)));
        let (guests, mut clients): (Vec<_>, Vec<_>) = entered.unzip();
        for (at, (guest, client)) in guests.iter().zip(&mut clients).enumerate() {
            self.facts
                .insert(format!("{} connects", guest.connect.client_id));
            let prefix = if at % 3 == 1 {
                format!("$share/g{at}/")
            } else {
                String::new()
            };
            client.subscribe(&format!("{prefix}#"), 1);
            client.subscribe_all(&[Filter::new(OTHER_LEVEL, 1)]);
        }
        for (guest, client) in guests.iter().zip(&mut clients) {
            self.publish(guest, client, topics, true);
        }
        self.receive("live", &guests, clients);

        let mut clients = self.resume(&guests);
        for client in &mut clients {
            client.subscribe("#", 1);
            client.subscribe_all(&[Filter::new(OTHER_LEVEL, 1)]);
            client.subscribe(VERSION_TOPIC, 0);
        }
        self.receive("retained", &guests, clients);

        for guest in &guests {
            let mut client = guest.enter(self.site, true).expect("accepted before");
            self.publish(guest, &mut client, topics, false);
            client.disconnect();
        }
        self.receive("queued", &guests, self.resume(&guests));
        self.facts
    }

    fn resume(&self, guests: &[&Guest]) -> Vec<Client> {
        guests
            .iter()
            .map(|guest| guest.enter(self.site, true).expect("accepted before"))
            .collect()
    }

    fn publish(&mut self, guest: &Guest, client: &mut Client, topics: &[&str], retain: bool) {
        let id = &guest.connect.client_id;
        for topic in topics {
            let publish = Publish {
                retain,
                ..Publish::new(*topic, id).qos(1)
            };
            if client.publish(&publish) < 0x80 {
                self.facts
                    .insert(format!("{id} is acknowledged for {topic}"));
            }
        }
    }

    fn receive(&mut self, round: &str, guests: &[&Guest], mut clients: Vec<Client>) {
        let deadline = Instant::now() + PATIENCE;
        let mut is_last = false;
        loop {
            for (guest, client) in guests.iter().zip(&mut clients) {
                while self.receive_some(round, &guest.connect.client_id, client) {}
            }
            if is_last {
                break;
            }
            let is_awaited = self
                .awaited
                .difference(&self.facts)
                .any(|fact| fact.starts_with(round));
            is_last = !is_awaited || Instant::now() > deadline;
            // Gives messages that must not arrive the time to do so.
            thread::sleep(SILENCE);
        }
        clients.into_iter().for_each(Client::disconnect);
    }

    /// Takes the messages that arrive before the answer to a PINGREQ; false if there are none.
    fn receive_some(&mut self, round: &str, id: &str, client: &mut Client) -> bool {
        client.ping();
        let mut has_any = false;
        while let Received::Packet(Packet::Publish(publish)) = client.poll(Instant::now()) {
            client.acknowledge(&publish);
            self.facts.insert(match &publish.topic[..] {
                VERSION_TOPIC => format!("retained: {id} gets {VERSION_TOPIC}"),
                topic => format!("{round}: {id} gets {topic} from {}", publish.text()),
            });
            has_any = true;
        }
        has_any
    }
}

/// What the clients can do with Mosquitto, and then with the imported files. With `is_alike`, BifRust is given the time to
/// deliver what Mosquitto did.
pub(crate) fn observe(
    site: &Site,
    guests: &[Guest],
    topics: &[&str],
    is_alike: bool,
) -> [Facts; 2] {
    let none = Facts::new();
    let run = |_broker: Process, awaited: &Facts| {
        Observer {
            site,
            awaited,
            facts: Facts::new(),
        }
        .run(guests, topics)
    };
    let before = run(Process::mosquitto(site), &none);
    let after = run(
        Process::bifrust(site),
        if is_alike { &before } else { &none },
    );
    [before, after]
}

/// The ids of the accepted clients, in alphabetical order.
pub(crate) fn accepted(facts: &Facts) -> Vec<&str> {
    facts
        .iter()
        .filter_map(|fact| fact.strip_suffix(" connects"))
        .collect()
}
