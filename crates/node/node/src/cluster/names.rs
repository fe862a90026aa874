//! Learns the names and roles of the other nodes, and remembers them while these nodes are down.
//!
//! The landscape drops the rows of a node that is down, which is when an operator needs its name. So each node keeps the
//! names in its data folder, and passes on those of the members that are down to the nodes that join later.
//!
//! A row and the file have a line for each node: its id, its name and its roles, with spaces between them.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::PathBuf;

use bifrust_api::node_names::{self, Profile};
use bifrust_cluster::{Cluster, MemberState, NodeId, Snapshot, Status};
use bifrust_registry::Placement;

use super::known::replace_file;
use super::published;

const ROW: &str = "names";
const FILE: &str = "node-names";

/// Maximum number of remembered nodes that are not members any more. Ranges and placement rules may still name them.
const FORMER_MAX: usize = 256;

/// Maximum number of nodes that are down in the row of this node.
const PASSED_ON_MAX: usize = 64;

fn line(node: NodeId, profile: &Profile) -> String {
    format!("{node} {} {}\n", profile.name, profile.roles.join(" "))
}

/// Skips lines that cannot be read, and roles that this version does not know.
fn parse(text: &str) -> impl Iterator<Item = (NodeId, Profile)> {
    text.lines().filter_map(|line| {
        let mut words = line.split(' ');
        let node = node_names::parse_id(words.next()?)?;
        let name = words
            .next()
            .filter(|name| node_names::is_valid(name))?
            .to_owned();
        let roles = words.filter(|role| *role == "mqtt" || Placement::ROLES.contains(role));
        let roles = roles.map(str::to_owned).collect();
        Some((node, Profile { name, roles }))
    })
}

pub(super) struct Names {
    folder: PathBuf,
    this: NodeId,
    own: Profile,
    /// The other nodes, the most recently learnt last.
    others: Vec<(NodeId, Profile)>,
    /// The rows that were read last, so that unchanged ones are not parsed each second.
    read: BTreeMap<NodeId, bytes::Bytes>,
    published: String,
}

impl Names {
    /// Reads the names that an earlier start has saved.
    pub(super) fn open(folder: PathBuf, this: NodeId, own: Profile) -> Self {
        let text = fs::read_to_string(folder.join(FILE)).unwrap_or_default();
        let others: Vec<_> = parse(&text).filter(|(node, _)| *node != this).collect();
        for (node, profile) in &others {
            node_names::remember(*node, profile.clone());
        }
        Self {
            folder,
            this,
            own,
            others,
            read: BTreeMap::new(),
            published: String::new(),
        }
    }

    /// Learns and saves what the others have published, and publishes the row of this node.
    pub(super) async fn exchange(&mut self, cluster: &Cluster, status: &Status) {
        let has_changed = self.read_rows(&cluster.landscape().load());
        let members = status.members.iter();
        let down = members.clone().filter(|it| it.state == MemberState::Down);
        let row = self.row(&down.map(|member| member.host.node.id).collect());
        if row != self.published && published::publish_bytes(cluster, ROW, row.clone().into()).await
        {
            self.published = row;
        }
        if has_changed {
            self.forget_oldest(&members.map(|member| member.host.node.id).collect());
            self.save().await;
        }
    }

    /// Returns whether anything was new.
    fn read_rows(&mut self, seen: &Snapshot) -> bool {
        let (rows, mut has_changed) = (published::bytes_of_all(seen, ROW), false);
        for (owner, row) in &rows {
            if self.read.get(owner) != Some(row) {
                has_changed |= self.learn(*owner, &String::from_utf8_lossy(row));
            }
        }
        self.read = rows;
        has_changed
    }

    /// What a node says about itself replaces what is known. What it passes on only fills gaps.
    fn learn(&mut self, owner: NodeId, row: &str) -> bool {
        let mut has_changed = false;
        for (node, profile) in parse(row).take(1 + PASSED_ON_MAX) {
            let known = self.others.iter().find(|(id, _)| *id == node);
            if node == self.this || known.is_some_and(|(_, it)| node != owner || *it == profile) {
                continue;
            }
            node_names::remember(node, profile.clone());
            // The line that reports a new node is written before its name arrives.
            tracing::info!(%node, roles = profile.roles.join(","), "cluster: learnt the name and roles of a node");
            self.others.retain(|(id, _)| *id != node);
            self.others.push((node, profile));
            has_changed = true;
        }
        has_changed
    }

    fn row(&self, down: &BTreeSet<NodeId>) -> String {
        let down = self
            .others
            .iter()
            .rev()
            .filter(|(node, _)| down.contains(node));
        let lines = down
            .take(PASSED_ON_MAX)
            .map(|(node, profile)| line(*node, profile));
        std::iter::once(line(self.this, &self.own))
            .chain(lines)
            .collect()
    }

    fn forget_oldest(&mut self, members: &BTreeSet<NodeId>) {
        let former = self.others.iter().map(|(node, _)| *node);
        let former = former.filter(|node| !members.contains(node));
        let oldest: BTreeSet<_> = former.rev().skip(FORMER_MAX).collect();
        self.others.retain(|(node, _)| !oldest.contains(node));
        oldest.into_iter().for_each(node_names::forget);
    }

    async fn save(&self) {
        let lines = self
            .others
            .iter()
            .map(|(node, profile)| line(*node, profile));
        let (folder, text) = (self.folder.clone(), lines.collect::<String>());
        let saved = tokio::task::spawn_blocking(move || replace_file(&folder, FILE, &text)).await;
        if let Ok(Err(error)) = saved {
            tracing::warn!(%error, "could not save the names of other nodes");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names_of(this: u128, folder: &tempfile::TempDir) -> Names {
        let (name, roles) = (format!("node-{this}"), vec!["mqtt".to_owned()]);
        Names::open(
            folder.path().to_owned(),
            NodeId(this),
            Profile { name, roles },
        )
    }

    fn known(names: &Names) -> Vec<&str> {
        names.others.iter().map(|(_, it)| &*it.name).collect()
    }

    #[tokio::test]
    async fn a_name_outlives_its_node_and_reaches_nodes_that_join_later() {
        let folders = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let (lost, mut first) = (NodeId(1), names_of(2, &folders[0]));
        assert!(first.learn(
            lost,
            &format!("{lost} old store\n{} a\"b\nnonsense", NodeId(9))
        ));
        first.save().await;
        let restarted = names_of(2, &folders[0]);
        assert_eq!(restarted.others, first.others);

        let (mut later, row) = (names_of(3, &folders[1]), restarted.row(&[lost].into()));
        later.learn(NodeId(2), &row);
        assert_eq!(known(&later), ["node-2", "old"]);
        assert!(later.learn(lost, &format!("{lost} renamed store")));
        assert!(!later.learn(NodeId(2), &row));
        assert_eq!(known(&later), ["node-2", "renamed"]);
    }

    #[test]
    fn only_the_oldest_former_members_are_forgotten() {
        let mut names = names_of(1000, &tempfile::tempdir().unwrap());
        let nodes = (1001..).map(NodeId).take(FORMER_MAX + 2);
        for node in nodes {
            names.learn(node, &format!("{node} n{}", node.0));
        }
        names.forget_oldest(&[NodeId(1001)].into());
        assert_eq!(known(&names)[..2], ["n1001", "n1003"]);
        assert_eq!(node_names::profile_of(NodeId(1002)), None);
    }
}
