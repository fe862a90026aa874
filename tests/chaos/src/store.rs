//! The program `store`.

use std::io::Write as _;
use std::num::NonZeroU16;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use bifrust_kv::balance::Rules;
use bifrust_kv::{
    Balancer, Clock, Config, Core, Driver, Intent, OpenError, Peers, Role, RpcLinks, RuleBook,
    Scope, keyspaces, recover,
};
use bifrust_model::{Incarnation, NodeId, NodeRef};
use bifrust_storage::{Store, WriteBatch};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;

use crate::counters::{self, digest};
use crate::{Ask, Left, State, Told};

mod membership;
mod service;

use membership::Membership;
use service::{Around, Service};

/// Maximum time for a write or read before its outcome is reported, known or not.
const PATIENCE: Duration = Duration::from_secs(10);

/// Maximum number of queued lines; the sender waits while the queue is full.
const LINES_MAX: usize = 1_024;

/// Command-line options of a store.
#[derive(clap::Parser, Clone, Debug)]
pub struct Options {
    /// Number of the node: 1, 2, ...
    #[arg(long)]
    pub node: u128,
    /// The nodes with the first replicas.
    #[arg(long, value_delimiter = ',')]
    pub founders: Vec<u128>,
    /// Its data folder.
    #[arg(long)]
    pub data: PathBuf,
    /// Addresses of other nodes.
    #[arg(long, value_delimiter = ',')]
    pub seeds: Vec<String>,
    /// Number of ranges; each client writes to one of them.
    #[arg(long, default_value_t = 1)]
    pub ranges: usize,
    /// Number of entries that a replica keeps for others that lag.
    #[arg(long, default_value_t = 4_096)]
    pub log_kept: usize,
    /// Let leaders manage their ranges, and replace a node that is down for this many seconds.
    #[arg(long)]
    pub replace_after: Option<u64>,
    /// Size in bytes above which leaders split a range.
    #[arg(long, default_value_t = Rules::default().split_bytes)]
    pub split_bytes: u64,
}

/// Runs until the end of stdin.
pub async fn run(options: Options) -> anyhow::Result<()> {
    let id = NodeId(options.node);
    let all = [keyspaces(), &counters::keyspaces()].concat();
    let store = Store::open(bifrust_storage::Config::new(&options.data), &all)?;
    let incarnation = store.manifest().incarnation;
    let node = NodeRef {
        id,
        incarnation: Incarnation(incarnation),
    };
    let membership = Membership::join(node, options.seeds).await?;
    let mut config = Config::default();
    config.replication.log_entries_kept = options.log_kept;
    config.replication.log_bytes_held = 0;
    let around = Around {
        node: id,
        store: store.clone(),
        rpc: membership.rpc.clone(),
        peers: Arc::new(membership.cluster.landscape().clone()),
        config: config.clone(),
    };
    let services = around.host(options.ranges)?;
    if incarnation == 1 && options.founders.contains(&options.node) {
        found(&store, &services, &options.founders).await?;
    }
    let links = RpcLinks::new(around.rpc, around.peers.clone());
    let core = Core::new(id, config, incarnation);
    let open = |core: &mut Core, driver: &Driver| {
        let mut services = services.iter();
        services.try_for_each(|service| service.open(core, driver))
    };
    let driver = Driver::start::<OpenError>(store.clone(), links.clone(), core, open)?;
    links.deliver_to(&driver);

    let mut tasks = JoinSet::new();
    let mut book = None;
    if let Some(seconds) = options.replace_after {
        let rules = Rules {
            replace_after: Duration::from_secs(seconds),
            split_bytes: options.split_bytes,
            ..Rules::default()
        };
        let cluster = membership.cluster.clone();
        let opened = RuleBook::open(id, cluster.clone(), store.clone(), Clock::new(), rules)?;
        let kept = book.insert(Arc::new(opened)).clone();
        tasks.spawn(Balancer::new(id, cluster, driver.clone()).run(kept));
    }
    let work = Work {
        store,
        driver,
        peers: around.peers,
        services,
        book,
    };
    say(&Told::Ready(membership.address));
    work.take(lines()?, &mut tasks).await;

    tasks.shutdown().await;
    work.driver.stop();
    work.services.iter().for_each(|service| service.stop());
    work.store.shutdown();
    membership.leave().await;
    Ok(())
}

/// Writes the first rows of the ranges.
async fn found(
    store: &Store,
    services: &[Arc<dyn Service>],
    founders: &[u128],
) -> anyhow::Result<()> {
    let founders: Vec<_> = founders.iter().copied().map(NodeId).collect();
    let mut rows = WriteBatch::new();
    for service in services {
        rows.append(&mut service.first_rows(&founders));
    }
    let (done, is_done) = oneshot::channel();
    store.write(rows, Box::new(move || done.send(()).unwrap_or_default()))?;
    is_done.await.context("the first rows were not written")
}

/// The lines of stdin, read by a thread that ends with the input.
fn lines() -> anyhow::Result<mpsc::Receiver<String>> {
    let (tell, lines) = mpsc::channel(LINES_MAX);
    let read = move || {
        for line in std::io::stdin().lines().map_while(Result::ok) {
            if tell.blocking_send(line).is_err() {
                return;
            }
        }
    };
    std::thread::Builder::new()
        .name("lines".to_owned())
        .spawn(read)?;
    Ok(lines)
}

fn say(told: &Told) {
    // Fails if the test has ended; then stdin ends as well.
    let _ = writeln!(std::io::stdout(), "{told}");
}

#[derive(Clone)]
struct Work {
    store: Store,
    driver: Driver,
    peers: Arc<dyn Peers>,
    services: Vec<Arc<dyn Service>>,
    /// The rules of leaders, if they manage their ranges.
    book: Option<Arc<RuleBook>>,
}

impl Work {
    async fn take(&self, mut lines: mpsc::Receiver<String>, tasks: &mut JoinSet<()>) {
        while let Some(line) = lines.recv().await {
            match line.parse::<Ask>() {
                Ok(ask) => drop(tasks.spawn(self.clone().answer(ask))),
                Err(error) => eprintln!("{error}"),
            }
            while tasks.try_join_next().is_some() {}
        }
    }

    async fn answer(self, ask: Ask) {
        let deadline = Instant::now() + PATIENCE;
        let told = match ask {
            Ask::Split(client) => return self.split(client),
            Ask::State => return self.tell_state(),
            Ask::Want(voters) => return self.want(voters).await,
            Ask::Rows => return self.tell_rows().await,
            Ask::Look(lost) => return self.recover(&lost, Intent::Look).await,
            Ask::Recover(lost) => return self.recover(&lost, Intent::Recover).await,
            Ask::Own(client) => {
                let service = client as usize % self.services.len();
                let found = counters::count(self.store.read(), service, client);
                Told::Own(client, found.unwrap_or_default())
            }
            Ask::Read(client) => {
                let answer = self.service_of(client).read(client, deadline);
                Told::Value(client, answer.await)
            }
            Ask::Write(add) => {
                let written = self.service_of(add.client).write(add, deadline);
                match written.await {
                    Ok(found) => Told::Written(add, found),
                    Err(why) if !why.is_known_not_applied() => Told::Unknown(add),
                    Err(_) => Told::Refused(add),
                }
            }
        };
        say(&told);
    }

    fn service_of(&self, client: u64) -> &dyn Service {
        &*self.services[client as usize % self.services.len()]
    }

    fn split(&self, client: u64) {
        let key = client.to_be_bytes();
        self.driver.call(move |core| {
            for range in core.survey() {
                if range.status.is_leading && range.bounds.contains(&key) {
                    let begun = core.split(range.id, range.status.boundary, &key);
                    eprintln!(
                        "split of range {} before client {client}: {begun:?}",
                        range.id.0
                    );
                }
            }
        });
    }

    /// Runs an operator's command that gives these nodes up.
    async fn recover(&self, lost: &[u128], intent: Intent) {
        let lost: Vec<_> = lost.iter().copied().map(NodeId).collect();
        let found = recover(&self.driver, &*self.peers, Scope::Leaderless, &lost, intent).await;
        for prospect in found.into_iter().flatten() {
            eprintln!("{intent:?}: {prospect}");
            let last = prospect.survivors.iter().map(|one| one.last);
            say(&Told::Left(Left {
                range: prospect.range.0,
                survivors: prospect.survivors.len() as u64,
                last: last.max().unwrap_or_default(),
                is_possible: prospect.outcome.is_ok(),
            }));
        }
    }

    /// Reads all rows in a separate thread: this takes longer the more often rows were replaced.
    async fn tell_rows(&self) {
        let (tell, told) = oneshot::channel();
        let store = self.store.clone();
        self.driver.call(move |core| {
            let ranges = core.survey();
            let applied = ranges.iter().map(|range| range.status.applied).sum();
            let _ = tell.send((applied, store.snapshot())); // fails only if the store ends
        });
        if let Ok((applied, rows)) = told.await {
            let read = move || digest(&*rows).unwrap_or_default();
            let digest = tokio::task::spawn_blocking(read).await;
            say(&Told::Rows(applied, digest.unwrap_or_default()));
        }
    }

    /// Changes the rules, as an operator would.
    async fn want(&self, voters: NonZeroU16) {
        if let Some(book) = &self.book {
            let rules = Rules {
                voters,
                ..book.rules()
            };
            if let Err(error) = book.decide(rules).await {
                eprintln!("{voters} voters are not decided: {error}");
            }
        }
    }

    fn tell_state(&self) {
        let wanted = self.book.as_ref().map(|book| book.rules().voters);
        self.driver.call(move |core| {
            let mut state = State {
                wanted: wanted.map_or(0, |voters| voters.get().into()),
                leaderless: core.leaderless(None).len() as u64,
                ..State::default()
            };
            for range in core.survey() {
                let status = range.status;
                state.ranges += 1;
                state.terms += status.term;
                state.applied += status.applied;
                state.installed += status.installed;
                if status.is_leading {
                    let voters = range.replicas.iter().filter(|one| one.role == Role::Voter);
                    state.leads += 1;
                    state.replicas += range.replicas.len() as u64;
                    state.voters += voters.count() as u64;
                }
            }
            say(&Told::State(state));
        });
    }
}
