//! The ranges of a node as its services see them: on this node alone, or shared with other nodes.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bifrust_fair_queue::Weights;
use bifrust_model::{NodeId, TenantNumber};
use bifrust_storage::Store;
use bytes::Bytes;

use crate::backup::Source;
use crate::fitness::{Admission, Observed};
#[cfg(feature = "testing")]
use crate::testing::host::Host;
use crate::{
    Ack, CallHandler, Clock, CommandChain, CommandSet, Config, Coprocessor, Counts, Driver,
    ExecuteError, FirstCommand, Intent, OpenError, OtherNodes, Placement, Progress, QueryError,
    RangeId, RangeSummary, RecoveryReport, RuleBook, Then, Wire, alone, replicated,
};

/// The ranges of a node, until [`Node::stop`] is called or the last clone is dropped. Cheap to clone.
#[derive(Clone)]
pub struct Node(Ranges);

#[derive(Clone)]
enum Ranges {
    Alone(alone::node::Node),
    Replicated(replicated::Node),
    /// A simulation runs the ranges and carries the requests of the services.
    #[cfg(feature = "testing")]
    Simulated(Host),
}

/// Proposes commands to the ranges of one service and queries them; cheap to clone.
pub struct Client<C: Coprocessor>(Path<C>);

enum Path<C: Coprocessor> {
    Alone(alone::client::Client<C>),
    Replicated(replicated::Client<C>),
}

/// How a command relates to other commands. The default is a command on its own.
#[derive(Clone, Copy, Debug, Default)]
pub struct Related<'a> {
    /// The commands that must not overtake this one if it fails. A node without a cluster gives up no command, so its
    /// chains never break.
    pub chain: Option<&'a CommandChain>,
    /// The commands that are accepted or refused together with this one.
    pub set: Option<&'a CommandSet>,
    /// How long the command may wait for others, as in [`Client::execute_within`].
    pub wait: Option<Duration>,
}

/// The answer to a query, and the first key behind the range that gave it; `None`: the range has all further keys.
pub type InRange<A> = (A, Option<Bytes>);

impl<C: Coprocessor> Clone for Client<C> {
    fn clone(&self) -> Self {
        Self(match &self.0 {
            Path::Alone(client) => Path::Alone(client.clone()),
            Path::Replicated(client) => Path::Replicated(client.clone()),
        })
    }
}

impl Node {
    /// Starts the threads that run ranges on this node alone. `store` must have been opened with
    /// [`crate::keyspaces`] and the keyspaces of all coprocessors.
    pub fn open(store: Store, config: Config, clock: Clock) -> Result<Self, OpenError> {
        let node = alone::node::Node::open(store, config, clock)?;
        Ok(Self(Ranges::Alone(node)))
    }

    /// The same for ranges that this node shares with others.
    pub fn open_replicated(
        store: Store,
        config: Config,
        clock: Clock,
        others: OtherNodes,
    ) -> Result<Self, OpenError> {
        let node = replicated::Node::open(store, config, clock, others)?;
        Ok(Self(Ranges::Replicated(node)))
    }

    #[cfg(feature = "testing")]
    pub(crate) fn simulated(host: Host) -> Self {
        Self(Ranges::Simulated(host))
    }

    /// Whether other nodes share the ranges.
    pub fn is_replicated(&self) -> bool {
        !matches!(self.0, Ranges::Alone(_))
    }

    /// Opens the ranges of a service and runs them. `make` creates a coprocessor that has seen no row.
    ///
    /// `effects` is called with the id of a range that this node leads and with effects of its commands, in their
    /// order. The calls come from threads of this crate and must not block. A node without a cluster has one range with
    /// the id 0. On such a node, `host` returns only after `effects` has received all that the service needs to
    /// restore its state.
    pub fn host<C>(
        &self,
        make: impl Fn() -> C + Send + Sync + 'static,
        effects: impl Fn(RangeId, Vec<C::Effect>) + Send + Sync + 'static,
    ) -> Result<Client<C>, OpenError>
    where
        C: Coprocessor<Reply: Wire, Query: Wire, Answer: Wire>,
    {
        Ok(Client(match &self.0 {
            Ranges::Alone(node) => {
                Path::Alone(node.host(make(), move |some| effects(RangeId(0), some))?)
            }
            Ranges::Replicated(node) => Path::Replicated(node.host(make, effects)?),
            #[cfg(feature = "testing")]
            Ranges::Simulated(host) => Path::Replicated(host.open(make, effects)),
        }))
    }

    /// Starts a backup of all ranges in their present state. `program` is the version of this program, `users`
    /// the contents of its users file. If other nodes share the ranges and do not answer, this fails after 30 s.
    pub fn back_up(&self, program: &str, users: Option<String>) -> Result<Source, OpenError> {
        match &self.0 {
            Ranges::Alone(node) => node.back_up(program, users),
            Ranges::Replicated(node) => node.back_up(program, users),
            #[cfg(feature = "testing")]
            Ranges::Simulated(_) => Err(OpenError::NotHere),
        }
    }

    /// Reports what is left of the leaderless ranges with a replica on this node if the `lost` nodes never come back.
    /// With [`Intent::Recover`], makes each of these replicas the only voter of its range if its report allows that.
    pub async fn recover(
        &self,
        lost: &[NodeId],
        intent: Intent,
        first_command: Option<FirstCommand>,
    ) -> Vec<RecoveryReport> {
        match &self.0 {
            Ranges::Replicated(node) => node.recover(lost, intent, first_command).await,
            Ranges::Alone(_) => Vec::new(),
            #[cfg(feature = "testing")]
            Ranges::Simulated(_) => Vec::new(),
        }
    }

    /// The weights by which tenants take turns on this node.
    pub fn weights(&self) -> Weights {
        match &self.0 {
            Ranges::Alone(node) => node.config().weights.clone(),
            Ranges::Replicated(node) => node.config().weights.clone(),
            #[cfg(feature = "testing")]
            Ranges::Simulated(host) => host.weights(),
        }
    }

    /// The clock for the timestamps in commands.
    pub fn clock(&self) -> &Clock {
        match &self.0 {
            Ranges::Alone(node) => node.clock(),
            Ranges::Replicated(node) => node.clock(),
            #[cfg(feature = "testing")]
            Ranges::Simulated(host) => host.clock(),
        }
    }

    /// The store with the rows.
    pub fn store(&self) -> &Store {
        match &self.0 {
            Ranges::Alone(node) => node.store(),
            Ranges::Replicated(node) => node.store(),
            #[cfg(feature = "testing")]
            Ranges::Simulated(host) => host.store(),
        }
    }

    /// Whether the node shall hand over the ranges that it leads, because it is to be stopped. Has no effect on ranges
    /// that no other node has.
    pub fn set_draining(&self, is_draining: bool) {
        if let Ranges::Replicated(node) = &self.0 {
            node.set_draining(is_draining);
        }
    }

    /// Lets other nodes give this one replicas and leads. Call it once all services are open and the placement is set.
    /// Has no effect on ranges that no other node has.
    pub fn accept_replicas(&self) {
        if let Ranges::Replicated(node) = &self.0 {
            node.accept_replicas();
        }
    }

    /// Sets the nodes whose place this one takes: while they are down, their replicas are replaced without waiting for
    /// their return. Has no effect on ranges that no other node has.
    pub fn set_replaces(&self, nodes: BTreeSet<NodeId>) {
        if let Ranges::Replicated(node) = &self.0 {
            node.set_replaces(nodes);
        }
    }

    /// Changes which ranges the node should store. `None`: those of [`OtherNodes::placement`]. Has no effect on
    /// ranges that no other node has.
    pub fn set_placement(&self, placement: Option<Placement>) {
        if let Ranges::Replicated(node) = &self.0 {
            node.set_placement(placement);
        }
    }

    /// Passes the ranges with a replica on this node to `done`, which must not block. A node that has stopped may drop
    /// it instead.
    pub fn ranges(&self, done: Then<Vec<RangeSummary>>) {
        match &self.0 {
            Ranges::Alone(node) => done(node.ranges()),
            Ranges::Replicated(node) => node.ranges(done),
            #[cfg(feature = "testing")]
            Ranges::Simulated(_) => done(Vec::new()),
        }
    }

    /// The thread that drives the replicas, if other nodes share the ranges. Checks and repairs are calls to it.
    pub fn driver(&self) -> Option<Driver> {
        match &self.0 {
            Ranges::Replicated(node) => Some(node.driver().clone()),
            Ranges::Alone(_) => None,
            #[cfg(feature = "testing")]
            Ranges::Simulated(_) => None,
        }
    }

    /// Tells whether this node's free disk space is a reason to refuse new data.
    pub fn admission(&self) -> Admission {
        Admission {
            store: self.store().clone(),
            observed: self.observed(),
        }
    }

    /// What is left of the fullest disk of the nodes that store ranges.
    pub fn fullest_disk(&self) -> std::sync::Arc<bifrust_storage::HeadroomGauge> {
        match &self.0 {
            Ranges::Replicated(node) => node.fullest_disk().clone(),
            Ranges::Alone(_) => self.store().headroom().clone(),
            #[cfg(feature = "testing")]
            Ranges::Simulated(_) => self.store().headroom().clone(),
        }
    }

    /// What this node concludes about itself and the others, if they share the ranges.
    pub fn observed(&self) -> Option<tokio::sync::watch::Receiver<Observed>> {
        match &self.0 {
            Ranges::Replicated(node) => Some(node.observed()),
            Ranges::Alone(_) => None,
            #[cfg(feature = "testing")]
            Ranges::Simulated(_) => None,
        }
    }

    /// Blocks until the clock has the cluster's time, which takes a few seconds at most. To be called once all services
    /// have leaders: if no other node has that time yet, the nodes that are there then decide about it.
    pub fn settle_time(&self) {
        if let Ranges::Replicated(node) = &self.0 {
            node.settle_time();
        }
    }

    /// The operators' rules, if other nodes share the ranges.
    pub fn rule_book(&self) -> Option<Arc<RuleBook>> {
        match &self.0 {
            Ranges::Replicated(node) => Some(node.rule_book()),
            Ranges::Alone(_) => None,
            #[cfg(feature = "testing")]
            Ranges::Simulated(_) => None,
        }
    }

    /// Whether the leaders of all ranges of the hosted services answer, on whichever nodes they are.
    pub async fn are_all_ranges_led(&self) -> bool {
        match &self.0 {
            Ranges::Replicated(node) => node.are_all_ranges_led().await,
            Ranges::Alone(_) => true,
            #[cfg(feature = "testing")]
            Ranges::Simulated(_) => true,
        }
    }

    /// Counts of commands since the node started.
    pub fn counts(&self) -> Counts {
        match &self.0 {
            Ranges::Alone(node) => node.counts(),
            Ranges::Replicated(node) => node.counts(),
            #[cfg(feature = "testing")]
            Ranges::Simulated(_) => Counts::default(),
        }
    }

    /// Refuses new commands and queries, finishes the waiting ones, syncs the store, and ends the threads.
    /// Returns after every callback has been called, so a callback must not call it.
    pub fn stop(&self) {
        match &self.0 {
            Ranges::Alone(node) => node.stop(),
            Ranges::Replicated(node) => node.stop(),
            #[cfg(feature = "testing")]
            Ranges::Simulated(host) => host.close(),
        }
    }
}

impl<C> Client<C>
where
    C: Coprocessor<Reply: Wire, Query: Wire, Answer: Wire>,
{
    /// Proposes a command to the range that holds `key`. Never blocks. Each tenant has its own lane; commands of
    /// one lane to one range are applied in the order of the calls.
    ///
    /// `done` is called on a thread of this crate, or before this returns.
    #[inline]
    pub fn execute(
        &self,
        lane: TenantNumber,
        key: &[u8],
        command: C::Command,
        ack: Ack,
        done: Then<Result<C::Reply, ExecuteError>>,
    ) {
        match &self.0 {
            Path::Alone(client) => client.execute(lane, key, command, ack, done),
            Path::Replicated(client) => {
                let encoded = client.encode(lane, key, &command);
                client.execute(encoded, command, done);
            }
        }
    }

    /// Like [`Client::execute`] with [`Ack::Durable`]. In a cluster, the command may `wait` this long for others, with which
    /// it then shares a commit round. Any command to its range that may not wait ends the wait.
    #[inline]
    pub fn execute_within(
        &self,
        wait: Option<Duration>,
        lane: TenantNumber,
        key: &[u8],
        command: C::Command,
        done: Then<Result<C::Reply, ExecuteError>>,
    ) {
        match &self.0 {
            Path::Alone(client) => client.execute(lane, key, command, Ack::Durable, done),
            Path::Replicated(client) => {
                let mut encoded = client.encode(lane, key, &command);
                encoded.beat = client.beat(wait);
                client.execute(encoded, command, done);
            }
        }
    }

    /// Like [`Client::execute`], for a command that may be applied late. A cluster gives up other commands after 10 s.
    /// This one waits up to a minute, as long as its range answers.
    #[inline]
    pub fn execute_patiently(
        &self,
        related: Related<'_>,
        lane: TenantNumber,
        key: &[u8],
        command: C::Command,
        ack: Ack,
        done: Then<Result<C::Reply, ExecuteError>>,
    ) {
        match &self.0 {
            Path::Alone(client) => client.execute_in(related.set, lane, key, command, ack, done),
            Path::Replicated(client) => {
                let mut encoded = client.encode(lane, key, &command).patient();
                (encoded.chain, encoded.set) = (related.chain.cloned(), related.set.cloned());
                encoded.beat = client.beat(related.wait);
                client.execute(encoded, command, done);
            }
        }
    }

    /// How this node's commands for the service have ended so far.
    pub fn progress(&self) -> Progress {
        match &self.0 {
            Path::Alone(client) => client.progress(),
            Path::Replicated(client) => client.progress(),
        }
    }

    /// Queries the range that holds `key`. Never blocks. The answer includes the effect of every command that was
    /// replied to before the call.
    ///
    /// `done` is called on a thread of this crate, or before this returns.
    #[inline]
    pub fn query(&self, key: &[u8], query: C::Query, done: Then<Result<C::Answer, QueryError>>) {
        match &self.0 {
            Path::Alone(client) => client.query(key, query, done),
            Path::Replicated(client) => {
                let answered =
                    move |answer: Result<(_, _), _>| done(answer.map(|(answer, _)| answer));
                client.query_range(key, query, Box::new(answered));
            }
        }
    }

    /// Like [`Client::query`], for keys that may go on in the next range.
    pub fn query_range(
        &self,
        key: &[u8],
        query: C::Query,
        done: Then<Result<InRange<C::Answer>, QueryError>>,
    ) {
        match &self.0 {
            Path::Alone(client) => {
                let answered =
                    move |answer: Result<_, _>| done(answer.map(|answer| (answer, None)));
                client.query(key, query, Box::new(answered));
            }
            Path::Replicated(client) => client.query_range(key, query, done),
        }
    }

    /// Calls `job` on a reader thread of this node, where it takes turns with queries as one of `lane`. If the queue of
    /// queries refuses it, `job` gets the error before this returns.
    pub fn run_on_reader(&self, lane: TenantNumber, job: Then<Result<(), QueryError>>) {
        match &self.0 {
            Path::Alone(client) => client.run_on_reader(lane, job),
            Path::Replicated(client) => client.run_on_reader(lane, job),
        }
    }

    /// Whether other nodes share the ranges.
    pub fn is_replicated(&self) -> bool {
        matches!(self.0, Path::Replicated(_))
    }

    /// Asks the service itself on the node that leads the range of `key`, which may be this one. Fails if this node
    /// shares no ranges: then the caller knows all that there is to know.
    pub fn call(
        &self,
        key: &[u8],
        question: Bytes,
        done: Then<Result<InRange<Bytes>, QueryError>>,
    ) {
        match &self.0 {
            Path::Alone(_) => done(Err(QueryError::Failed)),
            Path::Replicated(client) => client.call(Bytes::copy_from_slice(key), question, done),
        }
    }

    /// Sets what answers [`Client::call`] on this node, if it shares its ranges.
    pub fn answer_calls(&self, handler: CallHandler) {
        if let Path::Replicated(client) = &self.0 {
            client.answer_calls(handler);
        }
    }
}
