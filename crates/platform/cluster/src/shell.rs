//! Runs the core in one task, with a real socket, clock and disk.

use std::{io, net::SocketAddr, sync::Arc, time::Duration};

use bifrust_model::{NodeId, NodeRef};
use bifrust_threads::{JobStatus, supervised};
use bytes::Bytes;
use tokio::{
    net::UdpSocket,
    sync::{mpsc, oneshot},
    task::JoinHandle,
    time::Instant,
};

use crate::{
    ClusterId, Core, CoreConfig, Counters, Departure, Effect, Event, EvictError, Host, Landscape,
    LandscapeWriter, LinkSender, RowError, RowKey, Status,
};

/// Maximum number of queued calls and link messages. When the queue is full, calls wait and
/// messages are dropped.
const MAILBOX_MAX: usize = 1_024;

/// Maximum number of packets handled before other work gets a turn.
const PACKETS_PER_TURN: usize = 64;

/// Time between two resolutions of the seeds' names.
const RESOLVE_EVERY: Duration = Duration::from_secs(10);

/// Callbacks from the membership to the rest of the node.
pub trait Surroundings: Send + Sync + 'static {
    /// Stores the cluster's id durably in the data folder; runs on a thread that may block.
    /// `founders` lists the first nodes if this node has just formed the cluster.
    fn persist(&self, cluster: ClusterId, founders: &[NodeId]) -> io::Result<()>;

    /// Reports an event; must not block.
    fn told(&self, event: &Event);

    /// This incarnation has left the cluster or was evicted. Must not block.
    fn stopped(&self, how: Departure);

    /// While true, this node sends nothing and drops what it gets, as if its network were down. Must not block.
    fn is_muted(&self) -> bool {
        false
    }

    /// A packet was dropped because this node is muted. Must not block.
    fn heard(&self, _from: SocketAddr) {}
}

/// The call failed because this node's membership has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("this node has left the cluster")]
pub struct Gone;

enum Mail {
    Link(NodeRef, Bytes),
    LinkReset(NodeRef),
    PutRow(RowKey, Bytes, oneshot::Sender<Result<(), RowError>>),
    RemoveRow(RowKey, oneshot::Sender<()>),
    Leave(oneshot::Sender<()>),
    Evict(NodeId, oneshot::Sender<Result<(), EvictError>>),
    Status(oneshot::Sender<(Status, Counters)>),
    Version(u16),
    OlderHost(oneshot::Sender<Option<Host>>),
    Seeds(Vec<SocketAddr>),
    Address(SocketAddr),
    Persisted(ClusterId, io::Result<()>),
}

/// Handle to a node's cluster membership; cheap to clone.
#[derive(Clone)]
pub struct Cluster {
    mailbox: mpsc::Sender<Mail>,
    landscape: Landscape,
}

impl Cluster {
    /// Starts the membership on a bound socket. `seeds` are host names or addresses with ports;
    /// their names are resolved regularly. The task ends when this node has left or was evicted,
    /// when the last handle is dropped, or with an error if the cluster's id could not be stored.
    pub fn start(
        config: CoreConfig,
        socket: UdpSocket,
        seeds: Vec<String>,
        links: Arc<dyn LinkSender>,
        surroundings: Arc<dyn Surroundings>,
    ) -> (Self, JoinHandle<io::Result<()>>) {
        let (mailbox, mails) = mpsc::channel(MAILBOX_MAX);
        let (writer, landscape) = Landscape::new();
        let seed = seed_of(&config.secret);
        let shell = Shell {
            core: Core::new(config, Duration::ZERO, seed),
            socket,
            links,
            surroundings,
            writer,
            mailbox: mailbox.downgrade(),
            begun: Instant::now(),
            unsent: 0,
        };
        if !seeds.is_empty() {
            tokio::spawn(supervised("seeds", resolve(seeds, mailbox.downgrade())));
        }
        let task = tokio::spawn(supervised("membership", shell.run(mails)));
        (Self { mailbox, landscape }, task)
    }

    /// The visible hosts with their rows.
    pub fn landscape(&self) -> &Landscape {
        &self.landscape
    }

    /// Passes on a message from an authenticated peer. It is dropped if the queue is full, because
    /// all state is sent again later.
    pub fn link_message(&self, from: NodeRef, message: Bytes) {
        let _ = self.mailbox.try_send(Mail::Link(from, message)); // dropped if the queue is full
    }

    /// Reports that the link to a peer broke instead of being closed in order.
    pub fn link_reset(&self, peer: NodeRef) {
        let _ = self.mailbox.try_send(Mail::LinkReset(peer)); // if dropped, probes detect the failure
    }

    /// Writes a row of this host. The outer error means that this node's membership has ended.
    pub async fn put_row(&self, key: RowKey, value: Bytes) -> Result<Result<(), RowError>, Gone> {
        self.call(|done| Mail::PutRow(key, value, done)).await
    }

    /// Removes a row of this host.
    pub async fn remove_row(&self, key: RowKey) -> Result<(), Gone> {
        self.call(|done| Mail::RemoveRow(key, done)).await
    }

    /// Sets the cluster version, which must be on disk. Older programs are refused from then on.
    pub async fn set_version(&self, version: u16) -> Result<(), Gone> {
        let sent = self.mailbox.send(Mail::Version(version)).await;
        sent.map_err(|_| Gone)
    }

    /// Changes the address at which other nodes reach this one, over UDP and TCP.
    pub async fn set_address(&self, address: SocketAddr) -> Result<(), Gone> {
        let sent = self.mailbox.send(Mail::Address(address)).await;
        sent.map_err(|_| Gone)
    }

    /// A node that runs an older program than this one; see [`Core::older_host`].
    pub async fn older_host(&self) -> Result<Option<Host>, Gone> {
        self.call(Mail::OlderHost).await
    }

    /// Leaves the cluster; this ends the task.
    pub async fn leave(&self) -> Result<(), Gone> {
        self.call(Mail::Leave).await
    }

    /// Evicts another node from the cluster, in its known incarnation.
    pub async fn evict(&self, node: NodeId) -> Result<Result<(), EvictError>, Gone> {
        self.call(|done| Mail::Evict(node, done)).await
    }

    /// The state of this node and its cluster, with the packet counters.
    pub async fn status(&self) -> Result<(Status, Counters), Gone> {
        self.call(Mail::Status).await
    }

    async fn call<T>(&self, mail: impl FnOnce(oneshot::Sender<T>) -> Mail) -> Result<T, Gone> {
        let (done, answer) = oneshot::channel();
        self.mailbox.send(mail(done)).await.map_err(|_| Gone)?;
        answer.await.map_err(|_| Gone)
    }
}

struct Shell {
    core: Core,
    socket: UdpSocket,
    links: Arc<dyn LinkSender>,
    surroundings: Arc<dyn Surroundings>,
    writer: LandscapeWriter,
    mailbox: mpsc::WeakSender<Mail>,
    begun: Instant,
    unsent: u64,
}

impl Shell {
    async fn run(mut self, mut mails: mpsc::Receiver<Mail>) -> io::Result<()> {
        let mut effects = Vec::new();
        while let Some(due) = self.core.next_timeout() {
            tokio::select! {
                readable = self.socket.readable() => {
                    readable?;
                    self.take_packets(&mut effects).await;
                }
                mail = mails.recv() => match mail {
                    None => return Ok(()),
                    Some(mail) => self.take_mail(mail, &mut effects)?,
                },
                () = tokio::time::sleep_until(self.begun + due) => {
                    let now = self.now();
                    self.core.handle_timeout(now, &mut effects);
                }
            }
            self.perform(&mut effects);
        }
        Ok(())
    }

    fn now(&self) -> Duration {
        self.begun.elapsed()
    }

    async fn take_packets(&mut self, effects: &mut Vec<Effect>) {
        // One byte more than the longest valid packet, so that longer ones are detected.
        let mut packet = [0; crate::packet::PACKET_BYTES_MAX + 1];
        for _ in 0..PACKETS_PER_TURN {
            match self.socket.try_recv_from(&mut packet) {
                Ok((_, from)) if self.surroundings.is_muted() => self.surroundings.heard(from),
                Ok((len, from)) => {
                    let now = self.now();
                    self.core.handle_packet(now, from, &packet[..len], effects);
                }
                // Some systems report here that an earlier packet could not be delivered.
                Err(error) if error.kind() != io::ErrorKind::WouldBlock => {}
                Err(_) => return,
            }
        }
        tokio::task::yield_now().await;
    }

    fn take_mail(&mut self, mail: Mail, effects: &mut Vec<Effect>) -> io::Result<()> {
        let now = self.now();
        let core = &mut self.core;
        // Results are dropped if the caller no longer waits.
        match mail {
            Mail::Link(..) if self.surroundings.is_muted() => {}
            Mail::Link(from, message) => core.handle_link(now, from, &message, effects),
            Mail::LinkReset(peer) => core.handle_link_reset(now, peer, effects),
            Mail::PutRow(key, value, done) => {
                let _ = done.send(core.put_row(now, key, value, effects));
            }
            Mail::RemoveRow(key, done) => {
                core.remove_row(now, key, effects);
                let _ = done.send(());
            }
            Mail::Leave(done) => {
                core.leave(now, effects);
                let _ = done.send(());
            }
            Mail::Evict(node, done) => {
                let _ = done.send(core.evict(now, node, effects));
            }
            Mail::Status(done) => {
                let mut counters = core.counters();
                counters.packets_unsent = self.unsent;
                let _ = done.send((core.status(), counters));
            }
            Mail::Version(version) => core.handle_version(now, version, effects),
            Mail::OlderHost(done) => {
                let _ = done.send(core.older_host(now));
            }
            Mail::Seeds(seeds) => core.handle_seeds(now, seeds),
            Mail::Address(address) => core.handle_addresses(now, address, address, effects),
            Mail::Persisted(cluster, result) => {
                result?;
                core.handle_persisted(now, cluster, effects);
            }
        }
        Ok(())
    }

    fn perform(&mut self, effects: &mut Vec<Effect>) {
        for effect in effects.drain(..) {
            match effect {
                Effect::SendUdp { .. } if self.surroundings.is_muted() => {}
                Effect::SendUdp { to, packet } => {
                    // A full socket buffer loses the packet, as a network may.
                    if self.socket.try_send_to(&packet, to).is_err() {
                        self.unsent += 1;
                    }
                }
                Effect::SendLink { to, message } => self.links.send(&to, message),
                Effect::Persist { cluster, founders } => self.persist(cluster, founders),
                Effect::Topology(snapshot) => self.writer.publish_topology(snapshot),
                Effect::Load(snapshot) => self.writer.publish_load(snapshot),
                Effect::Event(event) => self.surroundings.told(&event),
                Effect::Stopped(how) => self.surroundings.stopped(how),
            }
        }
    }

    fn persist(&self, cluster: ClusterId, founders: Vec<NodeId>) {
        let (surroundings, mailbox) = (Arc::clone(&self.surroundings), self.mailbox.clone());
        tokio::task::spawn_blocking(move || {
            let result = surroundings.persist(cluster, &founders);
            if let Some(mailbox) = mailbox.upgrade() {
                let _ = mailbox.blocking_send(Mail::Persisted(cluster, result)); // fails only if the task has ended
            }
        });
    }
}

/// Resolves the seeds' names regularly until the last handle of the cluster is dropped.
async fn resolve(seeds: Vec<String>, mailbox: mpsc::WeakSender<Mail>) {
    let status = JobStatus::new("looking up cluster.seeds");
    loop {
        let (mut addresses, mut failure) = (Vec::new(), None);
        for seed in &seeds {
            // A name that cannot be resolved now may be resolved later.
            match tokio::net::lookup_host(seed).await {
                Ok(found) => addresses.extend(found),
                Err(error) => failure = Some(format!("{seed}: {error}")),
            }
        }
        // One seed is enough, and a seed that is down may have no address.
        status.report(&failure.filter(|_| addresses.is_empty()).map_or(Ok(()), Err));
        addresses.sort_unstable();
        addresses.dedup();
        let Some(mailbox) = mailbox.upgrade() else {
            return;
        };
        if mailbox.send(Mail::Seeds(addresses)).await.is_err() {
            return;
        }
        drop(mailbox);
        tokio::time::sleep(RESOLVE_EVERY).await;
    }
}

/// Derives the seed from the secret. The effects of the seed can be observed, but do not reveal the
/// secret.
fn seed_of(secret: &[u8; 32]) -> u64 {
    let seed = blake3::derive_key("bifrust cluster seed v1", secret);
    let mut first = [0; 8];
    first.copy_from_slice(&seed[..8]);
    u64::from_be_bytes(first)
}

#[cfg(test)]
mod tests;
