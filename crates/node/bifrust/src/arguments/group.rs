//! `--group` of `bifrust demo cluster`.

use std::str::FromStr;

/// The most nodes of a demo. All of them may have to form the cluster, and `cluster.expect` allows no more.
pub(crate) const NODES_MAX: u8 = 32;

/// The roles that store one kind of data each.
pub(crate) const KINDS_OF_DATA: [&str; 3] = ["sessions", "retained", "routes"];

/// Nodes with the same roles.
#[derive(Clone, Debug)]
pub(crate) struct Group {
    /// The value of `cluster.roles`.
    pub(crate) roles: String,
    pub(crate) nodes: u8,
}

impl Group {
    /// Nodes that serve clients and store all data.
    pub(crate) fn standard(nodes: u8) -> Self {
        let roles = "mqtt,store".to_owned();
        Self { roles, nodes }
    }

    /// Whether the nodes have this role. `store` includes the role for each kind of data.
    pub(crate) fn has(&self, role: &str) -> bool {
        let mut roles = self.roles.split(',');
        roles.any(|own| own == role || (own == "store" && KINDS_OF_DATA.contains(&role)))
    }

    pub(crate) fn stores_data(&self) -> bool {
        KINDS_OF_DATA.iter().any(|kind| self.has(kind))
    }
}

impl FromStr for Group {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (roles, nodes) = text
            .split_once('=')
            .ok_or("write the roles and the number of nodes, as in sessions,retained=3")?;
        let is_role =
            |role: &&str| ["mqtt", "store"].contains(role) || KINDS_OF_DATA.contains(role);
        if let Some(wrong) = roles.split(',').find(|role| !is_role(role)) {
            return Err(format!(
                "{wrong:?} is not a role; use mqtt, store, sessions, retained or routes"
            ));
        }
        let nodes = (nodes.parse().ok())
            .filter(|nodes| (1..=NODES_MAX).contains(nodes))
            .ok_or_else(|| format!("the number of nodes must be from 1 to {NODES_MAX}"))?;
        let roles = roles.to_owned();
        Ok(Self { roles, nodes })
    }
}
