//! Builds the config from checked values, and checks rules that concern several keys.

mod api;
pub(crate) mod backup;
pub(crate) mod chains;
pub(crate) mod cluster;
pub(crate) mod export;
mod limits;
mod listeners;
pub(crate) mod localhost;
mod oidc;
mod plain_passwords;
mod self_service;
mod settings;
pub(crate) mod tenant_proof;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bifrust_model::TenantName;
use bifrust_mqtt::TcpKeepAlive;
use bifrust_providers::SettingLayers;

use crate::effective::Effective;
use crate::keys;
use crate::memory::{Machine, Memory};
use crate::problem::{Place, Problem, Problems};
use crate::values::Values;
use crate::{Auth, Config, Loaded, Log, LogFormat, Sources, Sys};

/// Turns syncing off, so that a durability test can prove that it detects lost syncs.
const UNSYNCED: &str = "BIFRUST_TEST_NO_FSYNC";
const API_PORT: u16 = 8091;
/// Default seconds between two publications of `$SYS` topics, the same as in mosquitto.
const SYS_INTERVAL: u64 = 10;
/// Default number of queued password checks: this many clients can reconnect at once and are
/// served, if slowly.
const AUTH_QUEUE: u64 = 20_000;

pub(crate) fn assemble(
    sources: &Sources,
    values: &Values,
    problems: Vec<Problem>,
) -> Result<Loaded, Problems> {
    let mut assembly = Assembly {
        sources,
        values,
        problems,
        warnings: Vec::new(),
        advertised_name: None,
    };
    let config = assembly.config();
    if assembly.problems.is_empty() {
        Ok(Loaded {
            config,
            warnings: Problems(assembly.warnings),
            effective: Effective::all(values),
        })
    } else {
        // Sorted by line in the config file; problems from other sources come last.
        assembly
            .problems
            .sort_by_key(|problem| match problem.place {
                Place::Line(_, line) => line,
                _ => usize::MAX,
            });
        Err(Problems(assembly.problems))
    }
}

/// The address of the HTTP port; `None` means "off".
pub(crate) fn api_address(values: &Values) -> Option<SocketAddr> {
    values.address_or_localhost(keys::API_ADDRESS, API_PORT)
}

/// The variable in which the container image names its volume.
const VOLUME: &str = "BIFRUST_VOLUME";

pub(crate) struct Assembly<'a> {
    sources: &'a Sources,
    pub(crate) values: &'a Values,
    problems: Vec<Problem>,
    warnings: Vec<Problem>,
    /// The name in `cluster.advertise` with its address, once that is resolved.
    advertised_name: Option<(crate::advertised_name::AdvertisedName, SocketAddr)>,
}

impl Assembly<'_> {
    fn config(&mut self) -> Config {
        let values = self.values;
        let is_dev = self.is_dev();
        let default_data = match values.get(keys::DATA) {
            Some(_) => PathBuf::new(),
            None => self.default_data(),
        };
        let data = PathBuf::from(values.text_or(keys::DATA, || shown(&default_data)));
        let mut listeners = self.listeners();
        if !self.has_role("mqtt") {
            listeners.clear();
        }
        let advertised = self.advertised_listeners(&listeners);
        let machine = Machine::of_process();
        let auth = self.users(&data, machine);
        let self_service = self.self_service();
        let chains = self.chains(&listeners, self_service.as_ref(), auth.threads);
        if !is_dev {
            self.warn_of_plain_passwords(&listeners, &chains, self_service.is_some());
        }
        let (keys, listeners) = listeners.into_iter().unzip();
        let limit = self.memory_limit(machine);
        let shards = size(values.number(keys::LIMITS_SHARDS, machine.shards(limit)));
        let memory = self.memory(limit, shards);
        let (settings, tenants) = self.all_settings();
        let config = Config {
            node_name: (values.text(keys::CLUSTER_NAME))
                .filter(|name| !name.is_empty())
                .map(str::to_owned),
            listeners,
            advertised,
            tcp_keep_alive: tcp_keep_alive(values),
            has_own_probes: values.under("limits.tcp_keep_alive_").next().is_some(),
            api: api_address(values),
            api_tenant_address: values.address_if_given(keys::API_TENANT_ADDRESS),
            localhost: self.localhost(),
            unnamed_listeners: self.unnamed_listeners(),
            api_access: self.api_access(is_dev),
            api_tls: self.api_tls(),
            cluster: self.cluster(),
            oidc: self.oidc(),
            self_service,
            backup: self.backup(),
            shared_sections: self.shared_sections(),
            log: log(values),
            sys: self.sys(),
            export: self.export(),
            auth,
            first_user: crate::first_user::read(&self.sources.environment)
                .map_err(|problem| self.problems.push(problem))
                .unwrap_or_default(),
            chains,
            limits: self.limits(machine, shards),
            storage: self.storage(&memory),
            memory,
            data,
            loaded_settings: SettingLayers::new(settings.clone(), tenants.clone()),
            settings,
            tenants,
            tenants_must_exist: values.switch(keys::TENANTS_MUST_EXIST),
            is_dev,
            is_unsynced_for_tests: (self.sources.environment.iter())
                .any(|(name, value)| name == UNSYNCED && value == "1"),
        };
        self.check_addresses(keys, &config);
        config
    }

    fn is_dev(&self) -> bool {
        self.sources.flags.is_dev || self.sources.flags.is_dev_insecure
    }

    fn users(&self, data: &Path, machine: Machine) -> Auth {
        let values = self.values;
        let file = values.text_or(keys::AUTH_FILE, || shown(&self.default_users(data)));
        Auth {
            file: file.into(),
            threads: size(values.number(keys::AUTH_THREADS, machine.hashing_threads())),
            queue_max: size(values.number(keys::AUTH_QUEUE, AUTH_QUEUE)),
            had_deny_without_rules: false,
        }
    }

    /// Leaves out what may differ, such as files, secrets and the way to a server.
    fn shared_sections(&self) -> Vec<(&'static str, String)> {
        let shared: [(_, &[&str]); 2] = [
            ("backup", &["schedule", "target", "recipients", "keep_"]),
            ("oidc", &["issuer", "client_id", "audience", "rules."]),
        ];
        let texts = shared.into_iter().map(|(section, starts)| {
            let prefix = format!("{section}.");
            let values = self
                .values
                .under(&prefix)
                .filter(|(key, _)| starts.iter().any(|it| key.starts_with(it)));
            (
                section,
                values
                    .map(|(key, value)| format!("{key}={value:?};"))
                    .collect::<String>(),
            )
        });
        texts.filter(|(_, text)| !text.is_empty()).collect()
    }

    fn sys(&mut self) -> Option<Sys> {
        let tenant = self.values.text(keys::SYS_TENANT);
        let tenant = tenant.and_then(|name| TenantName::new(name).ok());
        if tenant.is_none() && self.values.get(keys::SYS_INTERVAL_SECONDS).is_some() {
            let message = "has no effect without sys.tenant".to_owned();
            self.warn(keys::SYS_INTERVAL_SECONDS, message);
        }
        let interval_seconds = self.values.number(keys::SYS_INTERVAL_SECONDS, SYS_INTERVAL);
        Some(Sys {
            tenant: tenant?,
            interval_seconds,
        })
    }

    fn memory(&mut self, limit: u64, shards: usize) -> Memory {
        let mut memory = Memory::divide(limit, shards);
        let blocks = self.values.number(keys::STORAGE_CACHE_BYTES, memory.blocks);
        if blocks > memory.blocks {
            let told = format!(
                "{blocks} is more than the share of limits.memory_limit for this cache, {}: the node \
                 may exceed memory_limit by the difference",
                memory.blocks
            );
            self.warn(keys::STORAGE_CACHE_BYTES, told);
        }
        memory.blocks = blocks;
        memory
    }

    fn check_addresses(&mut self, keys: Vec<String>, config: &Config) {
        let all: Vec<(String, SocketAddr)> = keys
            .into_iter()
            .zip(config.listeners.iter().map(|listener| listener.address))
            .chain(config.api.map(|api| (keys::API_ADDRESS.to_owned(), api)))
            .chain(
                (config.api_tenant_address).map(|api| (keys::API_TENANT_ADDRESS.to_owned(), api)),
            )
            .chain(
                config
                    .cluster
                    .iter()
                    .map(|cluster| (keys::CLUSTER_BIND.to_owned(), cluster.bind)),
            )
            .collect();
        for (index, (key, address)) in all.iter().enumerate() {
            let clash = all[..index]
                .iter()
                .find(|(_, other)| covers(*other, *address) || covers(*address, *other));
            if let Some((other, taken)) = clash {
                let told = if taken == address {
                    format!("{address} is also the address of {other}; use another port")
                } else {
                    format!("{address} and {taken} of {other} overlap; use another port")
                };
                self.tell(key, told);
            }
            if self.sources.flags.is_dev
                && !self.sources.flags.is_dev_insecure
                && !address.ip().is_loopback()
            {
                self.tell(
                    key,
                    format!(
                        "{address} is not a loopback address, and --dev accepts clients without a \
                         password; use 127.0.0.1:{}, or --dev-insecure to accept them from other \
                         machines",
                        address.port()
                    ),
                );
            }
        }
        self.check_api_ports(config);
    }

    /// Default data folder: the volume of the container image, the system's place for data if run by root, or else below the
    /// home folder.
    fn default_data(&mut self) -> PathBuf {
        let variable = |name: &str| {
            self.sources
                .environment
                .iter()
                .find(|(key, value)| key == name && !value.is_empty())
                .map(|(_, value)| PathBuf::from(value))
        };
        let home = variable("XDG_DATA_HOME")
            .or_else(|| Some(variable("HOME")?.join(".local/share")))
            .filter(|_| !rustix::process::geteuid().is_root());
        let usual = home
            .unwrap_or_else(|| PathBuf::from("/var/lib"))
            .join("bifrust");
        let has_data = |folder: &Path| folder.join("manifest.json").exists();
        match variable(VOLUME) {
            // Existing volumes may have their data in this folder, which lies inside the volume.
            Some(volume) if volume != usual && has_data(&usual) => {
                if has_data(&volume) {
                    let message = format!(
                        "both {} and {} have the data of a broker, and this node uses the first; set data to the folder \
                         that you want",
                        usual.display(),
                        volume.display()
                    );
                    self.warn(keys::DATA, message);
                }
                usual
            }
            Some(volume) => volume,
            None => usual,
        }
    }

    /// Default users file: beside the config file, or in the data folder if there is no config
    /// file.
    fn default_users(&self, data: &Path) -> PathBuf {
        let folder = self
            .sources
            .file
            .as_ref()
            .and_then(|(path, _)| path.parent());
        folder.unwrap_or(data).join("users.toml")
    }

    pub(crate) fn has_problem(&self, prefix: &str) -> bool {
        self.problems
            .iter()
            .any(|problem| problem.key.starts_with(prefix))
    }

    pub(crate) fn tell(&mut self, key: &str, message: String) {
        let problem = self.problem(key, message);
        if !self.problems.contains(&problem) {
            self.problems.push(problem);
        }
    }

    fn memory_limit(&mut self, machine: Machine) -> u64 {
        let machine = machine.below(self.values.number(keys::LIMITS_MEMORY_CEILING, 0));
        let limit = self
            .values
            .number(keys::LIMITS_MEMORY_LIMIT, machine.limit());
        if let Some(message) = machine.doubt_about(limit) {
            self.warn(keys::LIMITS_MEMORY_LIMIT, message);
        }
        limit
    }

    pub(crate) fn warn(&mut self, key: &str, message: String) {
        let problem = self.problem(key, message);
        self.warnings.push(problem);
    }

    fn problem(&self, key: &str, message: String) -> Problem {
        let place = match self.values.place(key) {
            Place::Default => self.file_place(),
            place => place,
        };
        Problem {
            place,
            key: key.to_owned(),
            message,
        }
    }

    fn file_place(&self) -> Place {
        match &self.sources.file {
            Some((path, _)) => Place::Line(path.clone(), 0),
            None => Place::Default,
        }
    }
}

fn log(values: &Values) -> Log {
    Log {
        format: match &*values.text_or(keys::LOG_FORMAT, || "text".to_owned()) {
            "json" => LogFormat::Json,
            _ => LogFormat::Text,
        },
        level: values.text_or(keys::LOG_LEVEL, || "info".to_owned()),
        has_connections: values.switch(keys::LOG_CONNECTIONS),
    }
}

fn tcp_keep_alive(values: &Values) -> Option<TcpKeepAlive> {
    let default = TcpKeepAlive::default();
    let seconds =
        |key: &str, default: Duration| Duration::from_secs(values.number(key, default.as_secs()));
    let probes = values.number(keys::LIMITS_TCP_KEEP_ALIVE_PROBES, default.probes.into());
    let keep_alive = TcpKeepAlive {
        idle: seconds(keys::LIMITS_TCP_KEEP_ALIVE_SECONDS, default.idle),
        interval: seconds(
            keys::LIMITS_TCP_KEEP_ALIVE_INTERVAL_SECONDS,
            default.interval,
        ),
        probes: u32::try_from(probes).unwrap_or(u32::MAX),
    };
    (!keep_alive.idle.is_zero()).then_some(keep_alive)
}

pub(crate) fn size(number: u64) -> usize {
    usize::try_from(number).unwrap_or(usize::MAX)
}

fn shown(path: &Path) -> String {
    path.display().to_string()
}

/// Whether a listener on `wide` also receives what is sent to `address`. `[::]` includes IPv4.
fn covers(wide: SocketAddr, address: SocketAddr) -> bool {
    let (ip, has_all) = (wide.ip(), wide.ip().is_unspecified());
    let is_covered = ip == address.ip() || has_all && (ip.is_ipv6() || address.is_ipv4());
    is_covered && wide.port() == address.port() && address.port() != 0
}
