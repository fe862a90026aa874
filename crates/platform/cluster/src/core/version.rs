//! Keeps programs out that are older than the stored cluster version: they cannot read what the others write.

use std::time::Duration;

use crate::{Core, Effect, Event, Host, Refusal};

/// How long a node that has completed a handshake counts as one that is about to join.
const JOINS_WITHIN: Duration = Duration::from_secs(30);

impl Core {
    /// Takes note of a cluster version that is now on disk. A lower one than before changes nothing.
    pub fn handle_version(&mut self, now: Duration, version: u16, effects: &mut Vec<Effect>) {
        self.config.version = self.config.version.max(Some(version));
        self.settle(now, effects);
    }

    /// The node with the oldest program among those that share data, if that program is older than this one. Members
    /// count unless they were evicted, and so do nodes that are about to join.
    pub fn older_host(&self, now: Duration) -> Option<Host> {
        let peers = self.peers.iter();
        let joining = peers.filter(|peer| now.saturating_sub(peer.heard) < JOINS_WITHIN);
        let members = self.swim.known().map(|member| member.host);
        let hosts = members.chain(joining.map(|peer| peer.host));
        let own = self.swim.own().protocol;
        let older = hosts.filter(|host| {
            let is_evicted = self.departures.ended(host.node) == Some(crate::Departure::Evicted);
            host.shares_data() && host.protocol < own && !is_evicted
        });
        older.min_by_key(|host| host.protocol)
    }

    /// The cluster version, if the program of this host is too old for it. Nodes with data of their own read nothing
    /// that the others write, so any program may run on them.
    pub(super) fn version_above(&self, host: &Host) -> Option<u16> {
        let version = self.config.version;
        version.filter(|version| host.shares_data() && host.protocol < *version)
    }

    /// The refusal of a host whose program is too old, in the form that all programs can read.
    pub(super) fn refusal_as_too_old(&self, host: &Host) -> Option<Refusal> {
        let min = self.version_above(host)?;
        let max = self.swim.own().protocol.max(min);
        Some(Refusal::Version { min, max })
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
