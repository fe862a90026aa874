//! What an operator should know about certificates that can be used: their expiry, and authorities that tenants share.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use bifrust_api::{ClusterSlot, FileCertificate};
use bifrust_config::internal::auth_method;
use bifrust_plugin_api::{AuthMethod, Gauge, Meter, Meters};
use bifrust_sinks::Destination;
use bifrust_tls_files::{Issued, RevocationList, Validity, certificates, count_subjects};

use crate::config::{Config, Listener, TlsFiles};

/// The validity of the certificate that limits the use of a file, with its start.
pub(super) struct Lifetime {
    pub(super) validity: Validity,
    /// In seconds since 1970; 0 if the file has changed while it was read.
    valid_from: u64,
}

impl Lifetime {
    fn of(validity: Validity) -> Self {
        let all = certificates(validity.path(), &[]).unwrap_or_default();
        let mut issued = all.iter().filter_map(|der| Issued::read(der));
        let end = u64::try_from(validity.end_seconds()).unwrap_or(0);
        let limiting = issued.find(|it| it.expires_at == end);
        Self {
            validity,
            valid_from: limiting.map_or(0, |it| it.valid_from),
        }
    }
}

/// Those who use a file report that it cannot be read.
fn of_files<'a>(
    own: impl Iterator<Item = &'a Path>,
    authorities: impl Iterator<Item = &'a Path>,
) -> Vec<Lifetime> {
    let all = own
        .map(Validity::of_chain)
        .chain(authorities.map(Validity::of_authorities));
    all.filter_map(Result::ok)
        .flatten()
        .map(Lifetime::of)
        .collect()
}

/// The files with the certificates that a listener presents to its clients.
fn presented(files: &TlsFiles) -> impl Iterator<Item = &Path> {
    let hosts = files.hosts.iter().filter_map(|host| host.identity.as_ref());
    hosts
        .chain([&files.default])
        .map(|identity| &*identity.cert)
}

/// Those of the files of a listener.
pub(super) fn validities(files: &TlsFiles) -> Vec<Lifetime> {
    of_files(
        presented(files),
        files.clients.iter().map(|clients| &*clients.authorities),
    )
}

/// Those of the files that are read only at the start: of the cluster, and of the servers that the node calls.
pub(super) fn fixed_validities(config: &Config) -> Vec<Lifetime> {
    let cluster = config.cluster.iter().flat_map(|it| &it.certificates);
    let own = cluster.clone().map(|files| &*files.cert);
    let of_cluster = cluster.map(|files| &*files.authorities);
    let of_methods = config.chains.methods.values().filter_map(|it| it.ca_file());
    let export = &config.export;
    let webhooks = export
        .sinks
        .iter()
        .filter_map(|sink| match &sink.destination {
            Destination::Webhook(webhook) => Some(&webhook.service),
            _ => None,
        });
    let services = webhooks.chain(export.otlp.iter().map(|otlp| &otlp.service));
    let of_services = services.filter_map(|it| it.ca_file.as_deref());
    of_files(own, of_cluster.chain(of_methods).chain(of_services))
}

/// A warning for each listener on which any of several authorities can issue certificates for all tenants.
pub(super) fn shared_authorities(config: &Config) -> impl Iterator<Item = String> {
    let mut of_tenants = config
        .chains
        .tenants
        .values()
        .flat_map(|chain| &chain.names);
    let is_of_tenant = of_tenants.any(|name| auth_method(name) == Some(AuthMethod::Certificate));
    let names_tenant = move |listener: &&Listener| {
        let is_method = is_of_tenant || listener.auth.contains(&AuthMethod::Certificate);
        listener.tenant.is_none() && (listener.certificate_tenant.is_some() || is_method)
    };
    config.listeners.iter().filter(names_tenant).filter_map(|listener| {
        let path = &listener.tls.as_ref()?.clients.as_ref()?.authorities;
        let count = count_subjects(path).ok().filter(|count| *count > 1)?;
        Some(format!(
            "{} has {count} authorities, and each can issue certificates for any tenant of the listener {}; if tenants \
             control them, give each tenant a listener with its own client_ca and the key tenant",
            path.display(),
            listener.address
        ))
    })
}

/// Keeps the metrics and the input of the health up to date, and logs each warning once.
pub(super) struct Reporter {
    meters: Arc<dyn Meters>,
    slot: ClusterSlot,
    /// The files with the certificates that MQTT listeners present.
    of_listeners: HashSet<PathBuf>,
    logged: HashSet<String>,
    overdue: Gauge,
    /// The start and the expiry of each file.
    periods: HashMap<PathBuf, [Gauge; 2]>,
}

impl Reporter {
    pub(super) fn new(meters: Arc<dyn Meters>, slot: ClusterSlot, config: &Config) -> Self {
        let listeners = config.listeners.iter().filter_map(|it| it.tls.as_ref());
        Self {
            overdue: meters.gauge(Meter::new(
                "bifrust_tls_revocation_lists_expired",
                "Revocation lists in use whose next update is overdue.",
            )),
            meters,
            slot,
            of_listeners: (listeners.flat_map(presented).map(Path::to_path_buf)).collect(),
            logged: HashSet::new(),
            periods: HashMap::new(),
        }
    }

    /// Listeners may share files, so the lists and lifetimes may have repetitions. The `fixed` lifetimes are those from the
    /// start: after a renewal, a listener and the cluster use different certificates of one file.
    pub(super) fn look<'a>(
        &mut self,
        lists: impl Iterator<Item = &'a RevocationList>,
        reloaded: impl Iterator<Item = &'a Lifetime>,
        fixed: &'a [Lifetime],
        now: SystemTime,
    ) {
        let lists: Vec<_> = lists.collect();
        let mut warnings: HashSet<_> = lists.iter().filter_map(|list| list.overdue(now)).collect();
        (self.overdue).set(i64::try_from(warnings.len()).unwrap_or(i64::MAX));
        warnings.extend(lists.iter().filter_map(|list| list.gap()));
        warnings.extend(lists.into_iter().filter_map(RevocationList::misfit));
        let mut in_use = BTreeMap::new();
        let all = (reloaded.map(|it| (it, true))).chain(fixed.iter().map(|it| (it, false)));
        for (lifetime, is_reloaded) in all {
            self.set_period(lifetime);
            warnings.extend(lifetime.validity.warning(now));
            let (path, end) = (lifetime.validity.path(), lifetime.validity.end_seconds());
            in_use
                .entry((path, end))
                .or_insert_with(|| FileCertificate {
                    path: path.display().to_string(),
                    valid_from: lifetime.valid_from,
                    expires_at: u64::try_from(end).unwrap_or(0),
                    is_of_listener: is_reloaded && self.of_listeners.contains(path),
                });
        }
        self.slot.set_certificates(in_use.into_values().collect());
        for warning in warnings.difference(&self.logged) {
            tracing::warn!("{warning}");
        }
        self.logged = warnings;
    }

    fn set_period(&mut self, lifetime: &Lifetime) {
        let (path, meters) = (lifetime.validity.path(), &self.meters);
        let gauge = |name: &'static str, help: &'static str| {
            meters.gauge(Meter::new(name, help).label("file", path.display().to_string()))
        };
        let gauges = || {
            [
                gauge(
                    "bifrust_tls_certificate_start_timestamp_seconds",
                    "When the certificate that expires first in a file in use became valid, in seconds since 1970.",
                ),
                gauge(
                    "bifrust_tls_certificate_expiry_timestamp_seconds",
                    "When the first certificate of a file in use expires, in seconds since 1970.",
                ),
            ]
        };
        let [start, expiry] = self.periods.entry(path.to_owned()).or_insert_with(gauges);
        start.set(i64::try_from(lifetime.valid_from).unwrap_or(0));
        expiry.set(lifetime.validity.end_seconds());
    }
}
