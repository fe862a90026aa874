//! The arguments of `bifrust backup` and `bifrust restore`.

use std::path::PathBuf;

use bifrust_model::TenantName;
use bifrust_node::config::{Flags, Sources};
use clap::{Args, Subcommand};

use super::config_file;
use crate::manage::{Output, Remote};

#[derive(Args, Debug)]
#[command(after_help = "Examples:
  bifrust backup --to /backups/monday.bifrust
  bifrust backup --to s3://backups/monday.bifrust.age --recipients-file keys.txt --rate 20
  bifrust backup --to - | ssh elsewhere 'cat > monday.bifrust'
  bifrust backup --to monday.bifrust --data /var/lib/bifrust
  bifrust restore --from monday.bifrust --data new")]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub(crate) struct BackupArguments {
    #[command(subcommand)]
    pub(crate) command: Option<BackupCommand>,
    /// File to write, s3://BUCKET/KEY, or - for stdout
    #[arg(long, value_name = "FILE", required = true)]
    pub(crate) to: Option<PathBuf>,
    /// Encrypt the backup to this public key of age; can be repeated [default for S3: backup.recipients of the config]
    #[arg(short, long, value_name = "KEY")]
    pub(crate) recipient: Vec<String>,
    /// Encrypt the backup to the public keys in this file; can be repeated
    #[arg(short = 'R', long, value_name = "FILE")]
    pub(crate) recipients_file: Vec<PathBuf>,
    /// Upload to S3 without encryption, so that everyone who can read the bucket can read all messages
    #[arg(long, conflicts_with_all = ["recipient", "recipients_file"])]
    pub(crate) unencrypted: bool,
    /// Write only this tenant, with its users, keys, quotas and objects, for `restore --tenant`
    #[arg(long, value_name = "NAME", value_parser = TenantName::new)]
    pub(crate) tenant: Option<TenantName>,
    /// Highest number of MiB copied per second, so that the disk has time for clients [default: no
    /// limit]
    #[arg(long, value_name = "MIB", value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) rate: Option<u32>,
    /// Read the data folder of a stopped node instead of asking a running one
    #[arg(long, value_name = "DIR", conflicts_with_all = ["api", "api_key_file", "cafile", "context"])]
    pub(crate) data: Option<PathBuf>,
    /// Config file that names the users file for --data, and the S3 server; by default as for `bifrust start`
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Write a backup even if the folder has only a part of its cluster's data
    #[arg(long, requires = "data")]
    pub(crate) incomplete: bool,
    #[command(flatten)]
    pub(crate) remote: Remote,
}

impl BackupArguments {
    /// The config for a stopped node, and for S3.
    pub(crate) fn sources(&self) -> anyhow::Result<Sources> {
        sources_of_folder(&self.config, &self.data)
    }
}

#[derive(Subcommand, Debug)]
pub(crate) enum BackupCommand {
    /// List the backups in a bucket or a folder
    #[command(after_help = "Examples:
  bifrust backup list
  bifrust backup list --from s3://backups/mqtt")]
    List {
        /// s3://BUCKET/PREFIX or a folder [default: backup.target of the config]
        #[arg(long, value_name = "FOLDER")]
        from: Option<PathBuf>,
        #[command(flatten)]
        config: ConfigForS3,
        #[command(flatten)]
        output: Output,
    },
    /// Read and check a whole backup without restoring it
    #[command(after_help = "Examples:
  bifrust backup verify --from monday.bifrust
  bifrust backup verify --from s3://backups/mqtt --newest --identity backup.key")]
    Verify {
        #[command(flatten)]
        backup: StoredBackup,
        #[command(flatten)]
        config: ConfigForS3,
    },
}

#[derive(Args, Debug)]
pub(crate) struct ConfigForS3 {
    /// Config file that names the S3 server, by default as for `bifrust start`
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
}

impl ConfigForS3 {
    pub(crate) fn sources(&self) -> anyhow::Result<Sources> {
        sources_of_folder(&self.config, &None)
    }
}

#[derive(Args, Debug)]
pub(crate) struct StoredBackup {
    /// File of the backup, s3://BUCKET/KEY, or - for stdin; with --newest, a folder or s3://BUCKET/PREFIX
    #[arg(long, value_name = "FILE")]
    pub(crate) from: PathBuf,
    /// Take the newest scheduled backup there; if several clusters have some, list these instead
    #[arg(long)]
    pub(crate) newest: bool,
    /// With --newest: the id of the cluster, or its beginning
    #[arg(long, value_name = "ID", requires = "newest")]
    pub(crate) cluster: Option<String>,
    /// File with a private key of age, for an encrypted backup; can be repeated
    #[arg(short, long, value_name = "FILE")]
    pub(crate) identity: Vec<PathBuf>,
}

fn sources_of_folder(config: &Option<PathBuf>, data: &Option<PathBuf>) -> anyhow::Result<Sources> {
    let flags = Flags {
        data: data.clone(),
        ..Flags::default()
    };
    Ok(Sources::of_process(config_file(config).as_deref(), flags)?)
}

#[derive(Args, Debug)]
#[command(group = clap::ArgGroup::new("node").args(["api", "api_key_file", "cafile", "context"]).multiple(true).requires("tenant"))]
#[command(after_help = "Examples:
  bifrust restore --from monday.bifrust --data /var/lib/bifrust
  bifrust restore --from monday.bifrust --config /etc/bifrust/bifrust.toml
  bifrust restore --from s3://backups/mqtt --newest --identity backup.key
  ssh elsewhere cat monday.bifrust | bifrust restore --from - --data new
  bifrust restore --from monday.bifrust --tenant acme")]
pub(crate) struct RestoreArguments {
    #[command(flatten)]
    pub(crate) backup: StoredBackup,
    /// Restore only this tenant, into a running node and its cluster: its sessions and retained
    /// messages
    #[arg(long, value_name = "NAME", value_parser = TenantName::new, conflicts_with = "data")]
    pub(crate) tenant: Option<TenantName>,
    /// Also restore the tenant's plan, settings, quotas, users, keys and objects, unless they exist
    #[arg(long, requires = "tenant")]
    pub(crate) all: bool,
    /// Give all topics to the users and CAs without rules in a backup of release 0.5.0 or earlier [default: no topic]
    #[arg(long)]
    pub(crate) all_topics: bool,
    /// Config file of the new node, which also names the S3 server; by default as for `bifrust start`
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Data folder of the new node, created if missing [default: that of the config, as for `bifrust start`]
    #[arg(long, value_name = "DIR")]
    pub(crate) data: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) remote: Remote,
}

impl RestoreArguments {
    /// The config of the new node.
    pub(crate) fn sources(&self) -> anyhow::Result<Sources> {
        sources_of_folder(&self.config, &self.data)
    }
}
