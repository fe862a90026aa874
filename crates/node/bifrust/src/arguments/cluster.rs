//! The arguments of `bifrust cluster`.

use std::num::NonZeroU32;

use bifrust_text::time::parse_duration;
use clap::{Args, Subcommand};

use crate::manage::Remote;

#[derive(Args, Debug)]
#[command(after_help = "Examples:
  bifrust cluster status
  bifrust cluster status --json --api 127.0.0.1:8191
  bifrust cluster drain                     before a restart of this node
  bifrust cluster rebalance                 after all nodes have restarted, or one was added
  bifrust cluster leave                     before this machine goes for good
  bifrust cluster evict mqtt-3              after another one has gone for good
  bifrust cluster split sessions --tenant acme --at meter-5

`[cluster]` in the config lets a node take part: `bifrust config keys` explains its keys.")]
pub(crate) struct ClusterArguments {
    #[command(flatten)]
    pub(crate) remote: Remote,
    #[command(subcommand)]
    pub(crate) command: ClusterCommand,
}

#[derive(Subcommand, Debug)]
pub(crate) enum ClusterCommand {
    /// Show the health, and the nodes with their names, roles, state and share of the work, or why there is no cluster yet
    Status {
        /// A JSON object
        #[arg(long)]
        json: bool,
        /// Exit with 6 if the cluster is degraded, and with 7 if it is down
        #[arg(long)]
        check: bool,
    },
    /// Compare the replicas of all data; exits with 1 if some differ or could not be compared
    Check {
        /// A JSON object
        #[arg(long)]
        json: bool,
    },
    /// Replace the replicas that `check` has found to differ by copies of those on one node
    Repair(crate::cluster::repair::RepairArguments),
    /// Move the node's clients and leaderships to the other nodes, then say that it can be stopped
    ///
    /// The node accepts no clients until `resume`, or until it is started again. The drain does not begin
    /// while a range would lose its majority without the node.
    Drain {
        /// Drain this node instead of the one that is asked: its name, its id, or a unique beginning of that id
        #[arg(long, value_name = "NODE")]
        node: Option<String>,
        /// Maximum number of clients to move per second; the drain is slower while the other nodes admit fewer
        #[arg(long, value_name = "N", default_value = "500")]
        rate: NonZeroU32,
        /// Maximum time to wait, such as 90s; to end by then, the drain moves up to --rate clients per second, even if the
        /// other nodes admit fewer. A drain that has begun goes on after this time [default: no limit for the clients, 15s
        /// for a majority without this node]
        #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
        timeout: Option<std::time::Duration>,
        /// Drain even if a range loses its majority when the node stops
        #[arg(long)]
        force: bool,
    },
    /// Even out the clients of the nodes; exits with 1 if that fails
    ///
    /// Crowded nodes disconnect some clients, no faster than the nodes admit them, until the nodes differ by at most 5 %.
    /// The clients must reconnect through a load balancer; the command gives up if they return to the crowded nodes.
    /// As in a drain, clients keep their persistent sessions, and their wills are published. Ctrl-C stops the rebalance.
    Rebalance(crate::cluster::rebalance::RebalanceArguments),
    /// Set the number of replicas: 3 tolerate the loss of one node, and 5 the loss of two
    ///
    /// The nodes add or remove replicas while they serve clients; `status` shows the progress.
    #[command(name = "replicas")]
    Copies {
        /// 3 or 5
        #[arg(value_name = "N")]
        copies: u16,
    },
    /// Split the ranges of a service ahead of a load; a split cannot be undone
    ///
    /// The cluster splits busy ranges by itself, but only after a load has lasted for 20 s. Without --at, the tenant gets
    /// ranges of its own. The nodes then spread the new ranges among themselves. Repeating the command changes nothing.
    /// Ranges are never merged, and the command refuses to make more than 32 per node.
    Split(crate::cluster::split::SplitArguments),
    /// Let a node that was drained accept clients again
    Resume {
        /// Resume this node instead of the one that is asked: its name, its id, or a unique beginning of that id
        #[arg(long, value_name = "NODE")]
        node: Option<String>,
    },
    /// Take this node out of the cluster, and stop it
    Leave {
        /// Leave even if a range loses its majority
        #[arg(long)]
        force: bool,
    },
    /// Recover a cluster that has permanently lost the majority of its replicas
    ///
    /// Shows what would be lost, and asks. Then the nodes that do not answer are given up, each range without a
    /// majority continues from its most complete replica, and the remaining nodes restart. Any remaining node can run the
    /// command, also one that is not ready. Start every node that can be started first, and never use the command
    /// while the others may only be cut off.
    ///
    /// Exit code 1 if some data is still unavailable.
    Recover(crate::recover::Arguments),
    /// Evict another node: it stops if it still runs, and the others no longer wait for it
    Evict {
        /// Name or id of the node as `status` shows them, or a unique beginning of that id
        node: String,
        /// Evict a running node even if a range loses its majority
        #[arg(long)]
        force: bool,
    },
}
