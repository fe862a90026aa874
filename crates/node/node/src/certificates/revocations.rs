//! Keeps the revocations of all `client_crl` files in the data folder, so that a certificate stays revoked when its list is
//! replaced by one that lacks it.
//!
//! A revocation names its issuer, so one set serves all listeners. Ports and files can then change without losing any.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use bifrust_storage::write_durably;
use bifrust_threads::JobStatus;
use bifrust_tls_files::Revoked;
use parking_lot::Mutex;

use super::CertificateError;

const FILE: &str = "revocations";

/// Clones share the set.
#[derive(Clone)]
pub(crate) struct Revocations(Arc<Mutex<State>>);

struct State {
    path: PathBuf,
    all: Arc<Revoked>,
    is_saved: bool,
    /// The listeners read their files before the node holds the lock of its data folder.
    may_write: bool,
    saving: JobStatus,
}

impl Revocations {
    pub(super) fn read(folder: &Path) -> Result<Self, CertificateError> {
        let path = folder.join(FILE);
        let damaged = |_: String| {
            let why = "it is damaged; put all current revocation lists into client_crl, and delete this file";
            io::Error::new(io::ErrorKind::InvalidData, why)
        };
        // Opening the data folder reports a folder that cannot be used.
        let found = if path.exists() {
            fs::read_to_string(&path).and_then(|text| text.parse::<Revoked>().map_err(damaged))
        } else {
            Ok(Revoked::default())
        };
        match found {
            Ok(all) => Ok(Self(Arc::new(Mutex::new(State {
                path,
                all: Arc::new(all),
                is_saved: true,
                may_write: false,
                saving: JobStatus::new("storing revocations"),
            })))),
            Err(cause) => Err(CertificateError::Io { path, cause }),
        }
    }

    pub(super) fn all(&self) -> Arc<Revoked> {
        self.0.lock().all.clone()
    }

    /// `all` is [`Self::all`] with the changes that a list makes.
    pub(super) fn replace(&self, all: Arc<Revoked>) {
        let mut state = self.0.lock();
        state.is_saved &= state.all == all;
        state.all = all;
        state.save();
    }

    /// The caller must hold the lock of the data folder.
    pub(crate) fn begin_saving(&self) {
        let mut state = self.0.lock();
        state.may_write = true;
        state.save();
    }

    /// Repeats a write that has failed.
    pub(super) fn save(&self) {
        self.0.lock().save();
    }
}

impl State {
    /// A revocation applies even if the disk is full, so a failure is only reported.
    fn save(&mut self) {
        if self.is_saved || !self.may_write {
            return;
        }
        let written = write_durably(&self.path, self.all.to_string().as_bytes());
        self.is_saved = written.is_ok();
        if self.is_saved {
            self.saving.succeed();
        } else if let Err(error) = written
            && self.saving.fail(&error)
        {
            tracing::error!(
                path = %self.path.display(),
                %error,
                "could not store the revocations, and keeps trying; until then, a restart forgets those that client_crl lacks"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use super::*;

    #[test]
    fn revocations_are_written_once_the_folder_is_usable() {
        let home = tempfile::tempdir().unwrap();
        let folder = home.path().join("data");
        let one: Arc<Revoked> = Arc::new("1".repeat(32).parse().unwrap());
        let stored = || Revocations::read(&folder).unwrap().all();
        let node = bifrust_threads::Supervisor::for_node();
        let failing = || {
            node.failing_jobs(Instant::now() + Duration::from_secs(60))
                .len()
        };
        let kept = node.run(|| Revocations::read(&folder)).unwrap();
        kept.replace(one.clone());
        kept.begin_saving();
        assert_eq!(failing(), 1);
        fs::create_dir(&folder).unwrap();
        assert!(stored().is_empty());
        kept.save();
        assert_eq!(stored(), one);
        assert_eq!(failing(), 0);

        let without_lock = Revocations::read(&folder).unwrap();
        without_lock.replace(Arc::default());
        assert_eq!(stored(), one);
    }

    #[test]
    fn a_damaged_file_is_an_error() {
        let folder = tempfile::tempdir().unwrap();
        fs::write(folder.path().join(FILE), "11").unwrap();
        let error = Revocations::read(folder.path()).err().unwrap().to_string();
        assert!(error.contains("revocations cannot be used: it is damaged"));
    }
}
