//! Clients that try to publish and to subscribe at each node, again and again.

use std::net::{SocketAddr, TcpStream};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use bifrust_e2e::authority::Issued;
use bifrust_e2e::secure::{Options, Secure};
use bifrust_e2e::{Broker, Client, Connect, Filter, Packet, Properties, Publish, Version, wire};

use crate::registry::{NOT_AUTHORIZED, WRONG_PASSWORD, until};
use crate::released::load::ask;

pub(super) const HOST: &str = "localhost";

/// Whether a client may publish, and whether it may subscribe.
pub(super) type Rights = [bool; 2];

pub(super) const NOTHING: Rights = [false, false];
pub(super) const PUBLISH: Rights = [true, false];
pub(super) const SUBSCRIBE: Rights = [false, true];
pub(super) const BOTH: Rights = [true, true];

/// Time between two rounds, in which the test can take the lock.
const PAUSE: Duration = Duration::from_millis(100);

#[derive(Clone)]
pub(super) struct Login {
    credentials: Option<(String, String)>,
    certificate: Option<Arc<Issued>>,
}

/// Why an attempt has shown no rights.
#[derive(Debug, PartialEq, Eq)]
enum Missed {
    Refused,
    /// The cluster could not serve the client, as during an election.
    Unavailable,
}

fn is_allowed(code: u8) -> Result<bool, Missed> {
    match code {
        ..0x80 => Ok(true),
        NOT_AUTHORIZED | WRONG_PASSWORD => Ok(false),
        _ => Err(Missed::Unavailable),
    }
}

fn may_subscribe(client: &mut Client, filter: &str) -> Result<bool, Missed> {
    let request = wire::subscribe(
        Version::V5,
        2,
        &[Filter::new(filter, 0)],
        &Properties::default(),
    );
    match ask(client, &request) {
        Some(Packet::Suback { codes, .. }) => is_allowed(codes[0]),
        _ => Err(Missed::Unavailable),
    }
}

impl Login {
    pub(super) fn with_password(user: &str, password: &str) -> Self {
        Self {
            credentials: Some((user.to_owned(), password.to_owned())),
            certificate: None,
        }
    }

    pub(super) fn with_certificate(certificate: Issued) -> Self {
        Self {
            credentials: None,
            certificate: Some(Arc::new(certificate)),
        }
    }

    pub(super) fn credentials(&self) -> (&str, &str) {
        let (user, password) = self.credentials.as_ref().expect("a login with a password");
        (user, password)
    }

    fn connect(&self, address: SocketAddr) -> Result<Client, Missed> {
        let options = Options {
            identity: self.certificate.as_deref(),
            host: Some(HOST),
            ..Options::default()
        };
        let stream = TcpStream::connect(address).and_then(|it| it.set_nodelay(true).map(|()| it));
        let secure = stream.and_then(|it| Secure::try_open(it, &options));
        let mut client = Client::over(
            Box::new(secure.map_err(|_| Missed::Unavailable)?),
            Version::V5,
        );
        let mut connect = Connect::v5("");
        if let Some((user, password)) = &self.credentials {
            connect = connect.user(user.as_str()).password(password.as_str());
        }
        match ask(&mut client, &connect.encode()) {
            Some(Packet::Connack { code, .. }) => {
                is_allowed(code)?.then_some(client).ok_or(Missed::Refused)
            }
            _ => Err(Missed::Unavailable),
        }
    }

    fn rights(&self, address: SocketAddr) -> Result<Rights, Missed> {
        let mut client = self.connect(address)?;
        let request = Publish::new("t/out", "x").qos(1).id(1).encode(Version::V5);
        let Some(Packet::Ack(ack)) = ask(&mut client, &request) else {
            return Err(Missed::Unavailable);
        };
        Ok([is_allowed(ack.code)?, may_subscribe(&mut client, "t/in")?])
    }

    /// `None` unless the node has accepted the client and served it.
    pub(super) fn rights_at(&self, node: &Broker) -> Option<Rights> {
        self.rights(node.tls()).ok()
    }

    /// The rights of the first connection that the node serves.
    pub(super) fn first_rights_at(&self, node: &Broker) -> Rights {
        let mut rights = None;
        until("a login", || {
            rights = self.rights_at(node);
            rights.is_some()
        });
        rights.expect("it was waited for")
    }

    pub(super) fn may_subscribe(&self, node: &Broker, filter: &str) -> bool {
        let mut client = self.connect(node.tls()).expect("a login");
        may_subscribe(&mut client, filter).expect("an answer")
    }
}

/// A client with its rights at a node of the previous release, and at an upgraded one.
pub(super) struct Case {
    /// What `doctor` calls the source of its rights.
    pub(super) name: String,
    pub(super) login: Login,
    pub(super) before: Rights,
    pub(super) after: Rights,
}

impl Case {
    pub(super) fn new(name: &str, login: Login, before: Rights, after: Rights) -> Self {
        Self {
            name: name.to_owned(),
            login,
            before,
            after,
        }
    }
}

#[derive(Default)]
struct State {
    cases: Vec<Case>,
    /// The address of each running node, and whether it is upgraded.
    nodes: [Option<(SocketAddr, bool)>; 3],
    /// The number of rounds in which each running node has served each case.
    full_rounds: usize,
    faults: Vec<String>,
    is_stopped: bool,
}

impl State {
    fn make_round(&mut self) {
        let mut is_full = true;
        for (number, node) in self.nodes.iter().enumerate() {
            let Some((address, is_upgraded)) = *node else {
                continue;
            };
            for case in &self.cases {
                let expected = if is_upgraded { case.after } else { case.before };
                match case.login.rights(address) {
                    Ok(rights) if rights == expected => {}
                    Err(Missed::Unavailable) => is_full = false,
                    found => self.faults.push(format!(
                        "{} at node {number}: {found:?}, not {expected:?}",
                        case.name
                    )),
                }
            }
        }
        self.full_rounds += usize::from(is_full);
    }
}

/// A thread that compares the rights of all cases at all running nodes with what they should be.
pub(super) struct Traffic {
    state: Arc<Mutex<State>>,
    thread: Option<JoinHandle<()>>,
}

impl Traffic {
    /// The nodes run the previous release.
    pub(super) fn start(nodes: &[Broker; 3], cases: Vec<Case>) -> Self {
        let state = Arc::new(Mutex::new(State {
            cases,
            nodes: nodes.each_ref().map(|node| Some((node.tls(), false))),
            ..State::default()
        }));
        let shared = state.clone();
        let thread = thread::spawn(move || {
            while let Some(mut state) = shared.lock().ok().filter(|it| !it.is_stopped) {
                state.make_round();
                drop(state);
                thread::sleep(PAUSE);
            }
        });
        Self {
            state,
            thread: Some(thread),
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no panic")
    }

    /// Ends the visits of a node before it stops, because another test may get its port.
    pub(super) fn avoid(&self, number: usize) {
        self.lock().nodes[number] = None;
    }

    pub(super) fn visit(&self, number: usize, node: &Broker, is_upgraded: bool) {
        self.lock().nodes[number] = Some((node.tls(), is_upgraded));
    }

    pub(super) fn add(&self, case: Case) {
        self.lock().cases.push(case);
    }

    /// Waits for two further rounds, and fails if any client has had other rights than its own so far.
    pub(super) fn wait_for_rounds(&self) {
        let before = self.lock().full_rounds;
        until("two rounds", || self.lock().full_rounds >= before + 2);
        let faults = self.lock().faults.clone();
        assert!(faults.is_empty(), "{faults:#?}");
    }

    pub(super) fn stop(self) -> Vec<Case> {
        self.wait_for_rounds();
        std::mem::take(&mut self.lock().cases)
    }
}

impl Drop for Traffic {
    fn drop(&mut self) {
        if let Ok(mut state) = self.state.lock() {
            state.is_stopped = true;
        }
        let _ = self.thread.take().map(JoinHandle::join); // A panic has poisoned the lock, which fails the test.
    }
}
