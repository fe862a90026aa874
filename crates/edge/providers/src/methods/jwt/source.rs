//! Keeps the keys that verify tokens up to date. If they cannot be read, the last ones stay in force.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, SyncSender};
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use parking_lot::Mutex;

use bifrust_plugin_api::Counter;
use bifrust_threads::{JobStatus, Thread};
use tokio::sync::watch;

use super::fetch::{KeyUrl, fetcher};
use super::keys::{self, Found, Key};
use crate::methods::{Secret, read_bytes};

/// Time between two reads of a file.
const FILE_INTERVAL: Duration = Duration::from_secs(1);
/// Number of reads in a row after which an empty file is not one that is being written, and withdraws all keys.
const EMPTY_READS: u32 = 3;
/// Minimum time between two reads, however many tokens have unknown keys.
const INTERVAL_MIN: Duration = Duration::from_secs(1);
/// Maximum time until a failed read is repeated.
const RETRY_AFTER: Duration = Duration::from_secs(5);

/// Where the keys of a JWT method come from.
#[derive(Clone, Debug)]
pub enum KeySource {
    /// The secret of HS256, HS384 and HS512.
    Secret(Secret),
    /// A file with PEM or a JWKS.
    File(PathBuf),
    /// A JWKS that is fetched over HTTP.
    Url {
        /// Where it is.
        url: KeyUrl,
        /// The authorities that may sign the server's certificate; `None` for those of the system.
        ca_file: Option<PathBuf>,
        /// Time limit of a request.
        timeout: Duration,
        /// Time between two requests while all tokens have known keys.
        interval: Duration,
    },
}

type Read = Box<dyn FnMut() -> Result<Found, String> + Send>;

/// The last read that has ended: when it began, and its error.
type LastRead = (Instant, Option<String>);

/// Whose keys they are, for the log and the metrics.
pub(in crate::methods) struct Owner {
    /// The owner in a sentence.
    pub(in crate::methods) what: &'static str,
    /// The name of its method, if it is one.
    pub(in crate::methods) method: Option<String>,
    /// Its section of the config.
    pub(in crate::methods) section: String,
    /// Counts failed reads.
    pub(in crate::methods) failures: Counter,
}

/// Dropping it ends the thread.
pub(in crate::methods) struct Source {
    keys: Arc<ArcSwap<Vec<Key>>>,
    last_read: watch::Receiver<LastRead>,
    wake: SyncSender<()>,
    is_url: bool,
    first_warnings: Vec<String>,
    /// Until its thread starts; `None` also for a secret that cannot change.
    reader: Mutex<Option<Box<Reader>>>,
}

struct Reader {
    owner: Owner,
    read: Read,
    interval: Duration,
    keys: Arc<ArcSwap<Vec<Key>>>,
    last_read: watch::Sender<LastRead>,
    woken: Receiver<()>,
    /// Those of the last read, which were reported.
    warnings: Vec<String>,
}

impl Source {
    /// Fails if a file or a secret has no usable key.
    pub(in crate::methods) fn open(source: &KeySource, owner: Owner) -> Result<Self, String> {
        let (mut read, interval) = read_of(source.clone())?;
        let is_url = matches!(source, KeySource::Url { .. });
        let first = if is_url { Found::default() } else { read()? };
        if let KeySource::File(path) = source
            && first.keys.is_empty()
        {
            return Err(format!(
                "{}: its list \"keys\" is empty, it has only comments, or each PEM block is commented out by \
                 characters before -----BEGIN; add a key",
                path.display()
            ));
        }
        let keys = Arc::new(ArcSwap::from_pointee(first.keys));
        let (tell, last_read) = watch::channel((Instant::now(), None));
        let (wake, woken) = mpsc::sync_channel(1);
        let reader = Reader {
            owner,
            read,
            interval,
            keys: keys.clone(),
            last_read: tell,
            warnings: first.warnings.clone(),
            woken,
        };
        let can_change = !matches!(source, KeySource::Secret(Secret::Text(_)));
        Ok(Self {
            keys,
            last_read,
            wake,
            is_url,
            first_warnings: first.warnings,
            reader: Mutex::new(can_change.then(|| Box::new(reader))),
        })
    }

    pub(in crate::methods) fn start(&self) -> std::io::Result<()> {
        let mut reader = self.reader.lock();
        if let Some(reader) = reader.take() {
            // Not joined, because a request for the keys cannot be interrupted.
            Thread::job("jwt-keys", move |_| reader.run())?.detach();
        }
        Ok(())
    }

    pub(in crate::methods) fn keys(&self) -> Arc<Vec<Key>> {
        self.keys.load_full()
    }

    /// What is unusual in a file or a secret at the start.
    pub(super) fn first_warnings(&self) -> &[String] {
        &self.first_warnings
    }

    /// Whether the keys come from a URL. A file is read each second, so no token has to wait for it.
    pub(super) fn is_fetched(&self) -> bool {
        self.is_url
    }

    /// Waits for a request to the URL that begins after this call, and returns its error.
    pub(in crate::methods) async fn refresh(&self) -> Result<(), String> {
        let (asked, mut last_read) = (Instant::now(), self.last_read.clone());
        let _ = self.wake.try_send(()); // If the channel is full, a read is due already.
        let read = last_read.wait_for(|(begun, _)| *begun >= asked).await;
        let read = read.map_err(|_| "the keys are no longer read")?;
        read.1.clone().map_or(Ok(()), Err)
    }
}

impl Reader {
    fn take(&mut self, found: Found) {
        self.keys.store(Arc::new(found.keys));
        for warning in (found.warnings.iter()).filter(|it| !self.warnings.contains(it)) {
            tracing::warn!("{}: {warning}", self.owner.section);
        }
        self.warnings = found.warnings;
    }

    fn run(mut self) {
        let status = JobStatus::new(format!("reading the keys of {}", self.owner.section));
        loop {
            let begun = Instant::now();
            status.begin();
            let result = (self.read)().map(|found| self.take(found));
            status.report(&result);
            let error = result.err();
            self.owner.failures.add(error.is_some().into());
            let (_, before) = self.last_read.send_replace((begun, error.clone()));
            let Owner { what, method, .. } = &self.owner;
            match &error {
                Some(error) if before.as_ref() != Some(error) => tracing::warn!(
                    method,
                    error,
                    "the keys of {what} cannot be read; the last ones stay in force"
                ),
                None if before.is_some() => {
                    tracing::info!(method, "the keys of {what} were read again");
                }
                _ => {}
            }
            let interval = error.map_or(self.interval, |_| self.interval.min(RETRY_AFTER));
            if self.woken.recv_timeout(interval) == Err(RecvTimeoutError::Disconnected) {
                return;
            }
            std::thread::sleep(INTERVAL_MIN.saturating_sub(begun.elapsed()));
            // The next read also serves the tokens that arrived during the sleep.
            let _ = self.woken.try_recv();
        }
    }
}

/// The function that reads the keys, and the time between two calls.
fn read_of(source: KeySource) -> Result<(Read, Duration), String> {
    Ok(match source {
        KeySource::Secret(secret) => {
            let read = move || {
                let mut found = keys::of_secret(&secret.read()?)?;
                found.warnings.extend(secret.warning("secret"));
                Ok(found)
            };
            (Box::new(read), FILE_INTERVAL)
        }
        KeySource::File(path) => {
            let mut empty_reads = 0_u32;
            let read = move || {
                let in_file = |text: &String| format!("{}: {text}", path.display());
                let found = keys::of_file(read_bytes(&path)?);
                let is_empty = found.as_ref().is_err_and(|it| it == keys::EMPTY_FILE);
                empty_reads = if is_empty {
                    empty_reads.saturating_add(1)
                } else {
                    0
                };
                let found = match found {
                    Err(_) if empty_reads >= EMPTY_READS => Found {
                        keys: Vec::new(),
                        warnings: vec!["it is empty, so every token is refused".to_owned()],
                    },
                    found => found.map_err(|error| in_file(&error))?,
                };
                let warnings = found.warnings.iter().map(in_file).collect();
                Ok(Found { warnings, ..found })
            };
            (Box::new(read), FILE_INTERVAL)
        }
        KeySource::Url {
            url,
            ca_file,
            timeout,
            interval,
        } => {
            let fetch = fetcher(url, ca_file, timeout, interval)?;
            (Box::new(fetch), interval)
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_that_stays_empty_withdraws_all_keys() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let (mut read, _) = read_of(KeySource::File(file.path().to_owned())).unwrap();
        let counts = [(); 4].map(|()| read().ok().map(|it| it.keys.len()));
        assert_eq!(counts, [None, None, Some(0), Some(0)]);
    }
}
