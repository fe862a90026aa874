//! What an operator should know about certificates that can be used: their expiry, and authorities that tenants share.

use std::collections::{HashMap, HashSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use bifrust_config::internal::{auth_method, named_methods, sinks, tenant_chains};
use bifrust_plugin_api::{AuthMethod, Gauge, Meter, Meters};
use bifrust_sinks::Destination;
use bifrust_tls_files::{RevocationList, Validity, count_subjects};

use crate::config::{Config, Listener, TlsFiles};

/// Those who use a file report that it cannot be read.
fn of_files<'a>(
    own: impl Iterator<Item = &'a Path>,
    authorities: impl Iterator<Item = &'a Path>,
) -> Vec<Validity> {
    let all = own
        .map(Validity::of_chain)
        .chain(authorities.map(Validity::of_authorities));
    all.filter_map(Result::ok).flatten().collect()
}

/// Those of the files of a listener.
pub(super) fn validities(files: &TlsFiles) -> Vec<Validity> {
    let hosts = files.hosts.iter().filter_map(|host| host.identity.as_ref());
    let own = hosts
        .chain([&files.default])
        .map(|identity| &*identity.cert);
    of_files(
        own,
        files.clients.iter().map(|clients| &*clients.authorities),
    )
}

/// Those of the files that are read only at the start: of the cluster, and of the servers that the node calls.
pub(super) fn fixed_validities(config: &Config) -> Vec<Validity> {
    let cluster = config.cluster.iter().flat_map(|it| &it.certificates);
    let own = cluster.clone().map(|files| &*files.cert);
    let of_cluster = cluster.map(|files| &*files.authorities);
    let of_methods = named_methods(config).values().filter_map(|it| it.ca_file());
    let export = sinks(config);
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
    let mut of_tenants = tenant_chains(config)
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

/// Keeps the metrics up to date, and logs each warning once.
pub(super) struct Reporter {
    meters: Arc<dyn Meters>,
    logged: HashSet<String>,
    overdue: Gauge,
    expiries: HashMap<PathBuf, Gauge>,
}

impl Reporter {
    pub(super) fn new(meters: Arc<dyn Meters>) -> Self {
        Self {
            overdue: meters.gauge(Meter::new(
                "bifrust_tls_revocation_lists_expired",
                "Revocation lists in use whose next update is overdue.",
            )),
            meters,
            logged: HashSet::new(),
            expiries: HashMap::new(),
        }
    }

    /// Listeners may share files, so both may have repetitions.
    pub(super) fn look<'a>(
        &mut self,
        lists: impl Iterator<Item = &'a RevocationList>,
        validities: impl Iterator<Item = &'a Validity>,
        now: SystemTime,
    ) {
        let lists: Vec<_> = lists.collect();
        let mut warnings: HashSet<_> = lists.iter().filter_map(|list| list.overdue(now)).collect();
        (self.overdue).set(i64::try_from(warnings.len()).unwrap_or(i64::MAX));
        warnings.extend(lists.into_iter().filter_map(RevocationList::misfit));
        for validity in validities {
            let gauge = self.expiries.entry(validity.path().to_owned()).or_insert_with(|| {
                let meter = Meter::new(
                    "bifrust_tls_certificate_expiry_timestamp_seconds",
                    "When the first certificate of a file in use expires, in seconds since 1970.",
                );
                self.meters.gauge(meter.label("file", validity.path().display().to_string()))
            });
            gauge.set(validity.end_seconds());
            warnings.extend(validity.warning(now));
        }
        for warning in warnings.difference(&self.logged) {
            tracing::warn!("{warning}");
        }
        self.logged = warnings;
    }
}
