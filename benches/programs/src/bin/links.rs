//! Measures the CPU time of links on loopback, for both ends together.
//!
//! ```text
//! cargo run --release -p bifrust-benches --bin links
//! ```
//!
//! Both ends are threads of this process. They run first on two CPU cores, if there are two, and
//! then on one. The example fails if a value exceeds its limit.

#![allow(clippy::unwrap_used)] // an error makes the measurement useless

use std::collections::VecDeque;
use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::process::ExitCode;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use bifrust_cluster::{ClusterId, ClusterKey, Incarnation, NodeId, NodeRef};
use bifrust_plugin_api::NoMeters;
use bifrust_rpc::hello::{Identity, Versions};
use bifrust_rpc::{
    Body, CallError, Config, Encryption, Limits, Logged, MessageCredit, Node, Outgoing, Reply,
    Request, Rpc, Service, Setup, Target,
};
use bytes::Bytes;
use rustix::event::epoll;
use rustix::thread::CpuSet;
use tokio::runtime::{Builder, Handle};

const PAYLOAD: usize = 256;
/// Bytes of the frames of a request and its answer with that payload.
const REQUEST: usize = 16 + 22 + PAYLOAD;
const ANSWER: usize = 16 + 8 + PAYLOAD;
const ROUNDS: usize = 5;
const ECHO: u16 = 1;
const SLOW: u16 = 2;

/// Highest CPU time of a one-way message in a batch, in nanoseconds.
const ONE_WAY_MAX: f64 = 1000.0;
/// Highest CPU time of a single request with its answer, relative to exchanging the same bytes over
/// a plain TCP socket. Only links without TLS are compared.
const RATIO_MAX: f64 = 1.5;
/// Highest duration in milliseconds of a request beside 100 slow ones, without the time waiting for
/// a CPU core.
const SLOWEST_MAX: f64 = 2.0;

/// CPU time in nanoseconds that all threads of this process have used, and the time that they
/// waited for a core.
fn cpu_ns() -> (u64, u64) {
    let tasks = std::fs::read_dir("/proc/self/task").unwrap();
    let (mut used, mut waited) = (0, 0);
    for task in tasks {
        let text = std::fs::read_to_string(task.unwrap().path().join("schedstat"));
        let text = text.unwrap_or_default();
        let mut numbers = text.split_whitespace().map(|text| text.parse::<u64>());
        used += numbers.next().map_or(0, Result::unwrap);
        waited += numbers.next().map_or(0, Result::unwrap);
    }
    (used, waited)
}

fn bind_to(core: usize) {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let mut set = CpuSet::new();
    set.set(core % cores);
    rustix::thread::sched_setaffinity(None, &set).unwrap();
}

/// The service: counts one-way messages and answers requests.
#[derive(Default)]
struct Server {
    told: AtomicU64,
}

impl Service for Server {
    fn request(&self, request: Request, reply: Reply) {
        match request.target.method {
            SLOW => {
                tokio::spawn(async move {
                    tokio::time::sleep(Duration::from_secs(2)).await;
                    reply.done(Body::default());
                });
            }
            _ => reply.done(request.body),
        }
    }

    fn one_way(&self, message: Request, _credit: &mut MessageCredit<'_>) {
        assert_eq!(message.body.payload.len(), PAYLOAD);
        self.told.fetch_add(1, Ordering::Relaxed);
    }
}

fn rpc(id: u128, encryption: Encryption) -> Rpc {
    let identity = Identity {
        node: NodeRef {
            id: NodeId(id),
            incarnation: Incarnation(1),
        },
        cluster: ClusterId::new(1),
        versions: Versions::OWN,
        limits: Limits::default(),
        key: ClusterKey::new("a key for a measurement").unwrap(),
    };
    let config = Config {
        encryption,
        ..Config::default()
    };
    Rpc::new(Setup {
        config,
        identity,
        meters: Arc::new(NoMeters),
        observer: Arc::new(Logged),
        runtime: Handle::current(),
    })
    .unwrap()
}

/// Starts a server on its own thread. Returns its address and its counter.
fn serve(core: usize, encryption: Encryption) -> (SocketAddr, Arc<Server>) {
    let server = Arc::new(Server::default());
    let (tell, told) = mpsc::channel();
    let own = server.clone();
    std::thread::spawn(move || {
        bind_to(core);
        let runtime = Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let rpc = rpc(2, encryption);
            rpc.register(7, 0, own);
            let at = rpc.listen("127.0.0.1:0".parse().unwrap()).await.unwrap();
            tell.send(at).unwrap();
            std::future::pending::<()>().await
        })
    });
    (told.recv().unwrap(), server)
}

fn outgoing(method: u16) -> Outgoing {
    Outgoing {
        target: Target {
            service: 7,
            instance: 0,
            method,
        },
        body: Body::payload(Bytes::from_static(&[7; PAYLOAD])),
        ..Outgoing::default()
    }
}

async fn connect(address: SocketAddr, encryption: Encryption) -> (Rpc, Node) {
    let rpc = rpc(1, encryption);
    let id = NodeRef {
        id: NodeId(2),
        incarnation: Incarnation(1),
    };
    let node = rpc.node(id, address).unwrap();
    node.call(outgoing(ECHO), Duration::from_secs(5))
        .await
        .unwrap();
    (rpc, node)
}

/// CPU time in nanoseconds per one-way message, in batches of 64.
async fn one_way(node: &Node, server: &Server, count: u64) -> f64 {
    let before = (server.told.load(Ordering::Relaxed), cpu_ns().0);
    let mut batch = VecDeque::new();
    let mut sent = 0;
    while sent < count {
        while batch.len() < 64 {
            batch.push_back(outgoing(0));
            sent += 1;
        }
        match node.one_way_batch(&mut batch) {
            Ok(()) => tokio::task::yield_now().await,
            Err(CallError::Full) => tokio::time::sleep(Duration::from_millis(1)).await,
            Err(error) => panic!("{error}"),
        }
    }
    while server.told.load(Ordering::Relaxed) - before.0 < count {
        let _ = node.one_way_batch(&mut batch); // messages that found no room are sent again
        tokio::time::sleep(Duration::from_micros(200)).await;
    }
    (cpu_ns().0 - before.1) as f64 / count as f64
}

/// A sequence of requests, each sent when the previous one was answered.
struct Sequence {
    node: Node,
    left: AtomicU64,
    done: parking_lot::Mutex<Option<tokio::sync::oneshot::Sender<()>>>,
}

fn next(sequence: Arc<Sequence>) {
    if sequence.left.fetch_sub(1, Ordering::Relaxed) == 0 {
        let done = sequence.done.lock().take();
        done.unwrap().send(()).unwrap();
        return;
    }
    let node = sequence.node.clone();
    let deadline = Instant::now() + Duration::from_secs(5);
    node.request(outgoing(ECHO), deadline, move |answer| {
        assert_eq!(answer.unwrap().payload.len(), PAYLOAD);
        next(sequence);
    });
}

/// CPU time in nanoseconds per request of a sequence.
async fn lone(node: &Node, count: u64) -> f64 {
    let (done, is_done) = tokio::sync::oneshot::channel();
    let before = cpu_ns().0;
    next(Arc::new(Sequence {
        node: node.clone(),
        left: AtomicU64::new(count),
        done: parking_lot::Mutex::new(Some(done)),
    }));
    is_done.await.unwrap();
    (cpu_ns().0 - before) as f64 / count as f64
}

/// One end of the comparison with a plain socket: waits, reads `takes` bytes and writes `gives`
/// bytes.
fn bare_end(stream: TcpStream, takes: usize, gives: usize, starts: bool, count: u64) {
    stream.set_nodelay(true).unwrap();
    stream.set_nonblocking(true).unwrap();
    let poll = epoll::create(epoll::CreateFlags::CLOEXEC).unwrap();
    let flags = epoll::EventFlags::IN | epoll::EventFlags::ET;
    epoll::add(&poll, &stream, epoll::EventData::new_u64(1), flags).unwrap();
    let (mut input, output) = (vec![0; takes], vec![7; gives]);
    let mut stream = stream;
    if starts {
        stream.write_all(&output).unwrap();
    }
    let mut events = Vec::with_capacity(8);
    let mut read = 0;
    for turn in 0..count {
        while read < takes {
            match stream.read(&mut input[read..]) {
                Ok(n) => read += n,
                Err(_) => {
                    events.clear();
                    let spare = rustix::buffer::spare_capacity(&mut events);
                    epoll::wait(&poll, spare, None).unwrap();
                }
            }
        }
        read = 0;
        // Like a reader that knows the length: it waits after a complete message instead of reading
        // again.
        if !(starts && turn + 1 == count) {
            stream.write_all(&output).unwrap();
        }
        if turn + 1 < count {
            events.clear();
            let spare = rustix::buffer::spare_capacity(&mut events);
            epoll::wait(&poll, spare, None).unwrap();
        }
    }
}

/// CPU time in nanoseconds per exchange over a plain socket.
fn bare(cores: (usize, usize), count: u64) -> f64 {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let (tell, told) = mpsc::channel();
    let (go, gone) = mpsc::channel::<()>();
    let other = std::thread::spawn(move || {
        bind_to(cores.1);
        let (stream, _) = listener.accept().unwrap();
        bare_end(stream, REQUEST, ANSWER, false, count);
        // The CPU time of an ended thread is no longer counted, so this one stays until it is read.
        tell.send(()).unwrap();
        let _ = gone.recv();
    });
    let stream = TcpStream::connect(address).unwrap();
    let before = cpu_ns().0;
    bare_end(stream, ANSWER, REQUEST, true, count);
    told.recv().unwrap();
    let used = cpu_ns().0 - before;
    drop(go);
    other.join().unwrap();
    used as f64 / count as f64
}

/// Duration in milliseconds of the slowest of 2,000 requests while `slow` others are open, with and
/// without the time in which a thread waited for a CPU core.
async fn slowest(node: &Node, slow: usize) -> (f64, f64) {
    let (tell, told) = mpsc::channel();
    for _ in 0..slow {
        let tell = tell.clone();
        let deadline = Instant::now() + Duration::from_secs(10);
        node.request(outgoing(SLOW), deadline, move |answer| {
            answer.unwrap();
            tell.send(()).unwrap();
        });
    }
    let (mut slowest, mut slowest_own) = (Duration::ZERO, Duration::ZERO);
    for _ in 0..2000 {
        let (_, waited) = cpu_ns();
        let began = Instant::now();
        node.call(outgoing(ECHO), Duration::from_secs(5))
            .await
            .unwrap();
        let took = began.elapsed();
        let waited = Duration::from_nanos(cpu_ns().1 - waited);
        slowest = slowest.max(took);
        slowest_own = slowest_own.max(took.saturating_sub(waited));
        tokio::time::sleep(Duration::from_micros(100)).await;
    }
    drop(tell);
    for _ in 0..slow {
        while told.try_recv().is_err() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }
    let ms = |time: Duration| time.as_secs_f64() * 1000.0;
    (ms(slowest), ms(slowest_own))
}

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

fn main() -> ExitCode {
    let count: u64 = std::env::args()
        .nth(1)
        .map_or(40_000, |text| text.parse().unwrap());
    let mut is_missed = false;
    for cores in [(0, 1), (0, 0)] {
        bind_to(cores.0);
        for encryption in [Encryption::Never, Encryption::Always] {
            is_missed |= !measure(cores, encryption, count);
        }
    }
    ExitCode::from(u8::from(is_missed))
}

/// Measures links over the given cores. Returns whether all values are within their limits.
fn measure(cores: (usize, usize), encryption: Encryption, count: u64) -> bool {
    let is_plain = encryption == Encryption::Never;
    let link = format!(
        "{}, {}",
        if cores.0 == cores.1 {
            "one core"
        } else {
            "two cores"
        },
        if is_plain { "plain" } else { "TLS" },
    );
    let runtime = Builder::new_current_thread().enable_all().build().unwrap();
    let (address, server) = serve(cores.1, encryption);
    let (_rpc, node) = runtime.block_on(connect(address, encryption));
    let (mut ways, mut lones, mut bares) = (Vec::new(), Vec::new(), Vec::new());
    for _ in 0..ROUNDS {
        ways.push(runtime.block_on(one_way(&node, &server, count * 20)));
        bares.push(bare(cores, count));
        lones.push(runtime.block_on(lone(&node, count)));
    }
    let ratios = lones.iter().zip(&bares).map(|(lone, bare)| lone / bare);
    let (way, ratio) = (median(ways), median(ratios.collect()));
    println!(
        "{link}: one-way {way:.0} ns; lone {:.0} ns, bare {:.0} ns, ratio {ratio:.2}",
        median(lones),
        median(bares),
    );
    let alone = runtime.block_on(slowest(&node, 0));
    let beside = runtime.block_on(slowest(&node, 100));
    println!(
        "{link}: slowest of 2000 {:.2} ms, beside 100 slow {:.2} ms; without waits for a core {:.2} \
         and {:.2} ms",
        alone.0, beside.0, alone.1, beside.1
    );
    let held = [
        holds(&link, "ns for a one-way message", way, ONE_WAY_MAX),
        !is_plain
            || holds(
                &link,
                "times the CPU time of a plain socket for a single request",
                ratio,
                RATIO_MAX,
            ),
        holds(&link, "ms beside 100 slow requests", beside.1, SLOWEST_MAX),
    ];
    held == [true; 3]
}

/// Whether a value is within its limit. Prints an error if not.
fn holds(link: &str, what: &str, value: f64, max: f64) -> bool {
    let is_held = value <= max;
    if !is_held {
        eprintln!("{link}: {value:.2} {what}, but the limit is {max}");
    }
    is_held
}
