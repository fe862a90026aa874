//! The command line.

mod backup;
mod cluster;
mod group;
mod help;
mod user;

use std::net::Ipv4Addr;
use std::path::PathBuf;

use bifrust_node::config::{Flags, Sources};
use clap::{Args, Parser, Subcommand};

pub(crate) use self::backup::{
    BackupArguments, BackupCommand, ConfigForS3, RestoreArguments, StoredBackup,
};
pub(crate) use self::cluster::{ClusterArguments, ClusterCommand};
pub(crate) use self::group::{Group, KINDS_OF_DATA, NODES_MAX};
pub(crate) use self::user::{UserAdd, UserCommand, UserList, UserName, UserRemove};
use crate::manage;
use crate::{bench, publish, subscribe};

/// BifRust: a multi-tenant MQTT broker
#[derive(Parser, Debug)]
#[command(
    name = "bifrust",
    version,
    after_help = "Examples:
  bifrust start --dev                       a broker on this machine, open to all its users
  bifrust sub -t 'sensors/#' -v             see what is published
  bifrust pub -t sensors/1 -m 21.5          publish something
  bifrust init --to etc --host HOST         write a config with TLS and a first user
  bifrust start --config etc/bifrust.toml   a broker for others

`bifrust COMMAND --help` explains each command."
)]
pub(crate) struct Arguments {
    #[command(subcommand)]
    pub(crate) command: Command,
}

#[derive(Subcommand, Debug)]
pub(crate) enum Command {
    /// Write a secure config for one node or three, with keys, TLS and a first user
    ///
    /// Clients of that config can connect only with TLS and a password. Without --cert, the command creates a
    /// certificate authority and signs a certificate for each node. It never replaces a file, and ends by printing the
    /// commands that start the broker and send a message.
    ///
    /// Exit codes: 1 if a file exists or cannot be used, 2 for wrong arguments.
    Init(crate::init::Arguments),
    /// Renew the certificates that `init` made, add a node to its cluster, or change its CA
    ///
    /// These commands work on the folder that `bifrust init --to DIR` wrote, and need no running node.
    ///
    /// Exit codes: 1 if a file is missing or cannot be used, 2 for wrong arguments.
    Certificate {
        #[command(subcommand)]
        command: crate::init::upkeep::Command,
    },
    /// Start a node
    ///
    /// Layers: built-in defaults < config file < environment (BIFRUST__SECTION__KEY, or
    /// BIFRUST__SECTION__KEY_FILE for a file that contains the value) < flags. `bifrust config keys` lists every key.
    /// An empty variable counts as not set.
    ///
    /// Without --dev, only users in the users file or the registry can connect: see `bifrust user add --help`.
    /// If there is no user at all, the node adds the one in BIFRUST_FIRST_USER (NAME or TENANT/NAME), with
    /// BIFRUST_FIRST_PASSWORD or the password in the file BIFRUST_FIRST_PASSWORD_FILE.
    ///
    /// Exit codes: 2 config, 3 data folder locked, 4 port taken, 5 evicted from the cluster.
    Start(StartArguments),
    /// Show whether the nodes are ready, with their versions, connections and memory, and the cluster's health
    ///
    /// Exit code 1 if a node is not ready or does not answer; with --ranges, if a range has no leader.
    /// With --check: 0 if the cluster is healthy, 6 if it is degraded, 7 if it is down, 1 if the node cannot be asked.
    Status(manage::status::Arguments),
    /// Show traffic, drops, the CPU, memory and disk of each node, expiring certificates and the last backup
    Dashboard(manage::dashboard::Arguments),
    /// Print a link that logs a browser in to the web console once
    Console(manage::console::Arguments),
    /// Check whether one node serves clients, as the health check of a container
    ///
    /// Needs no key. Root and the node's user ask on its Unix socket, so they need no certificate either.
    ///
    /// Exit code 0 if the node is ready, 1 if it is not or does not answer.
    Health(manage::health::Arguments),
    /// Show what a tenant uses beside its quotas, and export metering records
    Usage(manage::usage::Arguments),
    /// Publish messages
    #[command(disable_help_flag = true)]
    Pub(Box<publish::Arguments>),
    /// Subscribe and print the received messages
    #[command(disable_help_flag = true)]
    Sub(Box<subscribe::Arguments>),
    /// Add, remove, list, import and export users
    ///
    /// With --file, the command edits a users file. Without it, the command changes the registry of a running node,
    /// which all nodes of its cluster share. A user in the registry hides the one of the same name in the file.
    User {
        #[command(subcommand)]
        command: UserCommand,
        #[command(flatten)]
        common: manage::Common,
    },
    /// List, create, change, suspend and delete tenants
    Tenant(manage::tenant::Arguments),
    /// Try credentials on the authenticators of a running node
    Auth(manage::auth::Arguments),
    /// List, create and delete API keys
    Key(manage::key::Arguments),
    /// List, change and delete plans: named sets of settings and quotas
    Plan(manage::plan::Arguments),
    /// Grant host names to tenants, and set their certificates
    Host(manage::object::Arguments<manage::object::Host>),
    /// Register the certificate authorities of a tenant's devices, and revoke certificates
    #[command(name = "ca")]
    Authority(manage::object::Arguments<manage::object::Authority>),
    /// Define topic roles: named sets of topic rules for users and devices
    Role(manage::object::Arguments<manage::object::TopicRole>),
    /// Set up a tenant's own JWT and HTTP authenticators
    #[command(name = "authenticator")]
    Method(manage::object::Arguments<manage::object::Method>),
    /// Send a tenant's events to a webhook or to $events topics
    Sink(manage::object::Arguments<manage::object::Sink>),
    /// Show and set the order of a tenant's authenticators
    Chain(manage::chain::Arguments),
    /// Refuse and disconnect clients by identifier, user or network
    Ban(manage::object::BanArguments),
    /// Show the newest records of the audit log
    Audit(manage::audit::Arguments),
    /// Print the plans, tenants, users, API keys, objects and placement rules as a file for `apply`
    ///
    /// The output has the hashes of passwords and secrets.
    Get(manage::state::Get),
    /// Show what `apply` would change
    ///
    /// Exit codes: 2 for a mistake in the file.
    Diff(manage::state::Diff),
    /// Apply a file that declares tenants, users, API keys and placement rules
    ///
    /// What the file does not name stays as it is, unless --prune is given. The whole file is checked before anything
    /// is changed.
    ///
    /// Exit codes: 2 for a mistake in the file.
    Apply(manage::state::Apply),
    /// Check a config file, show the config in force, list all keys
    Config {
        #[command(subcommand)]
        command: ConfigCommand,
    },
    /// Convert the config and the users of another broker
    Import {
        #[command(subcommand)]
        command: crate::import::Command,
    },
    /// Show and change the cluster of a running node
    Cluster(ClusterArguments),
    /// Back up all data of a node into one file
    ///
    /// The node continues to serve clients. The backup has the state of a single moment: sessions with their
    /// subscriptions and queues, retained messages, tenants, and the users file. It does not contain the config and
    /// certificates: keep copies of them yourself.
    ///
    /// The file appears only when it is complete, checked and synced; then it replaces an older file of that name. It
    /// contains the messages of all users, so only its owner can read it. Only root, the user that the node runs as,
    /// and API keys with the role admin can create it.
    ///
    /// With --data, the command reads the folder of a node that is stopped, also one of a cluster that has lost its
    /// majority. Run it as the user that the node runs as.
    ///
    /// Exit codes: 2 config, 3 data folder locked.
    Backup(BackupArguments),
    /// Restore a backup into the data folder of a new node, or one tenant into a running broker
    ///
    /// The data folder must be empty or missing. A node can start from it only after the whole backup was read and checked.
    /// Run this command as the user that the node will run as.
    ///
    /// The new node gets a new id and a new cluster. At its first start, all clients count as just disconnected.
    ///
    /// With `--tenant`, a node that runs takes over the sessions and retained messages of one tenant, and so does its
    /// cluster. It keeps existing sessions and newer retained messages. Only root, the node's own user and API keys with
    /// the role admin can do this.
    ///
    /// Exit codes: 2 config, 3 data folder locked.
    Restore(RestoreArguments),
    /// List, show and disconnect the clients of a running broker
    Client(manage::clients::Arguments),
    /// List, add and remove the subscriptions of clients
    Subscription(manage::subscription::Arguments),
    /// Declare consumer groups with a queue of their own, and see what waits in them
    Group(manage::group::Arguments),
    /// List, read, store and delete retained messages
    Retained(manage::retained::Arguments),
    /// Watch what happens to one client or topic, on all nodes
    ///
    /// Exit code 1 if entries were lost, or a node did not answer at the end.
    Trace(manage::trace::Arguments),
    /// Find out why a client was refused or a message did not arrive
    ///
    /// Exit code 1 if a node did not answer; 0 otherwise, whatever the findings are.
    Explain(manage::explain::Arguments),
    /// Save and choose the addresses and keys of clusters
    Context {
        #[command(subcommand)]
        command: manage::context::Command,
    },
    /// Log in by single sign-on, and save the token in a context
    Login(manage::login::Arguments),
    /// End a login at the issuer, and delete its token from the context
    Logout(manage::login::LogoutArguments),
    /// Check whether a node can run well on this machine
    ///
    /// Checks the config, the data folder, how long the disk needs to sync, the ports, the clock, the limit of open
    /// files, and whether the other nodes of the cluster can be reached. Accepts the flags of `bifrust start`, and can
    /// also run beside a node.
    ///
    /// With --devices and --rate, checks nothing, and prints the memory, disk and settings that such a fleet needs.
    ///
    /// Exit codes: 1 if a node cannot run, 2 config.
    Doctor(Box<crate::doctor::DoctorArguments>),
    /// Try out a cluster on this machine
    Demo {
        #[command(subcommand)]
        command: DemoCommand,
    },
    /// Put load on a broker and measure it
    #[command(disable_help_flag = true)]
    Bench(Box<BenchArguments>),
    /// Print the script that makes a shell complete commands and flags
    #[command(after_help = "Examples:
  bifrust completion bash > /usr/share/bash-completion/completions/bifrust
  source <(bifrust completion zsh)")]
    Completion {
        /// The shell
        shell: clap_complete::Shell,
    },
    /// Write a man page for each command
    Man {
        /// Folder for the pages, such as /usr/local/share/man/man1; created if missing
        #[arg(long, value_name = "DIR")]
        to: PathBuf,
    },
}

/// The arguments of the load, with `--help` alone, because -h is the host.
#[derive(Args, Debug)]
pub(crate) struct BenchArguments {
    /// Print help
    #[arg(long, action = clap::ArgAction::Help)]
    help: Option<bool>,
    #[command(flatten)]
    own: bench::Arguments,
}

impl std::ops::Deref for BenchArguments {
    type Target = bench::Arguments;

    fn deref(&self) -> &bench::Arguments {
        &self.own
    }
}

/// The arguments of `bifrust start`.
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  bifrust start --dev
  bifrust start --dev --tcp 127.0.0.1:0 --ws off --api off --data /tmp/b --ready-file /tmp/ready
  bifrust start --dev --tls 127.0.0.1:8883 --cert cert.pem --key key.pem
  bifrust start --config /etc/bifrust/bifrust.toml
  BIFRUST__LISTEN__TCP=0.0.0.0:1884 bifrust start

SIGTERM or SIGINT stops gracefully, a second one at once. SIGHUP reads the settings again.")]
pub(crate) struct StartArguments {
    #[command(flatten)]
    pub(crate) node: NodeArguments,
    /// File to write once the node serves clients: a JSON object with pid, version and listening addresses
    #[arg(long, value_name = "FILE")]
    pub(crate) ready_file: Option<PathBuf>,
    /// If the data folder is damaged, drop what is damaged and start; acknowledged messages may be lost. For one
    /// start only; in a cluster only if most nodes are damaged, and on one node at a time
    #[arg(long)]
    pub(crate) accept_data_loss: bool,
}

/// The sources of a node's config.
#[derive(Args, Debug)]
pub(crate) struct NodeArguments {
    /// Config file, by default the one that BIFRUST_CONFIG names, else /etc/bifrust/bifrust.toml if it is there
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Data folder, created if missing [default: /var/lib/bifrust for root, else
    /// ~/.local/share/bifrust]
    #[arg(long, value_name = "DIR")]
    pub(crate) data: Option<PathBuf>,
    /// Address for MQTT, or off [default: localhost:1883]
    #[arg(long, value_name = "ADDR:PORT")]
    pub(crate) tcp: Option<String>,
    /// Address for MQTT over WebSocket, or off [default: localhost:8083]
    #[arg(long, value_name = "ADDR:PORT")]
    pub(crate) ws: Option<String>,
    /// Address for MQTT over TLS, with --cert and --key [default: off]
    #[arg(long, value_name = "ADDR:PORT")]
    pub(crate) tls: Option<String>,
    /// Address for MQTT over WebSocket over TLS, with --cert and --key [default: off]
    #[arg(long, value_name = "ADDR:PORT")]
    pub(crate) wss: Option<String>,
    /// PEM file with the certificate and its chain; read again when it changes
    #[arg(long, value_name = "FILE")]
    pub(crate) cert: Option<PathBuf>,
    /// PEM file with the certificate's private key
    #[arg(long, value_name = "FILE")]
    pub(crate) key: Option<PathBuf>,
    /// Address for the management API, health and metrics, or off [default: localhost:8091]
    #[arg(long, value_name = "ADDR:PORT")]
    pub(crate) api: Option<String>,
    /// Accept all clients, on loopback addresses only; a user name TENANT/USER chooses the tenant,
    /// all others are in tenant `dev`. A client may use all topics, unless its user exists and so has topic rules
    #[arg(long)]
    pub(crate) dev: bool,
    /// Like --dev, on any address: every client that reaches the port may do everything
    #[arg(long)]
    pub(crate) dev_insecure: bool,
}

/// The file given by the flag, else the one given by the environment. An empty variable counts as
/// not set, because compose files pass unset variables as empty ones.
pub(crate) fn config_file(flag: &Option<PathBuf>) -> Option<PathBuf> {
    let of_environment = || std::env::var_os("BIFRUST_CONFIG").filter(|name| !name.is_empty());
    flag.clone().or_else(|| of_environment().map(PathBuf::from))
}

impl NodeArguments {
    /// The config file, the environment and these flags.
    pub(crate) fn sources(&self) -> anyhow::Result<Sources> {
        let flags = Flags {
            data: self.data.clone(),
            tcp: self.tcp.clone(),
            ws: self.ws.clone(),
            tls: self.tls.clone(),
            wss: self.wss.clone(),
            cert: self.cert.clone(),
            key: self.key.clone(),
            api: self.api.clone(),
            is_dev: self.dev,
            is_dev_insecure: self.dev_insecure,
        };
        Ok(Sources::of_process(
            config_file(&self.config).as_deref(),
            flags,
        )?)
    }
}

#[derive(Subcommand, Debug)]
pub(crate) enum ConfigCommand {
    /// Check a config file: every mistake with its line, its key and the expected value
    ///
    /// The environment (BIFRUST__SECTION__KEY) counts as for a node that starts here, and the users
    /// file that the config names is read too.
    Check {
        /// Config file
        file: PathBuf,
    },
    /// Show the config that a node would start with, and where each value comes from
    ///
    /// Accepts the flags of `bifrust start`, and prints an equivalent config file.
    Show(Box<NodeArguments>),
    /// List every key with its purpose, accepted values and default
    Keys,
}

#[derive(Subcommand, Debug)]
pub(crate) enum DemoCommand {
    /// Start several nodes that are one broker, open to all users of this machine
    ///
    /// They run until Ctrl-C. Stop or kill one of them to see what its clients notice.
    #[command(after_help = "Examples:
  bifrust demo cluster
  bifrust demo cluster --nodes 5 --data demo
  bifrust demo cluster --group store=3 --group mqtt=2
  bifrust demo cluster --group routes=3 --group sessions,retained=3 --group mqtt=2")]
    Cluster(DemoCluster),
}

#[derive(Args, Debug)]
pub(crate) struct DemoCluster {
    /// Number of nodes that serve clients and store all data
    #[arg(long, value_name = "N", default_value = "3", value_parser = clap::value_parser!(u8).range(1..=9))]
    nodes: u8,
    /// Start N nodes with these roles instead: mqtt, store, sessions, retained, routes; can be repeated
    #[arg(long, value_name = "ROLES=N", conflicts_with = "nodes")]
    group: Vec<Group>,
    /// Loopback address of the first node; the others have the next ones [default: 127.0.1.1; on macOS, all nodes have
    /// 127.0.0.1, and the ports of each are 10 above those of the one before]
    #[arg(long, value_name = "IP", value_parser = loopback)]
    pub(crate) first: Option<Ipv4Addr>,
    /// Folder for data and logs, created if missing [default: a temporary one, deleted at the end]
    #[arg(long, value_name = "DIR")]
    pub(crate) data: Option<PathBuf>,
}

impl DemoCluster {
    /// The groups of nodes, in the order of their addresses.
    pub(crate) fn groups(&self) -> Vec<Group> {
        if self.group.is_empty() {
            vec![Group::standard(self.nodes)]
        } else {
            self.group.clone()
        }
    }
}

/// A loopback address with room for nine nodes from it on.
fn loopback(text: &str) -> Result<Ipv4Addr, String> {
    let address: Ipv4Addr = text.parse().map_err(|_| "no IPv4 address".to_owned())?;
    if address.is_loopback() && address.octets()[3] <= 246 {
        Ok(address)
    } else {
        Err(
            "choose an address from 127.0.0.0 to 127.255.255.246 whose last part is at most 246"
                .to_owned(),
        )
    }
}
