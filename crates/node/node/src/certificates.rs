//! Certificate files of TLS listeners, read at start and again whenever one of them changes. If a
//! changed file cannot be used, the last valid content stays in force.

mod bans;
mod purposes;
mod revocations;
mod warnings;

use std::collections::{BTreeSet, HashSet};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bifrust_api::ClusterSlot;
use bifrust_mqtt::{ListenerKind, Tls, TlsError, TlsMaterial};
use bifrust_plugin_api::{Counter, Meter, Meters};
use bifrust_threads::{JobStatus, Thread};
use bifrust_tls_files::{FileError, RevocationList, client_check, identity};

pub(crate) use self::revocations::Revocations;
use self::warnings::{Lifetime, Reporter, fixed_validities, shared_authorities, validities};
use crate::cluster;
use crate::config::{ClientFiles, Config, IdentityFiles, TlsFiles};

/// Time between two checks of the files; each check costs one `stat` per file.
const INTERVAL: Duration = Duration::from_millis(500);

/// Why certificate files cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum CertificateError {
    /// A file cannot be read or has the wrong content.
    #[error("{path} cannot be used: {cause}")]
    Io {
        /// Which file.
        path: PathBuf,
        /// Why.
        cause: io::Error,
    },
    /// The files are readable, but TLS cannot be set up with them.
    #[error("cannot set up TLS with {path}: {cause}")]
    Tls {
        /// The certificate of the listener.
        path: PathBuf,
        /// Why.
        cause: TlsError,
    },
}

impl From<FileError> for CertificateError {
    fn from(FileError { path, cause }: FileError) -> Self {
        Self::Io { path, cause }
    }
}

/// Reads the files of all listeners and of the cluster. Unusable files are an error; the result
/// lists warnings for the operator.
pub fn certificate_warnings(config: &Config) -> Result<Vec<String>, CertificateError> {
    let mut lists = HashSet::new();
    let mut all = fixed_validities(config);
    let of_listeners = config.listeners.iter().filter_map(|l| l.tls.as_ref());
    for files in of_listeners.chain(&config.api_tls) {
        let (material, own) = read(files, false, None)?;
        Tls::new(ListenerKind::Tls, &material).map_err(unusable(files))?;
        lists.extend(own);
        all.extend(validities(files));
    }
    if let Some(files) = config
        .cluster
        .as_ref()
        .and_then(|c| c.certificates.as_ref())
    {
        let own = cluster::read(files)?.identity;
        purposes::check_for_links(&files.cert, &own.cert[0])?; // A file without a certificate is an error.
    }
    let now = SystemTime::now();
    let warnings = (lists.iter().filter_map(|list| list.overdue(now)))
        .chain(lists.iter().filter_map(RevocationList::misfit))
        .chain(lists.iter().filter_map(RevocationList::gap))
        .chain(all.iter().filter_map(|it| it.validity.warning(now)))
        .chain(shared_authorities(config));
    Ok(BTreeSet::from_iter(warnings).into_iter().collect())
}

/// File attributes that change when a file is edited, replaced or made readable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Stamp {
    /// The time of the inode's last change, which includes a change of its owner or permissions.
    changed: (i64, i64),
    bytes: u64,
    inode: u64,
}

/// The files of one listener.
struct Watched {
    files: TlsFiles,
    tls: Tls,
    is_strict: bool,
    lists: Vec<RevocationList>,
    validities: Vec<Lifetime>,
    stamps: Vec<Option<Stamp>>,
    reload: JobStatus,
}

/// The files of all listeners, before [`Certificates::watch`] starts to watch them.
pub(crate) struct Certificates {
    watched: Vec<Watched>,
    pub(crate) revocations: Revocations,
}

impl Certificates {
    /// Reads the revocations that earlier runs have left in the data folder.
    pub(crate) fn new(folder: &Path) -> Result<Self, CertificateError> {
        Ok(Self {
            watched: Vec::new(),
            revocations: Revocations::read(folder)?,
        })
    }

    /// Reads the files of a listener.
    pub(crate) fn open(
        &mut self,
        kind: ListenerKind,
        files: &TlsFiles,
        is_strict: bool,
    ) -> Result<Tls, CertificateError> {
        // Stamps are taken before the files are read: an edit in between causes a second read and is
        // not missed.
        let stamps = stamps(files);
        let (material, lists) = read(files, is_strict, Some(&self.revocations))?;
        let tls = Tls::new(kind, &material).map_err(unusable(files))?;
        self.watched.push(Watched {
            files: files.clone(),
            tls: tls.clone(),
            is_strict,
            lists,
            validities: validities(files),
            stamps,
            reload: JobStatus::of_reload("reloading certificates"),
        });
        Ok(tls)
    }

    /// Starts to watch the files, and the expiry of all certificates of the config; returns `None` if there are none.
    pub(crate) fn watch(
        self,
        config: &Config,
        meters: Arc<dyn Meters>,
        slot: ClusterSlot,
    ) -> io::Result<Option<Thread>> {
        shared_authorities(config).for_each(|warning| tracing::warn!("{warning}"));
        let fixed = fixed_validities(config);
        if self.watched.is_empty() && fixed.is_empty() {
            return Ok(None);
        }
        let counter = |outcome| {
            let meter = Meter::new(
                "bifrust_tls_reloads",
                "Changed certificate files that were read.",
            );
            meters.counter(meter.label("outcome", outcome))
        };
        let (taken, failed) = (counter("taken"), counter("failed"));
        let mut reporter = Reporter::new(meters.clone(), slot, config);
        let mut report = move |watched: &[Watched]| {
            let lists = watched.iter().flat_map(|it| &it.lists);
            let reloaded = watched.iter().flat_map(|it| &it.validities);
            reporter.look(lists, reloaded, &fixed, SystemTime::now());
        };
        report(&self.watched);
        let (mut watched, revocations) = (self.watched, self.revocations);
        let thread = Thread::service("certificates", move |stop| {
            while stop.sleep(INTERVAL) {
                for listener in &mut watched {
                    listener.look(&revocations, &taken, &failed);
                }
                revocations.save();
                report(&watched);
            }
        })?;
        Ok(Some(thread))
    }
}

impl Watched {
    fn look(&mut self, revocations: &Revocations, taken: &Counter, failed: &Counter) {
        let now = stamps(&self.files);
        if now == self.stamps {
            return;
        }
        self.stamps = now;
        let path = self.files.default.cert.display();
        let loaded = read(&self.files, self.is_strict, Some(revocations));
        let result = loaded.and_then(|(material, lists)| {
            let replaced = self.tls.replace(&material);
            replaced.map_err(unusable(&self.files)).map(|()| lists)
        });
        self.reload.report(&result);
        match result {
            Ok(lists) => {
                self.lists = lists;
                self.validities = validities(&self.files);
                taken.add(1);
                tracing::info!(%path, "certificates reloaded");
            }
            Err(error) => {
                failed.add(1);
                tracing::error!(%error, "could not reload certificates; the previous ones stay in \
                                         use");
            }
        }
    }
}

fn unusable(files: &TlsFiles) -> impl FnOnce(TlsError) -> CertificateError {
    let path = files.default.cert.clone();
    move |cause| CertificateError::Tls { path, cause }
}

fn paths(files: &TlsFiles) -> impl Iterator<Item = &Path> {
    let hosts = files.hosts.iter().filter_map(|host| host.identity.as_ref());
    let identities = std::iter::once(&files.default).chain(hosts);
    let clients = files.clients.iter();
    let lists = files.clients.iter().filter_map(|c| c.revoked.as_ref());
    identities
        .flat_map(|identity| [&identity.cert, &identity.key])
        .chain(clients.map(|clients| &clients.authorities))
        .chain(lists)
        .map(PathBuf::as_path)
}

fn stamps(files: &TlsFiles) -> Vec<Option<Stamp>> {
    paths(files).map(stamp).collect()
}

fn stamp(path: &Path) -> Option<Stamp> {
    let metadata = std::fs::metadata(path).ok()?;
    Some(Stamp {
        changed: (metadata.ctime(), metadata.ctime_nsec()),
        bytes: metadata.len(),
        inode: metadata.ino(),
    })
}

/// If the files have revocation lists, the `kept` revocations apply too, and those of the lists are added to them.
fn read(
    files: &TlsFiles,
    is_strict: bool,
    kept: Option<&Revocations>,
) -> Result<(TlsMaterial, Vec<RevocationList>), CertificateError> {
    let identity = |files: &IdentityFiles| identity(&files.cert, &files.key).map(Arc::new);
    let mut hosts = Vec::new();
    for host in &files.hosts {
        if let Some(files) = &host.identity {
            hosts.push((host.name.clone(), identity(files)?));
        }
    }
    let check = |clients: &ClientFiles| {
        client_check(
            &clients.authorities,
            clients.revoked.as_deref(),
            clients.is_required,
        )
    };
    let clients = files.clients.as_ref().map(check).transpose()?;
    let lists = clients.as_ref().map(|check| check.lists.clone());
    let lists = lists.unwrap_or_default();
    let kept = kept.filter(|_| !lists.is_empty());
    let earlier = kept.map(Revocations::all).unwrap_or_default();
    let (clients, revoked) = clients.map(|it| it.finish(is_strict, &earlier)).unzip();
    let material = TlsMaterial {
        default: identity(&files.default)?,
        hosts,
        clients,
        revoked: revoked.clone().filter(|_| !lists.is_empty()),
        is_tls13_only: files.is_tls13_only,
    };
    if let Some((kept, revoked)) = kept.zip(revoked) {
        kept.replace(revoked);
    }
    Ok((material, lists))
}

#[cfg(test)]
mod tests {
    use std::fs::{self, Permissions};
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn a_key_is_read_again_when_its_permissions_change() {
        let key = tempfile::NamedTempFile::new().unwrap();
        let before = stamp(key.path());
        // File times advance with the kernel's tick.
        std::thread::sleep(Duration::from_millis(20));
        fs::set_permissions(key.path(), Permissions::from_mode(0o640)).unwrap();
        assert_ne!(stamp(key.path()), before);
    }
}
