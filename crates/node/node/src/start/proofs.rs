//! Starts the exchange of password proofs with the other nodes.

use std::net::SocketAddr;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use bifrust_api::{Nodes, ProofExchange};
use bifrust_providers::PasswordAuth;
use bifrust_rpc::Encryption;

use crate::config::Cluster;
use crate::runtime::Runtime;

/// Maximum time for which a start waits for the proofs. The rest arrives while the node serves clients.
const FETCHED_WITHIN: Duration = Duration::from_secs(10);

/// Whether all links of a node with these addresses are encrypted or stay on its machine. A node that listens on the loopback
/// interface can still advertise the address of a proxy, and dial other machines.
fn are_private(encryption: Encryption, own: [SocketAddr; 2]) -> bool {
    encryption != Encryption::Never || own.iter().all(|it| it.ip().is_loopback())
}

/// Call this when the node has read the registry, and before it accepts clients.
pub(super) fn exchange(
    cluster: &Cluster,
    nodes: &Nodes,
    passwords: Arc<PasswordAuth>,
    background: &Runtime,
) {
    if !are_private(cluster.encryption, [cluster.bind, cluster.advertise]) {
        return tracing::info!("each node hashes each password itself, because cluster.tls is off");
    }
    let exchange = ProofExchange::serve(nodes, passwords);
    let (fetched, wait) = mpsc::channel::<()>();
    background.spawn("password-proofs", async move {
        let fetch = async {
            exchange.fetch().await;
            drop(fetched);
        };
        tokio::join!(fetch, exchange.send_new())
    });
    let _ = wait.recv_timeout(FETCHED_WITHIN); // The dropped sender ends the wait.
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn links_without_tls_are_private_only_if_no_address_leaves_the_machine() {
        let [local, far] = [[127_u8, 0, 0, 1], [192, 0, 2, 1]].map(|ip| SocketAddr::from((ip, 1)));
        assert!(are_private(Encryption::Never, [local, local]));
        assert!(!are_private(Encryption::Never, [local, far]));
        assert!(!are_private(Encryption::Never, [far, local]));
        assert!(are_private(Encryption::BeyondLoopback, [far, far]));
    }
}
