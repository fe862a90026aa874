//! Messages over links: comparing the cluster state with other nodes, and spreading rows.

use std::time::Duration;

use bifrust_model::{NodeId, NodeRef};
use bifrust_planted::{membership::Fault, planted};
use bytes::Bytes;

use crate::{
    Core, Effect, Host,
    message::{Digest, Hash, MEMBERS_MAX, MemberState, Message, Part, Reply},
    row_table::{Applied, Delta, Version},
    swim::Via,
};

/// Number of hosts that a node forwards a change to when it first learns of it.
pub(super) const FAN_OUT: usize = 4;

/// How long a change waits, so that several are sent together.
const RUMOUR: Duration = Duration::from_millis(100);

/// Number of exchanges for each comparison of load rows in a large cluster, where a comparison sends many rows.
const LOAD_EVERY: u64 = 5;

/// Up to this number of hosts, each exchange compares load rows: starts, drains and balancing wait for them.
const SMALL_CLUSTER: usize = 16;

/// Size in bytes from which a message takes no more deltas; it holds at least one.
const DELTAS_BYTES: usize = 512 * 1024;

impl Core {
    /// Handles a message from a host that was authenticated when the link was opened.
    pub fn handle_link(
        &mut self,
        now: Duration,
        from: NodeRef,
        message: &Bytes,
        effects: &mut Vec<Effect>,
    ) {
        if self.cluster.is_none() || self.stopped.is_some() {
            return;
        }
        let Some(message) = Message::decode(message) else {
            self.counters.messages_malformed += 1;
            return;
        };
        let departures = &self.departures;
        let ended = |node| departures.ended(node).is_some();
        if ended(from) {
            self.counters.ended += 1;
            return;
        }
        if let Message::Swim(packet) = message {
            if !self
                .swim
                .handle_packet(now, from, Via::Link, &packet, ended)
            {
                self.counters.messages_malformed += 1;
            }
            self.settle(now, effects);
            return;
        }
        let host = self.swim.active_host(from.id);
        let host = host.filter(|host| host.node == from);
        match message {
            Message::Swim(_) => {}
            Message::Digest(theirs) => {
                if let Some(host) = host {
                    self.handle_digest(host, theirs, effects);
                }
            }
            Message::State {
                reply,
                members,
                departures,
            } => {
                for departed in departures {
                    self.learn_departure(now, departed, effects);
                }
                let departures = &self.departures;
                self.swim
                    .merge(now, members, |node| departures.ended(node).is_some());
                if let (Some(host), Reply::Wanted) = (host, reply) {
                    let state = self.state(Reply::Not);
                    self.send_link(host, &state, effects);
                }
            }
            Message::Versions {
                part,
                is_complete,
                versions,
            } => {
                if let Some(host) = host {
                    self.handle_versions(host, part, is_complete, &versions, effects);
                }
            }
            Message::Deltas { part, deltas } => {
                self.handle_deltas(now, host, part, deltas, effects);
            }
        }
        self.settle(now, effects);
    }

    /// Compares the cluster state with one random host.
    pub(super) fn exchange(&mut self, effects: &mut Vec<Effect>) {
        self.exchanges += 1;
        if planted(Fault::NoAntiEntropy) {
            return;
        }
        for host in self.swim.some_active(1) {
            let digest = self.digest();
            self.send_link(host, &Message::Digest(digest), effects);
        }
    }

    fn digest(&self) -> Digest {
        let mut members = Hash::new();
        let hosts = self.hosts();
        for host in &hosts {
            members.add(&host.node.id.0.to_be_bytes());
            members.add(&host.node.incarnation.0.to_be_bytes());
            members.add(&host.revision.to_be_bytes());
        }
        // Separates the two lists: otherwise a departure could have the same hash as the host
        // itself.
        members.add(b"departed");
        for departed in self.departures.iter() {
            members.add(&departed.node.id.0.to_be_bytes());
            members.add(&departed.node.incarnation.0.to_be_bytes());
            members.add(&departed.stamp.to_be_bytes());
        }
        let is_load_due = hosts.len() <= SMALL_CLUSTER || self.exchanges.is_multiple_of(LOAD_EVERY);
        Digest {
            members: members.finish(),
            topology: hash(&self.versions(Part::Topology)),
            // 0 stands for "not compared now".
            load: if is_load_due {
                hash(&self.versions(Part::Load)).max(1)
            } else {
                0
            },
        }
    }

    /// Visible hosts, including this one, by node id.
    fn hosts(&self) -> Vec<Host> {
        let mut hosts: Vec<Host> = self.swim.active().map(|member| member.host).collect();
        hosts.push(self.swim.own());
        hosts.sort_unstable_by_key(|host| host.node.id);
        hosts
    }

    /// The known versions of the rows of visible hosts.
    fn versions(&self, part: Part) -> Vec<(NodeId, Version)> {
        let table = match part {
            Part::Topology => &self.topology,
            Part::Load => &self.load,
        };
        let hosts = self.hosts().into_iter();
        let versions = hosts.filter_map(|host| {
            let version = table.version(host.node.id)?;
            (version.sequence > 0).then_some((host.node.id, version))
        });
        versions.take(MEMBERS_MAX).collect()
    }

    fn handle_digest(&mut self, host: Host, theirs: Digest, effects: &mut Vec<Effect>) {
        let own = self.digest();
        if own.members != theirs.members {
            let state = self.state(Reply::Wanted);
            self.send_link(host, &state, effects);
        }
        let is_load_other =
            theirs.load != 0 && hash(&self.versions(Part::Load)).max(1) != theirs.load;
        let parts = [
            (Part::Topology, own.topology != theirs.topology),
            (Part::Load, is_load_other),
        ];
        for (part, differs) in parts {
            if differs {
                let versions = Message::Versions {
                    part,
                    is_complete: true,
                    versions: self.versions(part),
                };
                self.send_link(host, &versions, effects);
            }
        }
    }

    fn state(&self, reply: Reply) -> Message {
        let mut members: Vec<MemberState> = self.swim.known().take(MEMBERS_MAX - 1).collect();
        members.push(self.swim.own_state());
        Message::State {
            reply,
            members,
            departures: self.departures.iter().copied().collect(),
        }
    }

    /// Sends the rows that the other host lacks, and asks for those that this host lacks.
    fn handle_versions(
        &mut self,
        host: Host,
        part: Part,
        is_complete: bool,
        theirs: &[(NodeId, Version)],
        effects: &mut Vec<Effect>,
    ) {
        let own = self.versions(part);
        let theirs: std::collections::BTreeMap<NodeId, Version> = theirs.iter().copied().collect();
        let table = self.table(part);
        let mut deltas = Vec::new();
        let mut bytes = 0;
        for (owner, version) in &own {
            let known = theirs.get(owner).copied();
            if (known.is_none() && !is_complete) || known.is_some_and(|known| known >= *version) {
                continue;
            }
            if let Some(delta) = table.delta(*owner, known) {
                bytes += bytes_of(&delta);
                deltas.push(delta);
                if bytes > DELTAS_BYTES {
                    break;
                }
            }
        }
        let lacking = theirs.iter().filter_map(|(owner, version)| {
            let own = table.version(*owner);
            let zero = Version {
                incarnation: version.incarnation,
                sequence: 0,
            };
            (own.is_none_or(|own| own < *version)).then_some((*owner, own.unwrap_or(zero)))
        });
        let lacking: Vec<(NodeId, Version)> = lacking.collect();
        if !deltas.is_empty() {
            self.send_link(host, &Message::Deltas { part, deltas }, effects);
        }
        // Only a complete list is answered with a request, so that the exchange ends.
        if !lacking.is_empty() && is_complete {
            let versions = Message::Versions {
                part,
                is_complete: false,
                versions: lacking,
            };
            self.send_link(host, &versions, effects);
        }
    }

    fn handle_deltas(
        &mut self,
        now: Duration,
        host: Option<Host>,
        part: Part,
        deltas: Vec<Delta>,
        effects: &mut Vec<Effect>,
    ) {
        let mut gaps = Vec::new();
        for delta in deltas {
            let owner = delta.owner;
            // Rows of unknown hosts are skipped; an exchange brings them again once the host is
            // known.
            let is_known = self
                .swim
                .known()
                .any(|member| member.host.node.id == owner.id);
            if !is_known && owner.id != self.swim.own().node.id {
                continue;
            }
            match self.table(part).apply(delta) {
                Applied::From(before) => self.has_news(now, part, owner.id, before),
                Applied::Stale => {}
                Applied::Refused => self.counters.rows_refused += 1,
                Applied::Gap => {
                    let version = self.table(part).version(owner.id);
                    let zero = Version {
                        incarnation: owner.incarnation,
                        sequence: 0,
                    };
                    gaps.push((owner.id, version.unwrap_or(zero)));
                }
            }
        }
        if let (Some(host), false) = (host, gaps.is_empty()) {
            let versions = Message::Versions {
                part,
                is_complete: false,
                versions: gaps,
            };
            self.send_link(host, &versions, effects);
        }
    }

    /// Marks a host's rows as changed: they are published, and topology rows are also forwarded. So are this node's own
    /// load rows in a small cluster.
    pub(super) fn has_news(&mut self, now: Duration, part: Part, owner: NodeId, before: u64) {
        match part {
            Part::Load => self.stale_load.insert(owner),
            Part::Topology => self.stale_topology.insert(owner),
        };
        let is_own = owner == self.swim.own().node.id;
        if part == Part::Topology || (is_own && self.swim.active_count() < SMALL_CLUSTER) {
            let base = self.rumours.entry((part, owner)).or_insert(before);
            *base = before.min(*base);
            self.rumours_due.get_or_insert(now + RUMOUR);
        }
    }

    pub(super) fn spread_rumours(&mut self, effects: &mut Vec<Effect>) {
        self.rumours_due = None;
        self.spread(Part::Topology, effects);
        self.spread(Part::Load, effects);
    }

    fn spread(&mut self, part: Part, effects: &mut Vec<Effect>) {
        let rumours: Vec<_> = self
            .rumours
            .extract_if(.., |(of, _), _| *of == part)
            .collect();
        let table = self.table(part);
        let mut bytes = 0;
        let deltas: Vec<Delta> = rumours
            .into_iter()
            .filter_map(|((_, owner), sequence)| {
                let incarnation = table.version(owner)?.incarnation;
                let base = Version {
                    incarnation,
                    sequence,
                };
                table.delta(owner, Some(base))
            })
            .take_while(|delta| {
                // Deltas that do not fit are left to the periodic exchanges.
                let is_first = bytes == 0;
                bytes += bytes_of(delta);
                is_first || bytes < DELTAS_BYTES
            })
            .collect();
        if deltas.is_empty() {
            return;
        }
        let message = Message::Deltas { part, deltas };
        for host in self.swim.some_active(FAN_OUT) {
            self.send_link(host, &message, effects);
        }
    }

    /// Forgets the rows of hosts that are no longer known or have departed.
    pub(super) fn forget_owners(&mut self) {
        let known: std::collections::BTreeSet<NodeId> = self
            .swim
            .known()
            .map(|member| member.host.node.id)
            .collect();
        let departures = &self.departures;
        for table in [&mut self.topology, &mut self.load] {
            table.retain(|owner| known.contains(&owner.id) && departures.ended(owner).is_none());
        }
    }
}

fn hash(versions: &[(NodeId, Version)]) -> u64 {
    let mut hash = Hash::new();
    for (owner, version) in versions {
        hash.add(&owner.0.to_be_bytes());
        hash.add(&version.incarnation.0.to_be_bytes());
        hash.add(&version.sequence.to_be_bytes());
    }
    hash.finish()
}

fn bytes_of(delta: &Delta) -> usize {
    let writes = delta.writes.iter();
    let bytes = writes.map(|write| {
        let value = write.value.as_ref().map_or(0, Bytes::len);
        write.key.name.as_str().len() + value + 16
    });
    bytes.sum::<usize>() + 64
}
