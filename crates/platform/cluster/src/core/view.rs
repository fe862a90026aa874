//! Builds the snapshots for readers from members and rows.

use std::{collections::BTreeMap, sync::Arc};

use bifrust_model::NodeId;
use bifrust_planted::{membership::Fault, planted};

use crate::{
    Core, Effect, Host, HostState, HostView, Row, Snapshot,
    message::{Liveness, Part},
};

impl Core {
    /// Publishes new snapshots if anything has changed since the last ones.
    pub(super) fn show(&mut self, effects: &mut Vec<Effect>) {
        if let Some(shown) = self.renewed(Part::Topology) {
            self.topology_shown = Arc::clone(&shown);
            effects.push(Effect::Topology(shown));
        }
        if let Some(shown) = self.renewed(Part::Load) {
            self.load_shown = Arc::clone(&shown);
            effects.push(Effect::Load(shown));
        }
    }

    /// The last published topology; unchanged hosts are shared with the snapshot before.
    pub fn topology(&self) -> &Arc<Snapshot> {
        &self.topology_shown
    }

    /// The last published load rows.
    pub fn load(&self) -> &Arc<Snapshot> {
        &self.load_shown
    }

    fn renewed(&mut self, part: Part) -> Option<Arc<Snapshot>> {
        let (stale, shown) = match part {
            Part::Topology => (&mut self.stale_topology, &self.topology_shown),
            Part::Load => (&mut self.stale_load, &self.load_shown),
        };
        let stale = std::mem::take(stale);
        if stale.is_empty() && shown.cluster == self.cluster {
            return None;
        }
        let shown = Arc::clone(shown);
        let mut changes: Vec<(NodeId, Option<Arc<HostView>>)> = Vec::new();
        for node in stale {
            let view = self.host_in_sight(node);
            let view = view.map(|(host, state)| self.view(part, host, state));
            if shown.hosts.get(&node).map(Arc::as_ref) != view.as_ref() {
                changes.push((node, view.map(Arc::new)));
            }
        }
        if changes.is_empty() && shown.cluster == self.cluster {
            return None;
        }
        let mut next = Snapshot {
            cluster: self.cluster,
            own: Some(self.swim.own().node.id),
            version: shown.version + 1,
            hosts: shown.hosts.clone(),
        };
        for (node, view) in changes {
            match view {
                Some(view) => next.hosts.insert(node, view),
                None => next.hosts.remove(&node),
            };
        }
        Some(Arc::new(next))
    }

    fn host_in_sight(&self, node: NodeId) -> Option<(Host, HostState)> {
        let own = self.swim.own();
        if own.node.id == node {
            return Some((own, HostState::Alive));
        }
        let mut members = self.swim.active();
        let member = members.find(|member| member.host.node.id == node)?;
        let spoken = self.topology.version(node);
        if spoken.is_some_and(|spoken| spoken.incarnation > member.host.node.incarnation) {
            // The node's next incarnation has already written rows, so this one has ended.
            return None;
        }
        let state = match member.liveness {
            Liveness::Suspect => HostState::Suspect,
            Liveness::Alive | Liveness::Down => HostState::Alive,
        };
        Some((member.host, state))
    }

    fn view(&self, part: Part, host: Host, state: HostState) -> HostView {
        let table = match part {
            Part::Topology => &self.topology,
            Part::Load => &self.load,
        };
        let mut view = HostView {
            host,
            // Suspicions are left out, so that they do not wake readers of load rows.
            state: match part {
                Part::Topology => state,
                Part::Load => HostState::Alive,
            },
            rows: BTreeMap::new(),
        };
        let owner = if planted(Fault::RowsOfAnyStart) {
            let version = table.version(host.node.id);
            let incarnation = version.map_or(host.node.incarnation, |known| known.incarnation);
            bifrust_model::NodeRef {
                incarnation,
                ..host.node
            }
        } else {
            host.node
        };
        for (key, sequence, value) in table.rows(owner) {
            let row = Row {
                owner: host.node,
                key: key.clone(),
                sequence,
                value: value.clone(),
            };
            view.rows.insert(key.clone(), row);
        }
        view
    }
}
