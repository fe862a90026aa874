//! `bifrust init`: writes a secure config for one node or three, with everything that it needs to start.
//!
//! ```text
//! arguments -> hosts -> certificates, config, users -> files -> next steps
//! ```
//!
//! All files are made in memory first, so a mistake in the arguments leaves nothing behind.

mod certificates;
mod config;
mod files;
mod host;
mod next_steps;
pub(crate) mod upkeep;

use std::fmt::Write as _;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::anyhow;
use bifrust_model::tenant_of;
use bifrust_providers::{User, UserFile, all_topics, hash_password};
use clap::Args;
use clap::error::ErrorKind;

use self::certificates::{Authority, GivenCertificate};
use self::files::Files;
use self::host::Host;
use crate::password;

const CONFIG: &str = "bifrust.toml";
const USERS: &str = "users.toml";
const CERTIFICATE: &str = "server.pem";
const KEY: &str = "server.key";
const CLUSTER_KEY: &str = "cluster.key";
const AUTHORITY: &str = "ca.pem";
const AUTHORITY_KEY: &str = "ca.key";
const PASSWORD: &str = "first-user.password";

#[derive(Args, Debug)]
#[command(after_help = "Examples:
  bifrust init --to etc
  bifrust init --to etc --host mqtt.example.com --user alice
  bifrust init --to etc --host mqtt.example.com --cert fullchain.pem --key privkey.pem
  bifrust init --to etc --host a.example.com,b.example.com,c.example.com --alias mqtt.example.com")]
pub(crate) struct Arguments {
    /// Folder for the files; created if missing. Each node of a cluster gets a folder in it
    #[arg(long, value_name = "DIR")]
    to: PathBuf,
    /// Host name or IP address at which clients reach the node; give three for a cluster. With NAME=IP, the other nodes
    /// reach it at that address. A node with a loopback address serves only its own machine
    #[arg(
        long,
        value_name = "NAME[=IP]",
        value_delimiter = ',',
        default_value = "localhost"
    )]
    host: Vec<Host>,
    /// A further name or address that clients use, such as that of a load balancer; may be given more than once
    #[arg(long, value_name = "NAME", value_delimiter = ',', value_parser = host::checked_name)]
    alias: Vec<String>,
    /// Use this PEM file with a certificate and its chain instead of creating one
    #[arg(long, value_name = "FILE", requires = "key")]
    cert: Option<PathBuf>,
    /// PEM file with the private key of --cert
    #[arg(long, value_name = "FILE", requires = "cert")]
    key: Option<PathBuf>,
    /// The first user, who may use all topics of its tenant, as clients name it: NAME, or TENANT/NAME for another tenant than the default one
    #[arg(long, value_name = "USER", default_value = "client", value_parser = Login::parse)]
    user: Login,
    /// File with the password of the first user [default: a random password, saved as first-user.password]
    #[arg(long, value_name = "FILE")]
    password_file: Option<PathBuf>,
    /// Data folder of each node; the systemd service needs /var/lib/bifrust [default: data, beside the config; in the image, its volume]
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
}

/// The first user.
#[derive(Clone, Debug)]
struct Login {
    /// The user name that its clients send.
    text: String,
    tenant: String,
    name: String,
}

impl Login {
    fn parse(text: &str) -> Result<Self, &'static str> {
        let is_valid = |name: &str| !name.is_empty() && !name.contains(char::is_control);
        let named = (tenant_of(text, None).filter(|it| is_valid(it.user))).ok_or(
            "write NAME or TENANT/NAME; a tenant name has up to 64 letters, digits, '.', '_' and '-'",
        )?;
        Ok(Self {
            text: text.to_owned(),
            tenant: named.tenant.to_string(),
            name: named.user.to_owned(),
        })
    }
}

/// Where the certificates of the nodes come from.
enum Certificates {
    Created(Box<Authority>),
    Given(GivenCertificate),
}

/// A node whose files are prepared.
struct Node<'a> {
    host: &'a Host,
    folder: PathBuf,
    /// A name that its certificate is valid for.
    name_for_clients: &'a str,
}

impl Arguments {
    fn is_cluster(&self) -> bool {
        self.host.len() > 1
    }

    fn password_path(&self) -> PathBuf {
        (self.password_file.clone()).unwrap_or_else(|| self.to.join(PASSWORD))
    }
}

pub(crate) fn run(arguments: &Arguments) -> anyhow::Result<ExitCode> {
    if let Err(mistake) = host::check_together(&arguments.host) {
        clap::Error::raw(ErrorKind::ValueValidation, format!("--host: {mistake}\n")).exit();
    }
    let mut files = Files::default();
    let certificates = match arguments.cert.as_deref().zip(arguments.key.as_deref()) {
        Some((cert, key)) => Certificates::Given(GivenCertificate::read(cert, key)?),
        None => {
            let authority = Authority::new()?;
            files.add(arguments.to.join(AUTHORITY), authority.certificate());
            files.add_secret(arguments.to.join(AUTHORITY_KEY), authority.key());
            Certificates::Created(Box::new(authority))
        }
    };
    let users = first_user(arguments, &mut files)?;
    let cluster_key = random_hex::<32>()?;
    let mut nodes = Vec::new();
    for host in &arguments.host {
        let node = prepare(arguments, host, &certificates, &mut files)?;
        files.add_secret(node.folder.join(USERS), users.clone());
        if arguments.is_cluster() {
            files.add_secret(node.folder.join(CLUSTER_KEY), format!("{cluster_key}\n"));
        }
        nodes.push(node);
    }
    files.write()?;
    let text = files.listing() + &next_steps::text(arguments, &nodes);
    std::io::stdout().write_all(text.as_bytes())?;
    Ok(ExitCode::SUCCESS)
}

/// Adds the config and the certificate of one node.
fn prepare<'a>(
    arguments: &'a Arguments,
    host: &'a Host,
    certificates: &Certificates,
    files: &mut Files,
) -> anyhow::Result<Node<'a>> {
    let folder = if arguments.is_cluster() {
        arguments.to.join(&host.name)
    } else {
        arguments.to.clone()
    };
    let (name_for_clients, cert, key) = match certificates {
        Certificates::Created(authority) => {
            let (certificate, key) = authority.issue(host, &arguments.alias)?;
            files.add(folder.join(CERTIFICATE), certificate);
            files.add_secret(folder.join(KEY), key);
            (host.name.as_str(), Path::new(CERTIFICATE), Path::new(KEY))
        }
        Certificates::Given(given) => {
            let name = given.name_for_clients(host, &arguments.alias)?;
            (name, given.cert.as_path(), given.key.as_path())
        }
    };
    let node = Node {
        host,
        folder,
        name_for_clients,
    };
    files.add(
        node.folder.join(CONFIG),
        config::text(arguments, &node, cert, key)?,
    );
    Ok(node)
}

/// Returns the text of the users file. All nodes get this one text, because a second hash of the password would differ,
/// and nodes warn if their users files do.
fn first_user(arguments: &Arguments, files: &mut Files) -> anyhow::Result<String> {
    let password = match &arguments.password_file {
        Some(file) => password::read(Some(file))?,
        None => {
            let password = random_hex::<16>()?;
            files.add_secret(arguments.password_path(), format!("{password}\n"));
            password.into_bytes()
        }
    };
    let user = User {
        tenant: arguments.user.tenant.clone(),
        name: arguments.user.name.clone(),
        password: hash_password(&password)?,
        scram: None,
        publish: Some(all_topics()),
        subscribe: Some(all_topics()),
        acl: None,
        bind_client_id: None,
        default_roles_only: false,
    };
    Ok(UserFile::new(USERS).format(&[user])?)
}

fn random_hex<const BYTES: usize>() -> anyhow::Result<String> {
    let mut bytes = [0; BYTES];
    getrandom::fill(&mut bytes)
        .map_err(|error| anyhow!("the system gives no random numbers: {error}"))?;
    Ok(bytes.iter().fold(String::new(), |mut text, byte| {
        let _ = write!(text, "{byte:02x}"); // Writing to a string cannot fail.
        text
    }))
}
