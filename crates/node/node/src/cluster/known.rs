//! Last known addresses of other nodes, kept in the data folder, so that a node finds its cluster
//! again after all of its seeds were replaced.

use std::fs;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use bifrust_cluster::{NodeId, Snapshot};

const FILE: &str = "known-nodes";

/// Maximum number of addresses kept; the most recently seen ones stay.
const KEPT_MAX: usize = 32;

/// Whether a node with this data folder has ever seen another node of its cluster.
pub(crate) fn knows_others(folder: &Path) -> bool {
    !Known::open(folder.to_owned()).addresses.is_empty()
}

/// Deletes the addresses of other nodes from a data folder.
pub(crate) fn forget_others(folder: &Path) -> io::Result<()> {
    match fs::remove_file(folder.join(FILE)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

/// Addresses of other nodes, most recently seen first. Only a hint: a missing or wrong address
/// costs a few packets.
pub(super) struct Known {
    folder: PathBuf,
    addresses: Vec<SocketAddr>,
}

impl Known {
    /// Reads the addresses that an earlier start saved; skips lines that are not addresses.
    pub(super) fn open(folder: PathBuf) -> Self {
        let text = fs::read_to_string(folder.join(FILE)).unwrap_or_default();
        let addresses = text.lines().filter_map(|line| line.parse().ok());
        Self {
            addresses: addresses.take(KEPT_MAX).collect(),
            folder,
        }
    }

    pub(super) fn addresses(&self) -> &[SocketAddr] {
        &self.addresses
    }

    /// Saves the addresses of the visible nodes if there are new ones. Returns after the file is
    /// written, so that two writes never overlap.
    pub(super) async fn remember(&mut self, own: NodeId, landscape: &Snapshot) {
        if !self.see(own, landscape) {
            return;
        }
        let lines = self.addresses.iter().map(|address| format!("{address}\n"));
        let (folder, text) = (self.folder.clone(), lines.collect::<String>());
        let saved = tokio::task::spawn_blocking(move || replace_file(&folder, FILE, &text)).await;
        if let Ok(Err(error)) = saved {
            tracing::warn!(%error, "could not save the addresses of other nodes");
        }
    }

    /// Adds the addresses of the visible nodes. Returns whether the file must be saved: it need not
    /// if it already has all of them, or as many as fit.
    fn see(&mut self, own: NodeId, landscape: &Snapshot) -> bool {
        let others = landscape
            .hosts
            .values()
            .filter(|host| host.host.node.id != own);
        let seen: Vec<SocketAddr> = others.map(|host| host.host.udp).collect();
        let kept = seen
            .iter()
            .filter(|address| self.addresses.contains(address));
        if kept.count() >= seen.len().min(KEPT_MAX) {
            return false;
        }
        self.addresses.retain(|address| !seen.contains(address));
        self.addresses.splice(0..0, seen);
        self.addresses.truncate(KEPT_MAX);
        true
    }
}

/// Replaces a file atomically: a reader finds the old content or the new.
pub(super) fn replace_file(folder: &Path, name: &str, text: &str) -> io::Result<()> {
    let new = folder.join(format!("{name}.new"));
    bifrust_storage::write_private(&new, text)?;
    fs::rename(new, folder.join(name))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::sync::Arc;

    use bifrust_cluster::{Host, HostState, HostView, Incarnation, NodeRef};

    use super::*;

    fn landscape(ports: &[u16]) -> Snapshot {
        let view = |port: &u16| {
            let host = Host {
                node: NodeRef {
                    id: NodeId((*port).into()),
                    incarnation: Incarnation(1),
                },
                revision: 0,
                udp: ([127, 0, 0, 1], *port).into(),
                rpc: ([127, 0, 0, 1], *port).into(),
                protocol: bifrust_versions::CURRENT,
            };
            let view = HostView {
                host,
                state: HostState::Alive,
                rows: BTreeMap::new(),
            };
            (host.node.id, Arc::new(view))
        };
        Snapshot {
            hosts: ports.iter().map(view).collect(),
            ..Snapshot::default()
        }
    }

    fn ports(known: &Known) -> Vec<u16> {
        known.addresses().iter().map(SocketAddr::port).collect()
    }

    #[tokio::test]
    async fn nodes_that_were_seen_are_known_at_the_next_start() {
        let folder = tempfile::tempdir().unwrap();
        let open = || Known::open(folder.path().to_owned());
        let mut known = open();
        known.remember(NodeId(1), &landscape(&[1, 2, 3])).await;
        assert_eq!(ports(&open()), [2, 3]);
        assert!(!known.see(NodeId(1), &landscape(&[1, 3])), "nothing new");
        assert!(known.see(NodeId(1), &landscape(&[1, 4])));
        assert_eq!(ports(&known), [4, 2, 3]);
        fs::write(folder.path().join(FILE), "garbage\n127.0.0.1:9\n\u{0}").unwrap();
        assert_eq!(ports(&open()), [9]);
    }

    #[test]
    fn the_number_of_kept_addresses_is_limited() {
        let folder = tempfile::tempdir().unwrap();
        let mut known = Known::open(folder.path().to_owned());
        let many: Vec<u16> = (1..=100).collect();
        known.see(NodeId(200), &landscape(&many));
        assert_eq!(known.addresses().len(), KEPT_MAX);
        assert!(!known.see(NodeId(200), &landscape(&many)), "all that fit");
        assert!(known.see(NodeId(200), &landscape(&[200, 101])));
        assert_eq!(ports(&known)[0], 101);
    }
}
