//! Passes the proofs of verified passwords between nodes, so that a password is hashed once for the whole cluster.
//!
//! A node sends its new proofs to all others, and a node that starts asks for the proofs that it lacks. Nothing is repeated:
//! a lost proof costs one more hash. A login never waits for another node, so its time tells nothing new about the user.

use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use bifrust_model::TenantName;
use bifrust_providers::{PasswordAuth, SharedProof};
use serde::{Deserialize, Serialize};

use crate::nodes::{NodeRequest, Nodes};

/// Interval between two looks for new proofs.
const SEND_EVERY: Duration = Duration::from_millis(250);

/// Maximum number of users in one request. That many of the registry's longest names fit into a message between nodes.
const USERS_MAX: usize = 1_000;

#[derive(Serialize, Deserialize)]
struct AddProofs(Vec<SharedProof>);

impl NodeRequest for AddProofs {
    const NAME: &'static str = "users.add_proofs";
    const TIMEOUT: Duration = Duration::from_secs(2);
    type Answer = ();
}

/// Asks a node for its proofs of these tenants and users.
#[derive(Serialize, Deserialize)]
struct ReadProofs(Vec<(String, String)>);

impl NodeRequest for ReadProofs {
    const NAME: &'static str = "users.read_proofs";
    const TIMEOUT: Duration = Duration::from_secs(2);
    type Answer = Vec<SharedProof>;
}

/// Exchanges proofs with the other nodes. Start it only if no stranger can read the links between them.
pub struct ProofExchange {
    nodes: Nodes,
    passwords: Arc<PasswordAuth>,
}

impl ProofExchange {
    /// Lets this node answer the other nodes.
    pub fn serve(nodes: &Nodes, passwords: Arc<PasswordAuth>) -> Self {
        let own = passwords.clone();
        nodes.serve(move |AddProofs(proofs)| {
            proofs.iter().for_each(|proof| own.add_proof(proof));
            ready(())
        });
        let own = passwords.clone();
        nodes.serve(move |ReadProofs(users)| {
            let of_user = |(tenant, user): &(String, String)| {
                TenantName::new(tenant)
                    .map_or_else(|_| Vec::new(), |tenant| own.proofs_of(&tenant, user))
            };
            ready(users.iter().flat_map(of_user).collect())
        });
        Self {
            nodes: nodes.clone(),
            passwords,
        }
    }

    /// Fetches the proofs that this node lacks, from one node after another. Call this once the node knows its users.
    pub async fn fetch(&self) {
        let others = self.nodes.ids().await.into_iter();
        for node in others.filter(|node| *node != self.nodes.own()) {
            // This visits all users, so it is not repeated for each node if no proof is missing.
            let lacking = self.passwords.users_without_proof();
            if lacking.is_empty() {
                return;
            }
            for users in lacking.chunks(USERS_MAX) {
                let names = users
                    .iter()
                    .map(|(tenant, user)| (tenant.to_string(), user.to_string()));
                let Ok(proofs) = self.nodes.ask(node, &ReadProofs(names.collect())).await else {
                    break;
                };
                proofs
                    .iter()
                    .for_each(|proof| self.passwords.add_proof(proof));
            }
        }
    }

    /// Sends the new proofs of this node to the others. Never ends.
    pub async fn send_new(&self) {
        loop {
            for proofs in self.passwords.take_new_proofs().chunks(USERS_MAX) {
                self.nodes.ask_all(&AddProofs(proofs.to_vec())).await;
            }
            tokio::time::sleep(SEND_EVERY).await;
        }
    }
}
