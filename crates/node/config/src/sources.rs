//! The sources of the configuration, and their merging.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use crate::keys::listener;
use crate::problem::{Place, Problem, Problems};
use crate::values::Values;
use crate::{Config, Effective, assemble, document, environment, keys, retired};

/// The config file that is read if none is named.
pub const DEFAULT_FILE: &str = "/etc/bifrust/bifrust.toml";

/// Room for the sections of thousands of tenants.
const FILE_BYTES_MAX: u64 = 32 << 20;

/// Options of the command line.
#[derive(Clone, Debug, Default)]
pub struct Flags {
    /// The data folder.
    pub data: Option<PathBuf>,
    /// The TCP listener.
    pub tcp: Option<String>,
    /// The WebSocket listener.
    pub ws: Option<String>,
    /// The TLS listener.
    pub tls: Option<String>,
    /// The WebSocket listener over TLS.
    pub wss: Option<String>,
    /// The certificate of the TLS and WSS listeners.
    pub cert: Option<PathBuf>,
    /// The private key of the TLS and WSS listeners.
    pub key: Option<PathBuf>,
    /// The HTTP port.
    pub api: Option<String>,
    /// Development mode.
    pub is_dev: bool,
    /// Development mode on any address.
    pub is_dev_insecure: bool,
}

/// A valid configuration with its warnings.
#[derive(Debug)]
#[non_exhaustive]
pub struct Loaded {
    /// The config.
    pub config: Config,
    /// Warnings for the operator.
    pub warnings: Problems,
    /// Each value in force, in the form of a config file.
    pub effective: Vec<Effective>,
}

/// All sources of the configuration.
#[derive(Clone, Debug, Default)]
pub struct Sources {
    /// The config file's name and text, if there is one.
    pub file: Option<(PathBuf, String)>,
    /// The environment.
    pub environment: Vec<(String, String)>,
    /// The command line.
    pub flags: Flags,
}

impl Sources {
    /// Reads the named config file, or the default one if it exists, and the environment of this
    /// process.
    pub fn of_process(file: Option<&Path>, flags: Flags) -> Result<Self, Problems> {
        let path = file.unwrap_or_else(|| Path::new(DEFAULT_FILE));
        let problem = |line, message| {
            Problems::one(Problem {
                place: Place::Line(path.to_owned(), line),
                key: String::new(),
                message,
            })
        };
        let read = |file| bifrust_text::text_file::read_at_most(file, FILE_BYTES_MAX);
        let text = match std::fs::File::open(path).and_then(read) {
            Ok(bytes) => {
                let text = bifrust_providers::decode_text(bytes);
                let text = text.map_err(|error| problem(error.line, error.to_string()))?;
                Some((path.to_owned(), text))
            }
            Err(error) if file.is_none() && error.kind() == std::io::ErrorKind::NotFound => None,
            Err(error) => return Err(problem(0, format!("cannot be read: {error}"))),
        };
        Ok(Self {
            file: text,
            environment: environment::of_process().map_err(Problems::one)?,
            flags,
        })
    }

    /// Merges all sources. Returns their values, their mistakes, and a warning about the environment.
    fn read(&self) -> (Values, Vec<Problem>, Option<Problem>) {
        let mut keys = keys::known();
        keys.extend(retired::keys());
        let mut problems = Vec::new();
        let mut values = Values::default();
        if let Some((path, text)) = &self.file {
            document::read(path, text, &keys, &mut values, &mut problems);
        }
        let unset = environment::read(&self.environment, &keys, &mut values, &mut problems);
        self.flags.read(&keys, &mut values, &mut problems);
        (values, problems, unset)
    }

    /// The address of the HTTP port; `None` if it is off. Reads no other file, and ignores the mistakes that cannot
    /// affect the address: a running node does not notice them either.
    pub fn api_address(&self) -> Result<Option<SocketAddr>, Problems> {
        let (values, mut problems, _) = self.read();
        let is_given = values.get(keys::API_ADDRESS).is_some();
        problems.retain(|problem| {
            // A syntax error or a misspelt key may hide the address, and another node may have the default one.
            let is_syntax = problem.key.is_empty() && matches!(problem.place, Place::Line(..));
            let may_hide = is_syntax || problem.key.starts_with("api");
            problem.key == keys::API_ADDRESS || (may_hide && !is_given)
        });
        if problems.is_empty() {
            Ok(assemble::api_address(&values))
        } else {
            Err(Problems(problems))
        }
    }

    /// Checks everything and puts it together.
    pub fn load(&self) -> Result<Loaded, Problems> {
        let (mut values, mut problems, unset) = self.read();
        let retired_keys = retired::remove(&mut values, &mut problems);
        let mut loaded = assemble::assemble(self, &values, problems)?;
        loaded.config.auth.had_deny_without_rules =
            (retired_keys.iter()).any(|key| key == retired::DENY_WITHOUT_RULES);
        loaded.warnings.0.extend(unset);
        if let Some((path, text)) = &self.file
            && text.trim().is_empty()
        {
            loaded.warnings.0.push(Problem {
                place: Place::Line(path.clone(), 0),
                key: String::new(),
                message: "is empty, so every key has its default".to_owned(),
            });
        }
        Ok(loaded)
    }
}

impl Flags {
    fn read(&self, keys: &[keys::Key], values: &mut Values, problems: &mut Vec<Problem>) {
        let text = |path: &Option<PathBuf>| path.as_ref().map(|path| path.display().to_string());
        let (data, cert, key) = (text(&self.data), text(&self.cert), text(&self.key));
        let texts = [
            ("--data", keys::DATA, &data),
            ("--tcp", keys::LISTEN_TCP, &self.tcp),
            ("--ws", keys::LISTEN_WS, &self.ws),
            ("--tls", keys::LISTEN_TLS, &self.tls),
            ("--wss", keys::LISTEN_WSS, &self.wss),
            ("--cert", &listener::for_all(listener::CERT), &cert),
            ("--key", &listener::for_all(listener::KEY), &key),
            ("--api", keys::API_ADDRESS, &self.api),
        ];
        for (flag, key, text) in texts {
            if let (Some(text), Some(known)) = (text, keys.iter().find(|k| k.path == key)) {
                let place = Place::Flag(flag);
                match known.value_kind.parse(text) {
                    Ok(value) => values.set(key, value, place),
                    Err(message) => problems.push(Problem {
                        place,
                        key: key.to_owned(),
                        message,
                    }),
                }
            }
        }
    }
}
