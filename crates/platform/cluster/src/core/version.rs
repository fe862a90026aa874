//! Keeps programs out that are older than the stored cluster version: they cannot read what the others write.

use std::time::Duration;

use bifrust_versions::OLDEST;

use crate::{Core, Effect, Event, Host, Refusal};

/// How long a node that has completed a handshake counts as one that is about to join.
const JOINS_WITHIN: Duration = Duration::from_secs(30);

impl Core {
    /// Takes note of a cluster version that is now on disk. A lower one than before changes nothing.
    pub fn handle_version(&mut self, now: Duration, version: u16, effects: &mut Vec<Effect>) {
        self.config.version = self.config.version.max(Some(version));
        self.settle(now, effects);
    }

    /// The node with the oldest program, if that program is older than this one. Members
    /// count unless they were evicted, and so do nodes that are about to join. Until this node has stored [`OLDEST`],
    /// the running nodes that it has refused count too.
    pub fn older_host(&self, now: Duration) -> Option<Host> {
        let peers = self.peers.iter();
        let joining = peers.filter(|peer| now.saturating_sub(peer.heard) < JOINS_WITHIN);
        let members = self.swim.known().map(|member| member.host);
        let refused = (self.unsupported.iter()).filter(|(_, at)| {
            !self.has_supported_version() && now.saturating_sub(*at) < JOINS_WITHIN
        });
        let hosts = (members.chain(joining.map(|peer| peer.host))).chain(refused.map(|it| it.0));
        let own = self.swim.own().protocol;
        let older = hosts.filter(|host| {
            let is_evicted = self.departures.ended(host.node) == Some(crate::Departure::Evicted);
            host.protocol < own && !is_evicted
        });
        older.min_by_key(|host| host.protocol)
    }

    /// Whether the stored version rules out all programs that this one cannot share data with.
    pub(super) fn has_supported_version(&self) -> bool {
        self.config.version >= Some(OLDEST)
    }

    /// The cluster version, if the program of this host is too old for it.
    pub(super) fn version_above(&self, host: &Host) -> Option<u16> {
        (self.config.version).filter(|version| host.protocol < *version)
    }

    /// The refusal of a host whose program is too old, in the form that all programs can read.
    pub(super) fn refusal_as_too_old(&self, host: &Host) -> Option<Refusal> {
        let min = self.config.version.unwrap_or_default().max(OLDEST);
        let max = self.swim.own().protocol.max(min);
        (host.protocol < min).then_some(Refusal::Version { min, max })
    }

    /// Evicts members whose program is too old. They joined through a node that did not know the version yet, or
    /// return without a new handshake. An eviction is the only message that stops them.
    pub(super) fn evict_too_old(&mut self, now: Duration, effects: &mut Vec<Effect>) {
        let members = self.swim.active().map(|member| member.host);
        let too_old = members.filter_map(|host| Some((host, self.version_above(&host)?)));
        for (host, version) in too_old.collect::<Vec<_>>() {
            if self.evict_host(now, host, effects) {
                effects.push(Effect::Event(Event::TooOld(crate::TooOld {
                    host,
                    version,
                })));
            }
        }
    }
}
