//! `bifrust certificate`: renews the certificates in the folder of `bifrust init`, and adds nodes to that folder.
//!
//! ```text
//! folder -> nodes, signer -> renew    -> replace
//!                         -> add_node -> node_config, files
//! ```
//!
//! All checks and signatures come before the first write, so a mistake changes no file.

mod add_node;
mod node_config;
mod nodes;
mod renew;
mod replace;
mod signer;

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::SystemTime;

use anyhow::Context as _;
use bifrust_text::text_file::{decode_text, read_small};
use clap::{Args, Subcommand};
use rcgen::KeyPair;

use self::nodes::StoredNode;
use self::signer::Signer;
use super::certificates::Authority;
use super::files::Files;
use super::host::{Host, checked_name};
use super::{AUTHORITY, AUTHORITY_KEY};

#[derive(Subcommand, Debug)]
pub(crate) enum Command {
    /// Sign a new certificate for each node, with the names of its present one
    ///
    /// Each file is replaced in one step, and keeps its owner and mode. The previous file stays beside it, with .old
    /// added to its name. A running node loads the new files within a second, and keeps its connections.
    #[command(after_help = "Examples:
  bifrust certificate renew etc
  bifrust certificate renew /etc/bifrust --ca-key /media/safe/ca.key
  bifrust certificate renew etc --ca next/ca.pem --change-ca")]
    Renew {
        #[command(flatten)]
        folder: Folder,
        /// Also give each node a new private key
        #[arg(long)]
        new_key: bool,
        /// Sign with another CA than before, and create new keys. Clients that do not trust that CA yet cannot connect
        #[arg(long)]
        change_ca: bool,
    },
    /// Write the folder of a further node of the cluster, with its config and certificate
    ///
    /// The config, the users file and the cluster key are copies from another node's folder. The certificate also gets
    /// the names that all other nodes share. The command never replaces a file.
    #[command(after_help = "Examples:
  bifrust certificate add-node etc --host d.example.com
  bifrust certificate add-node etc --host d.example.com=10.0.0.4")]
    AddNode(NewNode),
    /// Create a certificate authority that can replace the present one
    NewCa {
        /// Folder for ca.pem and ca.key; created if missing
        #[arg(value_name = "DIR")]
        to: PathBuf,
    },
}

#[derive(Args, Debug)]
pub(crate) struct NewNode {
    #[command(flatten)]
    folder: Folder,
    /// Host name or IP address at which clients reach the node. With NAME=IP, the other nodes reach it at that address
    #[arg(long, value_name = "NAME[=IP]")]
    host: Host,
}

#[derive(Args, Debug)]
pub(crate) struct Folder {
    /// The folder that `bifrust init` wrote, or the folder of one node
    #[arg(value_name = "DIR")]
    path: PathBuf,
    /// A further name or address that clients use, such as the name of a load balancer; may be given more than once
    #[arg(long, value_name = "NAME", value_delimiter = ',', value_parser = checked_name)]
    alias: Vec<String>,
    /// PEM file with the certificate of the CA [default: ca.pem in DIR]
    #[arg(long, value_name = "FILE")]
    ca: Option<PathBuf>,
    /// PEM file with the private key of the CA [default: ca.key, beside the certificate of the CA]
    #[arg(long, value_name = "FILE")]
    ca_key: Option<PathBuf>,
}

impl Folder {
    /// Returns at least one node.
    fn open(&self) -> anyhow::Result<(Vec<StoredNode>, Signer)> {
        let nodes = nodes::find(&self.path)?;
        let ca = (self.ca.clone()).unwrap_or_else(|| self.path.join(AUTHORITY));
        let key = (self.ca_key.clone()).unwrap_or_else(|| ca.with_file_name(AUTHORITY_KEY));
        let signer = Signer::read(&ca, &key, SystemTime::now())?;
        Ok((nodes, signer))
    }
}

pub(crate) fn run(command: &Command) -> anyhow::Result<ExitCode> {
    let text = match command {
        Command::Renew {
            folder,
            new_key,
            change_ca,
        } => renew::run(folder, *new_key || *change_ca, *change_ca)?,
        Command::AddNode(node) => add_node::run(&node.folder, &node.host)?,
        Command::NewCa { to } => new_authority(to)?,
    };
    std::io::stdout().write_all(text.as_bytes())?;
    Ok(ExitCode::SUCCESS)
}

fn new_authority(folder: &Path) -> anyhow::Result<String> {
    let (authority, mut files) = (Authority::new()?, Files::default());
    files.add(folder.join(AUTHORITY), authority.certificate());
    files.add_secret(folder.join(AUTHORITY_KEY), authority.key());
    files.write_or("choose another folder")?;
    Ok(files.listing()
        + "\nLet all clients trust both the present CA and this one, before you run `bifrust certificate renew` with \
           --change-ca.\nSee docs/operating/certificates.md.\n")
}

fn read_text(path: &Path) -> anyhow::Result<String> {
    let text = || {
        anyhow::Ok(decode_text(
            std::fs::File::open(path).and_then(read_small)?,
        )?)
    };
    text().with_context(|| format!("cannot read {}", path.display()))
}

/// rcgen signs only with keys that it has parsed itself. `if_unreadable` says what to do without the file.
fn read_key(path: &Path, if_unreadable: &str) -> anyhow::Result<KeyPair> {
    let text = read_text(path).map_err(|error| anyhow::anyhow!("{error:#}; {if_unreadable}"))?;
    KeyPair::from_pem(&text).ok().with_context(|| {
        format!(
            "{0} is not a private key as `bifrust init` writes it; if it is encrypted or has another format, convert it \
             with: openssl pkey -in {0} -out NEW.key",
            path.display()
        )
    })
}
