//! `bifrust context`: saved addresses, keys and tokens of clusters.

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Context as _, anyhow};
use clap::Subcommand;
use serde::{Deserialize, Serialize};

use super::remote::{checked_address, given_key, read_text, variable};
use super::token::Token;
use super::wire::Target;
use super::{Output, columns};

#[derive(Subcommand, Debug)]
pub(crate) enum Command {
    /// Save the address and key of a cluster under a name, or replace them
    Add {
        /// Name of the context
        name: String,
        /// HTTP port of a node, as HOST:PORT or https://HOST:PORT
        #[arg(long, value_name = "ADDR:PORT", value_parser = checked_address)]
        api: String,
        /// File with the API key, which is copied; BIFRUST_API_KEY may hold the key instead
        #[arg(long, value_name = "FILE")]
        api_key_file: Option<PathBuf>,
        /// PEM file with the CAs that may have signed the node's certificate
        #[arg(long, value_name = "FILE")]
        cafile: Option<PathBuf>,
    },
    /// Choose the context of commands that name none, except `cluster`, `backup` and `restore`
    Use {
        /// Name of the context; without one, commands ask the node on this machine
        name: Option<String>,
    },
    /// List the contexts, without their keys
    List(Output),
    /// Remove a context, and end its login at the issuer
    Remove {
        /// Name of the context
        name: String,
    },
}

/// How to reach one cluster.
#[derive(Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Context {
    pub(super) api: String,
    pub(super) key: Option<String>,
    pub(super) cafile: Option<PathBuf>,
    /// From `bifrust login`, in the place of a key.
    pub(super) token: Option<Token>,
}

impl Context {
    /// A node without credentials.
    pub(super) fn at(api: String) -> Self {
        Self {
            api,
            key: None,
            cafile: None,
            token: None,
        }
    }

    pub(super) fn target(&self) -> anyhow::Result<Target> {
        let mut target = Target::parse(&self.api)
            .with_context(|| format!("{:?} is not the address of a node", self.api))?;
        target.cafile.clone_from(&self.cafile);
        target.has_tls |= target.cafile.is_some();
        Ok(target)
    }
}

/// The content of the file.
#[derive(Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Contexts {
    pub(super) current: Option<String>,
    pub(super) contexts: BTreeMap<String, Context>,
}

fn file() -> Option<PathBuf> {
    let in_home = || Some(PathBuf::from(variable("HOME")?).join(".config"));
    let folder = variable("XDG_CONFIG_HOME")
        .map(PathBuf::from)
        .or_else(in_home);
    Some(folder?.join("bifrust/contexts.toml"))
}

fn file_to_write() -> anyhow::Result<PathBuf> {
    let path =
        file().context("contexts are saved below HOME or XDG_CONFIG_HOME; set one of them")?;
    let folder = path.parent().map(fs::create_dir_all).transpose();
    folder.with_context(|| format!("cannot write {}", path.display()))?;
    Ok(path)
}

impl Contexts {
    /// Waits until no other command changes the contexts. They wait in turn until the result is dropped.
    pub(super) fn lock() -> anyhow::Result<File> {
        let path = file_to_write()?.with_extension("lock");
        let file = OpenOptions::new()
            .append(true)
            .create(true)
            .mode(0o600)
            .open(&path);
        let locked = file.and_then(|file| file.lock().map(|()| file));
        locked.with_context(|| format!("cannot lock {}", path.display()))
    }

    pub(super) fn read() -> anyhow::Result<Self> {
        let Some(path) = file().filter(|path| path.exists()) else {
            return Ok(Self::default());
        };
        let text = read_text(&path)?;
        // Not the whole error, which quotes a line that may hold a key.
        toml::from_str(&text).map_err(|error| {
            let before = text.get(..error.span().map_or(0, |span| span.start));
            let line = before.unwrap_or_default().matches('\n').count() + 1;
            anyhow!("{}:{line}: {}", path.display(), error.message())
        })
    }

    /// Replaces the file, which only its owner may read.
    pub(super) fn write(&self) -> anyhow::Result<()> {
        let path = file_to_write()?;
        let text = toml::to_string(self)?;
        let new = path.with_extension(format!("{}.new", std::process::id()));
        let write = || {
            let mut file = OpenOptions::new()
                .write(true)
                .create_new(true)
                .mode(0o600)
                .open(&new)?;
            file.write_all(text.as_bytes())?;
            file.sync_all()?;
            fs::rename(&new, &path)
        };
        write().with_context(|| format!("cannot write {}", path.display()))
    }

    pub(super) fn named(&self, name: &str) -> anyhow::Result<&Context> {
        let found = self.contexts.get(name);
        found.with_context(|| {
            format!("there is no context {name:?}; `bifrust context list` shows them")
        })
    }

    /// The name of the context that a command is about, if it has any.
    pub(super) fn chosen(&self, flag: Option<&str>) -> Option<String> {
        (flag.map(str::to_owned))
            .or_else(|| variable("BIFRUST_CONTEXT"))
            .or_else(|| self.current.clone())
    }

    pub(super) fn token_mut(&mut self, name: &str) -> Option<&mut Token> {
        self.contexts.get_mut(name)?.token.as_mut()
    }

    fn list(&self, output: &Output) -> anyhow::Result<()> {
        let rows = self.contexts.iter().map(|(name, context)| Row {
            api: context.api.clone(),
            cafile: context.cafile.clone(),
            has_key: context.key.is_some(),
            has_token: context.token.is_some(),
            is_current: self.current.as_ref() == Some(name),
            name: name.clone(),
        });
        let columns = columns!(|it: Row| "NAME" => it.name, "API" => it.api, "KEY" => it.has_key, "CURRENT" => it.is_current, "TOKEN" => it.has_token);
        output.table(&rows.collect::<Vec<_>>(), columns, "no contexts")
    }
}

/// A context as it is listed.
#[derive(Serialize)]
struct Row {
    api: String,
    cafile: Option<PathBuf>,
    has_key: bool,
    has_token: bool,
    is_current: bool,
    name: String,
}

pub(crate) fn run(command: &Command) -> anyhow::Result<ExitCode> {
    let _lock = (!matches!(command, Command::List(_)))
        .then(Contexts::lock)
        .transpose()?;
    let mut all = Contexts::read()?;
    let mut dropped = None;
    match command {
        Command::List(output) => return all.list(output).map(|()| ExitCode::SUCCESS),
        Command::Add {
            name,
            api,
            api_key_file,
            cafile,
        } => {
            let context = Context {
                api: api.clone(),
                key: given_key(api_key_file.as_deref())?,
                cafile: cafile.as_ref().map(std::path::absolute).transpose()?,
                token: None,
            };
            dropped = all.contexts.insert(name.clone(), context);
        }
        Command::Use { name } => {
            all.current.clone_from(name);
            name.as_deref().map(|name| all.named(name)).transpose()?;
        }
        Command::Remove { name } => {
            all.named(name)?;
            dropped = all.contexts.remove(name);
            all.current.take_if(|current| current == name);
        }
    }
    all.write()?;
    if let Some(token) = dropped.and_then(|it| it.token) {
        token.discard();
    }
    Ok(ExitCode::SUCCESS)
}
