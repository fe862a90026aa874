//! Nodes on loopback that remember what they handle.

use std::net::SocketAddr;
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use bifrust_channel::{
    Arrivals, ChannelTerms, Channels, Lane, Outcome, Parcel, Peer, Setup, Terms, Waiter,
};
use bifrust_cluster::{ClusterId, ClusterKey};
use bifrust_model::{Incarnation, NodeId, NodeRef, TenantNumber};
use bifrust_plugin_api::NoMeters;
use bifrust_rpc::hello::{Identity, Versions};
use bifrust_rpc::{Config, Limits, Logged, Rpc};
use bytes::{BufMut as _, Bytes, BytesMut};
use parking_lot::Mutex;
use tokio::runtime::{Builder, Handle};

/// A guard against hanging.
pub(crate) const LONG: Duration = Duration::from_secs(60);

/// A time limit that no test reaches, in milliseconds.
const NEVER_MS: u64 = 3_600_000;

/// Terms under which no message is dropped, however slow the machine is.
pub(crate) const PATIENT: ChannelTerms = ChannelTerms {
    control: patient(Terms::CONTROL),
    publishes: patient(Terms::PUBLISHES),
};

/// Terms under which publishes are dropped after a second without an answer.
pub(crate) const HASTY: ChannelTerms = ChannelTerms {
    publishes: Terms {
        ask_after_ms: 300,
        down_after_ms: 1_000,
        ..PATIENT.publishes
    },
    ..PATIENT
};

const fn patient(terms: Terms) -> Terms {
    Terms {
        down_after_ms: NEVER_MS,
        waits_ms: NEVER_MS,
        queued_max_ms: NEVER_MS,
        ..terms
    }
}

/// Lane, tenant and number of each parcel, in order.
pub(crate) type Handled = Arc<Mutex<Vec<(Lane, u64, u64)>>>;

pub(crate) struct Member {
    pub(crate) id: NodeRef,
    pub(crate) address: SocketAddr,
    pub(crate) rpc: Rpc,
    pub(crate) channels: Channels,
    pub(crate) handled: Handled,
    pub(crate) runtime: Handle,
}

struct Recorder(Handled);

impl Recorder {
    fn handle(&self, lane: Lane, body: &Bytes) {
        let number = |at: usize| u64::from_le_bytes(body[at..at + 8].try_into().unwrap());
        let entry = (lane, number(0), number(8));
        println!("handled {}", entry.2); // read by the test of stopped processes
        self.0.lock().push(entry);
    }
}

impl Arrivals for Recorder {
    fn publishes(&self, _from: NodeRef, parcels: Vec<(TenantNumber, Bytes)>) {
        for (_, body) in parcels {
            self.handle(Lane::Publishes, &body);
        }
    }

    fn control(&self, _from: NodeRef, message: Bytes) {
        self.handle(Lane::Control, &message);
    }

    fn is_crowded(&self, _tenant: TenantNumber) -> bool {
        false
    }

    fn has_room(&self) {}
}

pub(crate) fn node(id: u128) -> NodeRef {
    NodeRef {
        id: NodeId(id),
        incarnation: Incarnation(1),
    }
}

pub(crate) fn parcel(tenant: u64, number: u64) -> Parcel {
    let mut body = BytesMut::new();
    body.put_u64_le(tenant);
    body.put_u64_le(number);
    Parcel {
        tenant,
        messages: 1,
        body: body.freeze(),
        waits: false,
    }
}

/// Sends a parcel. Its end arrives in the result.
pub(crate) fn send(to: &Arc<Peer>, lane: Lane, parcel: Parcel) -> mpsc::Receiver<Outcome> {
    let (ended, end) = mpsc::channel();
    let waiter: Waiter = Box::new(move |outcome| {
        let _ = ended.send(outcome); // the test may have failed
    });
    to.send(lane, [(parcel, waiter)]);
    end
}

/// Sends publishes with rising numbers until the other node handles one, and returns its number. A channel drops
/// messages while the other node does not answer in time.
pub(crate) fn send_until_handled(to: &Arc<Peer>, first: u64) -> u64 {
    let (began, mut number) = (Instant::now(), first);
    loop {
        let end = send(to, Lane::Publishes, parcel(1, number));
        match end.recv_timeout(LONG).unwrap() {
            Outcome::Handled => return number,
            Outcome::Late | Outcome::Down => number += 1,
            other => panic!("{other:?}"),
        }
        assert!(began.elapsed() < LONG, "the other node handles nothing");
        std::thread::sleep(Duration::from_millis(20));
    }
}

impl Member {
    /// Starts a node on a thread of its own, until the process ends.
    pub(crate) fn start(id: u128, terms: ChannelTerms) -> Self {
        let (started, member) = mpsc::channel();
        std::thread::spawn(move || {
            let runtime = Builder::new_current_thread().enable_all().build().unwrap();
            runtime.block_on(async {
                started.send(Self::listen(id, terms).await).unwrap();
                std::future::pending::<()>().await;
            });
        });
        member.recv().unwrap()
    }

    async fn listen(id: u128, terms: ChannelTerms) -> Self {
        let mut config = Config {
            hello_timeout: LONG,
            ..Config::default()
        };
        config.bounds.silence_ms = NEVER_MS;
        let setup = bifrust_rpc::Setup {
            config,
            identity: Identity {
                node: node(id),
                cluster: ClusterId::new(42),
                versions: Versions::OWN,
                limits: Limits::default(),
                key: ClusterKey::new("the key of all these nodes").unwrap(),
            },
            meters: Arc::new(NoMeters),
            observer: Arc::new(Logged),
            runtime: Handle::current(),
        };
        let rpc = Rpc::new(setup).unwrap();
        let handled = Handled::default();
        let channels = Channels::new(Setup {
            terms,
            memory_max: 32 << 20,
            rpc: rpc.clone(),
            arrivals: Arc::new(Recorder(handled.clone())),
            meters: Arc::new(NoMeters),
            runtime: Handle::current(),
        });
        let address = rpc.listen("127.0.0.1:0".parse().unwrap()).await.unwrap();
        Self {
            id: node(id),
            address,
            rpc,
            channels,
            handled,
            runtime: Handle::current(),
        }
    }
}
