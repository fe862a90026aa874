//! Subscribers that leave reconnecting to their library, with its default options.
//!
//! The programs in `clients/reconnecting` take a host, a port, the MQTT version, and the file of a CA, which is empty
//! without TLS. In their connect handler they print `connected` and subscribe to `news`. They print `got PAYLOAD` for
//! each message.

use std::fs::{self, File};
use std::io::Write as _;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use bifrust_e2e::broker::run_command;
use bifrust_e2e::client::{PATIENCE, Received};
use bifrust_e2e::{Carrier, Client, Packet, Publish, Version, tools};

use super::site::{Process, Site, TCP_PORT, TLS_PORT, login};

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Library {
    MqttJs,
    PahoPython,
    PahoJava,
    Gmqtt,
    Libmosquitto,
    Rumqttc,
}

impl Library {
    pub(super) const ALL: [Self; 6] = [
        Self::MqttJs,
        Self::PahoPython,
        Self::PahoJava,
        Self::Gmqtt,
        Self::Libmosquitto,
        Self::Rumqttc,
    ];

    /// The tests build rumqttc without TLS, and install only the MQTT 5 client of Paho Java.
    fn has(self, carrier: Carrier, version: &str) -> bool {
        match self {
            Self::Rumqttc => carrier == Carrier::Tcp,
            Self::PahoJava => version == "5.0",
            _ => true,
        }
    }

    /// `None` for the library that runs in this process.
    fn command(self, site: &Site) -> Option<Command> {
        let clients = Path::new(env!("CARGO_MANIFEST_DIR")).join("clients");
        let packages = |name, list| tools::packages(name, &[clients.join(list)]);
        let source = |name| clients.join("reconnecting").join(name);
        let mut command;
        match self {
            Self::Rumqttc => return None,
            Self::MqttJs => command = tools::with_mqtt_js("reconnecting/mqttjs.cjs"),
            Self::PahoPython | Self::Gmqtt => {
                command = Command::new(tools::python("python"));
                command.arg("-Bu").arg(source("subscriber.py"));
                command.arg(if self == Self::Gmqtt { "gmqtt" } else { "paho" });
            }
            Self::PahoJava => {
                command = tools::command("java");
                command.args(["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-cp"]);
                command.arg(packages("paho-java", "examples/pom.xml").join("*"));
                command.arg(source("Subscriber.java"));
            }
            Self::Libmosquitto => {
                let home = packages("libmosquitto", "libmosquitto/packages.txt");
                let (program, libraries) = (site.file("libmosquitto"), home.join("lib"));
                if !program.exists() {
                    let mut cc = tools::command("cc");
                    cc.arg("-std=gnu23").arg(source("libmosquitto.c"));
                    cc.arg("-o").arg(&program);
                    cc.arg("-I").arg(home.join("include"));
                    cc.arg(libraries.join("libmosquitto.so"));
                    cc.arg(format!("-Wl,-rpath,{}", libraries.display()));
                    let output = run_command(&mut cc, "");
                    assert_eq!(output.code, 0, "{output:?}");
                }
                command = Command::new(program);
            }
        }
        Some(command)
    }
}

/// rumqttc reconnects whenever its connection is polled after an error. The thread ends when `$alive` has no other owner.
macro_rules! with_rumqttc {
    ($($module:ident)::+, $qos:expr, $host:expr, $output:expr, $alive:expr) => {{
        use $($module)::+::{Client, Event, Incoming, MqttOptions};
        let id = format!("rumqttc-{:x}", fastrand::u64(..));
        let mut options = MqttOptions::new(id, $host.to_string(), TCP_PORT);
        options.set_credentials("client", "secret");
        let (client, mut connection) = Client::new(options, 10);
        for event in connection.iter().take_while(|_| Arc::strong_count(&$alive) > 1) {
            let line = match event {
                Ok(Event::Incoming(Incoming::ConnAck(_))) => {
                    client.subscribe("news", $qos).expect("room for a request");
                    "connected".to_owned()
                }
                Ok(Event::Incoming(Incoming::Publish(it))) => {
                    format!("got {}", String::from_utf8_lossy(&it.payload))
                }
                Ok(_) => continue,
                Err(error) => {
                    thread::sleep(Duration::from_secs(1));
                    error.to_string()
                }
            };
            writeln!($output, "{line}").expect("a file");
        }
    }};
}

struct Subscriber {
    kind: (Library, Carrier, &'static str),
    output: PathBuf,
    /// The number of connections that it had before the present event.
    connections: usize,
    is_lost: bool,
    _running: (Option<Process>, Arc<()>),
}

impl Subscriber {
    fn start(site: &Site, host: IpAddr, kind: (Library, Carrier, &'static str)) -> Self {
        let (library, carrier, version) = kind;
        let output = site.file(&format!("{:x}.out", fastrand::u64(..)));
        let (mut file, alive) = (File::create(&output).expect("a file"), Arc::new(()));
        let process = library.command(site).map(|mut command| {
            let (port, ca) = match carrier {
                Carrier::Tls => (TLS_PORT, site.file("etc/ca.pem")),
                _ => (TCP_PORT, PathBuf::new()),
            };
            command.args([&host.to_string(), &port.to_string(), version]);
            Process::start(command.arg(ca), &output)
        });
        if process.is_none() {
            let alive = Arc::clone(&alive);
            thread::spawn(move || {
                if version == "5.0" {
                    let qos = rumqttc::v5::mqttbytes::QoS::AtMostOnce;
                    with_rumqttc!(rumqttc::v5, qos, host, file, alive);
                } else {
                    with_rumqttc!(rumqttc, rumqttc::QoS::AtMostOnce, host, file, alive);
                }
            });
        }
        Self {
            kind,
            output,
            connections: 0,
            is_lost: true,
            _running: (process, alive),
        }
    }

    fn output(&self) -> String {
        fs::read_to_string(&self.output).expect("a file")
    }

    /// Notes whether it has connected anew and has printed this line.
    fn look_for(&mut self, line: &str) {
        let output = self.output();
        let connections = output.lines().filter(|it| *it == "connected").count();
        if connections > self.connections && output.contains(line) {
            (self.connections, self.is_lost) = (connections, false);
        }
    }

    fn describe(&self) -> String {
        let output = self.output();
        let mut lines = Vec::from_iter(output.lines().filter(|it| !it.starts_with("got ")));
        lines.drain(..lines.len().saturating_sub(4));
        format!("{:?} has last printed {lines:?}", self.kind)
    }
}

pub(super) struct Fleet {
    host: IpAddr,
    subscribers: Vec<Subscriber>,
}

impl Fleet {
    /// Starts a subscriber for each library, transport and version, and waits until all get messages.
    pub(super) fn start(
        site: &Site,
        host: IpAddr,
        libraries: &[Library],
        carriers: &[Carrier],
    ) -> Self {
        let mut subscribers = Vec::new();
        for &library in libraries {
            for &carrier in carriers {
                let versions = ["3.1.1", "5.0"].into_iter();
                for version in versions.filter(|it| library.has(carrier, it)) {
                    subscribers.push(Subscriber::start(site, host, (library, carrier, version)));
                }
            }
        }
        let mut fleet = Self { host, subscribers };
        assert_eq!(fleet.wait(site, PATIENCE), [""; 0]);
        fleet
    }

    pub(super) fn len(&self) -> usize {
        self.subscribers.len()
    }

    /// Describes the subscribers that do not get a message over a new connection in time.
    pub(super) fn lost(&mut self, site: &Site, within: Duration) -> Vec<String> {
        for subscriber in &mut self.subscribers {
            subscriber.is_lost = true;
        }
        self.wait(site, within)
    }

    /// Starts the lost subscribers again, so that the result of the next event is its own.
    pub(super) fn replace_lost(&mut self, site: &Site) {
        for subscriber in self.subscribers.iter_mut().filter(|it| it.is_lost) {
            *subscriber = Subscriber::start(site, self.host, subscriber.kind);
        }
        assert_eq!(self.wait(site, PATIENCE), [""; 0]);
    }

    fn wait(&mut self, site: &Site, within: Duration) -> Vec<String> {
        let (news, deadline) = (format!("{:x}", fastrand::u64(..)), Instant::now() + within);
        while self.subscribers.iter().any(|it| it.is_lost) && Instant::now() < deadline {
            // A node that has just started may still refuse the publisher.
            let mut publisher = Client::dial(site.tcp(1), Version::V5);
            publisher.send(&login().encode());
            if let Received::Packet(Packet::Connack { code: 0, .. }) = publisher.poll(deadline) {
                publisher.publish(&Publish::new("news", &news));
            }
            thread::sleep(Duration::from_millis(300));
            for subscriber in self.subscribers.iter_mut().filter(|it| it.is_lost) {
                subscriber.look_for(&format!("got {news}"));
            }
        }
        let lost = self.subscribers.iter().filter(|it| it.is_lost);
        lost.map(Subscriber::describe).collect()
    }
}
