//! One of the nodes. It reads orders from its standard input, one per line, and answers each with
//! one line until the input ends.

use std::collections::BTreeMap;
use std::io::{Write as _, stdin, stdout};
use std::net::SocketAddr;
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use bifrust_cluster::{ClusterId, ClusterKey};
use bifrust_kv::testing::inserts::Inserts;
use bifrust_kv::{
    ChangeError, Config, Coprocessor as _, Core, Driver, OpenError, Peers, RangeId, RangeInfo,
    Role, Router, RpcLinks, Server, keyspaces,
};
use bifrust_model::{Incarnation, NodeId, NodeRef};
use bifrust_plugin_api::NoMeters;
use bifrust_rpc::hello::{Identity, Versions};
use bifrust_rpc::{Limits, Logged, Rpc, Setup};
use bifrust_storage::Store;
use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;

use crate::Error;
use crate::load::{self, Steady};

/// Number of the service on the node's links.
const SERVICE: u16 = 100;

/// Time between two checks whether replicas have moved.
const LOOK: Duration = Duration::from_millis(50);

/// The addresses of all nodes, which stay the same during a measurement.
#[derive(Default)]
struct Table(OnceLock<BTreeMap<NodeId, SocketAddr>>);

impl Peers for Table {
    fn find(&self, node: NodeId) -> Option<(NodeRef, SocketAddr)> {
        let address = self.0.get()?.get(&node)?;
        Some((first_start(node), *address))
    }

    fn all(&self) -> Vec<NodeId> {
        let nodes = self.0.get().into_iter();
        nodes.flat_map(|nodes| nodes.keys().copied()).collect()
    }
}

fn first_start(id: NodeId) -> NodeRef {
    NodeRef {
        id,
        incarnation: Incarnation(1),
    }
}

/// `store NODE VOTERS FOLDER [MIB]`; the last one is the size of the engine's buffers.
pub(crate) fn run(arguments: &[String]) -> Result<(), Error> {
    let [node, voters, folder, buffers @ ..] = arguments else {
        return Err("a store needs a number, a number of voters and a folder".into());
    };
    let mut storage = bifrust_storage::Config::new(Path::new(folder));
    if let [mib] = buffers {
        storage.engine.memtables_bytes_max = mib.parse::<u64>()? << 20;
        storage.engine.cache_bytes = mib.parse::<u64>()? << 20;
    }
    let runtime = Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(serve(NodeId(node.parse()?), voters.parse()?, storage))
}

async fn serve(node: NodeId, voters: u128, storage: bifrust_storage::Config) -> Result<(), Error> {
    let rpc = links(node)?;
    let address = rpc.listen("127.0.0.1:0".parse()?).await?;
    let peers = Arc::new(Table::default());
    let all = [keyspaces(), Inserts::KEYSPACES].concat();
    let store = Store::open(storage, &all)?;
    let founders: Vec<_> = (1..=voters).map(NodeId).collect();
    if founders.contains(&node) {
        store.write_unsynced(Core::first_rows(RangeId(1), Inserts::NAME, &founders))?;
    }
    let config = Config {
        batch_commands_max: crate::ENTRY_COMMANDS,
        gather_commands: crate::ENTRY_COMMANDS,
        ..Config::default()
    };
    let server = Server::start(node, store.clone(), &config)?;
    rpc.register(SERVICE, 0, Arc::new(server.clone()));
    let links = RpcLinks::new(rpc.clone(), peers.clone());
    let mut core = Core::new(node, config, node.0 as u64);
    core.handle_conditions(bifrust_kv::Conditions::default());
    let open = |core: &mut Core, driver: &Driver| server.serve(core, driver, || Inserts, |_, _| {});
    let driver = Driver::start::<OpenError>(store.clone(), links.clone(), core, open)?;
    links.deliver_to(&driver);

    println!("{address}");
    let mut node = Node {
        router: Router::new(SERVICE, rpc.clone(), peers.clone(), 128 << 20),
        peers,
        server,
        driver,
        steady: Vec::new(),
    };
    while let Some(order) = next_line().await? {
        let answer = node.obey(&order).await?;
        writeln!(stdout(), "{answer}")?;
    }
    node.steady.clear();
    node.driver.stop();
    node.server.stop();
    store.shutdown();
    Ok(())
}

fn links(node: NodeId) -> Result<Rpc, Error> {
    let identity = Identity {
        node: first_start(node),
        cluster: ClusterId::new(1),
        versions: Versions::OWN,
        limits: Limits::default(),
        key: ClusterKey::new("a key for a measurement")?,
    };
    Ok(Rpc::new(Setup {
        config: bifrust_rpc::Config::default(),
        identity,
        meters: Arc::new(NoMeters),
        observer: Arc::new(Logged),
        runtime: Handle::current(),
    })?)
}

/// Reads orders on a thread of its own, so that the links keep running.
async fn next_line() -> Result<Option<String>, Error> {
    let (tell, told) = oneshot::channel();
    std::thread::spawn(move || tell.send(stdin().lines().next().transpose()));
    Ok(told.await??)
}

struct Node {
    peers: Arc<Table>,
    server: Server<Inserts>,
    router: Router<Inserts>,
    driver: Driver,
    steady: Vec<Steady>,
}

impl Node {
    async fn obey(&mut self, order: &str) -> Result<String, Error> {
        let (order, arguments) = order.split_once(' ').unwrap_or((order, ""));
        let arguments: Vec<_> = arguments.split_whitespace().collect();
        let numbers = arguments.iter().flat_map(|text| text.parse::<u64>());
        match (order, &numbers.collect::<Vec<_>>()[..]) {
            ("peers", _) => {
                let addresses = arguments.iter().map(|address| address.parse());
                let addresses = addresses.collect::<Result<Vec<_>, _>>()?;
                let _ = self.peers.0.set((1..).map(NodeId).zip(addresses).collect()); // Set only once.
                Ok(String::new())
            }
            ("leads", _) => {
                let ranges = self.survey().await?;
                let led = ranges.iter().filter(|one| one.status.is_leading);
                Ok(format!("{} {}", led.count(), ranges.len()))
            }
            ("here", _) => Ok(self.survey().await?.len().to_string()),
            ("asleep", _) => {
                let ranges = self.survey().await?;
                let asleep = ranges.iter().filter(|one| one.status.is_asleep);
                Ok(asleep.count().to_string())
            }
            ("flood", [commands, size, outstanding]) => {
                self.flood(*commands as usize, *size as usize, *outstanding as usize)
                    .await
            }
            ("fill", [first, sessions, rows, size]) => {
                let sessions = *first..first + sessions;
                load::fill(&self.router, sessions, *rows, *size as usize).await?;
                Ok(String::new())
            }
            ("steady", [first, sessions, per_second]) => {
                let (name, router) = (arguments[0], self.router.clone());
                self.steady.retain(|one| one.name() != name);
                let sessions = *first..first + sessions;
                self.steady
                    .push(Steady::start(name, router, sessions, *per_second));
                Ok(String::new())
            }
            ("mark", _) => {
                let mut steady = self.steady.iter();
                let marked = steady.find(|one| arguments == [one.name()]);
                Ok(marked.ok_or("there is no such load")?.mark())
            }
            ("split", [session]) => self.split(*session).await,
            ("move", [from, to]) => self.relocate(*from, *to).await,
            _ => Err(format!("unknown order {order}").into()),
        }
    }

    async fn flood(
        &self,
        commands: usize,
        size: usize,
        outstanding: usize,
    ) -> Result<String, Error> {
        let handle = self.server.handle(b"").ok_or("the range is not here")?;
        let before = self.survey().await?;
        let flood = move || load::flood(&handle, commands, size, outstanding);
        let took = match tokio::task::spawn_blocking(flood).await? {
            Ok(took) => took,
            // Another node has become the leader.
            Err(error) => return Ok(error.to_string().replace(' ', "-")),
        };
        let applied = |ranges: &[RangeInfo]| ranges.first().map_or(0, |one| one.status.applied);
        let entries = applied(&self.survey().await?) - applied(&before);
        Ok(format!("{} {entries}", took.as_secs_f64()))
    }

    async fn split(&self, session: u64) -> Result<String, Error> {
        let range = self.range_of(session).await?;
        let split = move |core: &mut Core| {
            core.split(range.id, range.status.boundary, &session.to_be_bytes())
        };
        self.call(split).await??;
        Ok(String::new())
    }

    /// Replaces one node by another among the replicas of the first range. Returns the time until
    /// that is complete.
    async fn relocate(&self, from: u64, to: u64) -> Result<String, Error> {
        let (from, to) = (NodeId(from.into()), NodeId(to.into()));
        let begun = Instant::now();
        loop {
            let range = self.range_of(0).await?;
            let has = |node| range.replicas.iter().find(|one| one.node == node);
            let others = range.replicas.iter().filter(|one| one.node != to);
            let others = others.map(|one| (one.node, Role::Voter));
            let target: Vec<_> = match (has(from), has(to)) {
                (None, Some(_)) if !range.status.is_joint => {
                    return Ok(begun.elapsed().as_secs_f64().to_string());
                }
                (_, None) => others.chain([(to, Role::Learner)]).collect(),
                _ => others
                    .filter(|one| one.0 != from)
                    .chain([(to, Role::Voter)])
                    .collect(),
            };
            let change =
                move |core: &mut Core| core.change(range.id, range.status.configuration, &target);
            match self.call(change).await? {
                Ok(()) | Err(ChangeError::Behind | ChangeError::UnderWay | ChangeError::Stale) => {}
                Err(error) => return Err(error.into()),
            }
            tokio::time::sleep(LOOK).await;
        }
    }

    async fn range_of(&self, session: u64) -> Result<RangeInfo, Error> {
        let mut ranges = self.survey().await?.into_iter();
        let range = ranges.find(|one| one.bounds.contains(&session.to_be_bytes()));
        range.ok_or_else(|| "no range has the session".into())
    }

    async fn survey(&self) -> Result<Vec<RangeInfo>, Error> {
        self.call(|core| core.survey()).await
    }

    async fn call<T: Send + 'static>(
        &self,
        call: impl FnOnce(&mut Core) -> T + Send + 'static,
    ) -> Result<T, Error> {
        let (tell, told) = oneshot::channel();
        self.driver.call(move |core| {
            let _ = tell.send(call(core)); // Fails only when the driver has ended.
        });
        Ok(told.await?)
    }
}
