//! Which node a command asks, and with which key.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use bifrust_node::config::Sources;
use clap::Args;

use super::client::Client;
use super::context::{Context, Contexts};
use super::credential::Credential;
use super::wire::Target;

/// The HTTP port of a node with the default config.
const LOCAL: &str = "127.0.0.1:8091";

/// The flags that choose a node.
#[derive(Args, Debug, Default)]
#[command(next_help_heading = "Connection to the node")]
pub(crate) struct Remote {
    /// HTTP port of the node, as HOST:PORT or https://HOST:PORT [default: BIFRUST_API, else that of the current
    /// context, else 127.0.0.1:8091]
    #[arg(long, value_name = "ADDR:PORT", global = true, value_parser = checked_address)]
    api: Option<String>,
    /// File with an API key; BIFRUST_API_KEY may hold the key instead. On the node's machine, root and the node's user
    /// need none
    #[arg(long, value_name = "FILE", global = true)]
    api_key_file: Option<PathBuf>,
    /// PEM file with the CAs that may have signed the node's certificate [default: the system's CAs]
    #[arg(long, value_name = "FILE", global = true)]
    cafile: Option<PathBuf>,
    /// Use the address and key that `bifrust context add` saved under this name [default: BIFRUST_CONTEXT]
    #[arg(long, value_name = "NAME", global = true, conflicts_with = "api")]
    context: Option<String>,
}

pub(super) fn checked_address(text: &str) -> Result<String, String> {
    let checked = Target::parse(text).map(|_| text.to_owned());
    checked.map_err(|error| error.to_string())
}

/// An empty variable counts as not set, because compose files pass unset variables as empty ones.
pub(super) fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

/// The key in the file, else the one in the environment.
pub(super) fn given_key(file: Option<&Path>) -> anyhow::Result<Option<String>> {
    let (text, source) = match (file, variable("BIFRUST_API_KEY")) {
        (Some(path), _) => (read_text(path)?, path.display().to_string()),
        (None, Some(key)) => (key, "BIFRUST_API_KEY".to_owned()),
        (None, None) => return Ok(None),
    };
    let key = text.trim();
    ensure!(
        !key.is_empty() && key.bytes().all(|byte| byte.is_ascii_graphic()),
        "{source} must contain only the API key that `bifrust key create` printed"
    );
    Ok(Some(key.to_owned()))
}

pub(super) fn read_text(path: &Path) -> anyhow::Result<String> {
    let bytes = std::fs::File::open(path)
        .and_then(bifrust_text::text_file::read_small)
        .with_context(|| format!("cannot read {}", path.display()))?;
    let text = bifrust_providers::decode_text(bytes);
    text.map_err(|error| anyhow::anyhow!("{}:{}: {}", path.display(), error.line, error.message))
}

impl Remote {
    /// The node that runs with this config on this machine.
    pub(crate) fn of_config(sources: &Sources) -> anyhow::Result<Self> {
        Ok(Self {
            api: Some(super::health::local_address(sources.api_address()?)?.to_string()),
            ..Self::default()
        })
    }

    /// Whether one of the flags was given.
    pub(crate) fn is_given(&self) -> bool {
        self.api.is_some()
            || self.api_key_file.is_some()
            || self.cafile.is_some()
            || self.context.is_some()
    }

    /// The client of the chosen node. It connects with its first request.
    pub(crate) fn client(&self) -> anyhow::Result<Client> {
        let current = || {
            let all = Contexts::read()?;
            all.current
                .clone()
                .map(|name| Chosen::saved(&all, name))
                .transpose()
        };
        self.client_of(self.named()?.map_or_else(current, |it| Ok(Some(it)))?)
    }

    /// The client for `cluster`, `backup` and `restore`. They ignore the current context: without flags, they have always
    /// meant the node on this machine, and must not stop another one.
    pub(crate) fn client_of_own_node(&self) -> anyhow::Result<Client> {
        self.client_of(self.named()?)?.or_local()
    }

    fn client_of(&self, chosen: Option<Chosen>) -> anyhow::Result<Client> {
        let Chosen {
            mut context,
            credential,
        } = chosen.unwrap_or_else(|| Chosen::at(LOCAL.to_owned()));
        context.cafile = self.cafile.clone().or(context.cafile);
        let target = context.target()?;
        // The key of a context wins over the environment, whose key may be meant for another cluster.
        let credential = match (&self.api_key_file, credential) {
            (None, Some(credential)) => Some(credential),
            (file, _) => given_key(file.as_deref())?.map(Credential::Key),
        };
        Client::new(target, credential)
    }

    /// The node that a flag names, else the environment. The key of a context is only ever sent to the address of that
    /// context.
    fn named(&self) -> anyhow::Result<Option<Chosen>> {
        if let Some(api) = &self.api {
            return Ok(Some(Chosen::at(api.clone())));
        }
        if let Some(name) = self.context.clone().or_else(|| variable("BIFRUST_CONTEXT")) {
            return Chosen::saved(&Contexts::read()?, name).map(Some);
        }
        Ok(variable("BIFRUST_API").map(Chosen::at))
    }
}

/// A node, with the key or token that is saved for it.
struct Chosen {
    context: Context,
    credential: Option<Credential>,
}

impl Chosen {
    fn at(api: String) -> Self {
        Self {
            context: Context::at(api),
            credential: None,
        }
    }

    fn saved(all: &Contexts, name: String) -> anyhow::Result<Self> {
        let mut context = all.named(&name)?.clone();
        let token =
            (context.token.take()).map(|token| Credential::Token(name, Box::new(token.into())));
        let credential = context.key.take().map(Credential::Key).or(token);
        Ok(Self {
            context,
            credential,
        })
    }
}
