//! Backups in S3. `object_store` makes and signs the requests; this module decides how long to repeat them.
//!
//! The library's own repetitions are off. They reuse one signature until it expires, cannot be cancelled, and would not
//! let an upload keep its backup alive.

mod connector;
mod credentials;
mod download;
mod refusal;
mod upload;

use std::cell::Cell;
use std::path::PathBuf;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use object_store::aws::{AmazonS3, AmazonS3Builder, Checksum};
use object_store::list::{PaginatedListOptions, PaginatedListStore as _};
use object_store::multipart::MultipartStore as _;
use object_store::path::Path;
use object_store::{ObjectStoreExt as _, RetryConfig};
use tokio::runtime::Runtime;

use self::connector::Connector;
use self::credentials::Variables;
use crate::error::{Error, ErrorKind};
use crate::names::Entry;
use crate::store::Observer;

/// How often a waiting request asks whether to go on.
const TICK: Duration = Duration::from_millis(100);

/// The longest pause between two attempts.
const PAUSE_MAX: Duration = Duration::from_secs(10);

/// How a bucket is reached. The variables `AWS_*` supply what is left out here.
#[derive(Clone, Default)]
pub struct S3Config {
    /// The URL of a server other than Amazon's.
    pub endpoint: Option<String>,
    /// The region of the bucket.
    pub region: Option<String>,
    /// A file in the format of `~/.aws/credentials`.
    pub credentials_file: Option<PathBuf>,
    /// The authorities that may sign the server's certificate.
    pub ca_file: Option<PathBuf>,
    /// Whether the cloud's metadata service may be asked for credentials.
    pub uses_metadata_service: bool,
    /// The size of the parts of an upload, instead of one that suits the data.
    pub part_bytes: Option<u64>,
    /// Whether the bucket is named in the host name instead of the path.
    pub has_bucket_in_host: bool,
    /// Whether parts are sent without a checksum, which a bucket with Object Lock requires.
    pub omits_checksums: bool,
    /// How the server is asked to encrypt, such as `AES256` or `aws:kms`.
    pub server_side_encryption: Option<String>,
    /// The key for `aws:kms`, instead of the account's default.
    pub kms_key: Option<String>,
}

impl std::fmt::Debug for S3Config {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("S3Config").finish_non_exhaustive()
    }
}

/// How long a request is tried.
#[derive(Clone, Copy)]
struct Patience {
    attempt: Duration,
    /// No attempt begins after this time.
    total: Duration,
}

/// For requests before which no work was done, so that a wrong endpoint is reported soon.
const SHORT: Patience = Patience {
    attempt: Duration::from_secs(30),
    total: Duration::from_secs(3),
};

/// For the requests of a running transfer.
const LONG: Patience = Patience {
    attempt: Duration::from_secs(300),
    total: Duration::from_secs(600),
};

/// A folder in a bucket. Clones share their connections.
#[derive(Clone)]
pub(crate) struct Bucket(Arc<Inner>);

struct Inner {
    client: AmazonS3,
    /// Begins uploads. The library would send the headers for encryption with an abort too, for which S3 has none.
    encrypting_client: AmazonS3,
    connector: Connector,
    name: String,
    prefix: Path,
    part_bytes: Option<u64>,
    observer: Arc<dyn Observer>,
    /// `None` only during the drop.
    runtime: Option<Runtime>,
}

impl Drop for Inner {
    /// A request that was given up may block its thread until its own time limit.
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

impl Bucket {
    pub(crate) fn open(
        name: &str,
        prefix: &str,
        config: &S3Config,
        variables: Variables<'_>,
        observer: Arc<dyn Observer>,
    ) -> Result<Self, Error> {
        let ca_file =
            (config.ca_file.clone()).or_else(|| variables("AWS_CA_BUNDLE").map(PathBuf::from));
        let connector = Connector::new(ca_file, credentials::container_token(variables)?);
        let mut builder = credentials::builder(name, config, variables)?
            .with_bucket_name(name)
            .with_http_connector(connector.clone())
            .with_disable_bulk_delete(true)
            .with_retry(RetryConfig {
                max_retries: 0,
                ..RetryConfig::default()
            });
        if !config.omits_checksums {
            builder = builder.with_checksum_algorithm(Checksum::SHA256);
        }
        let client = builder.clone().build().map_err(|error| cause_of(&error))?;
        let builder = builder.with_credentials(client.credentials().clone());
        Ok(Self(Arc::new(Inner {
            client,
            encrypting_client: encrypting(builder, config).map_err(|error| cause_of(&error))?,
            connector,
            name: name.to_owned(),
            prefix: Path::parse(prefix).map_err(|error| Error::config(error.to_string()))?,
            part_bytes: config.part_bytes,
            observer,
            runtime: Some(
                tokio::runtime::Builder::new_current_thread()
                    .enable_time()
                    .build()?,
            ),
        })))
    }

    /// The objects whose names begin with `start`.
    pub(crate) fn list(&self, start: &str) -> Result<Vec<Entry>, Error> {
        let Inner {
            client,
            name,
            prefix,
            ..
        } = &*self.0;
        let first = format!("{prefix}/{start}");
        let (mut entries, mut page_token) = (Vec::new(), None);
        loop {
            let options = PaginatedListOptions {
                delimiter: Some("/".into()),
                page_token,
                ..PaginatedListOptions::default()
            };
            let request =
                || client.list_paginated(Some(first.trim_start_matches('/')), options.clone());
            let page = self.call(SHORT, &|| {}, request);
            let page = page.map_err(|error| match error.kind {
ErrorKind::Missing => Error::config("the server knows no such bucket; the endpoint must not contain the bucket's name"),
_ => error,
});
            let page =
                page.map_err(|error| error.during(format_args!("list s3://{name}/{prefix}")))?;
            // Some tools mark a folder by an empty object of its name.
            let objects = page
                .result
                .objects
                .into_iter()
                .filter(|it| it.location != *prefix);
            entries.extend(objects.filter_map(|object| {
                Some(Entry {
                    name: object.location.filename()?.to_owned(),
                    bytes: object.size,
                    modified_at: object.last_modified.timestamp().try_into().unwrap_or(0),
                })
            }));
            page_token = page.page_token.filter(|it| !it.is_empty());
            if page_token.is_none() {
                return Ok(entries);
            }
        }
    }

    pub(crate) fn delete(&self, name: &str) -> Result<(), Error> {
        let key = self.key(name)?;
        self.call(SHORT, &|| {}, || self.0.client.delete(&key))
    }

    pub(crate) fn abort(&self, name: &str, id: &str) -> Result<(), Error> {
        let (key, id) = (self.key(name)?, id.to_owned());
        let aborted = self.call(SHORT, &|| {}, || self.0.client.abort_multipart(&key, &id));
        aborted.map_err(|error| error.during(format_args!("abort the upload of {name}")))
    }

    fn key(&self, name: &str) -> Result<Path, Error> {
        // `Path::join` would encode characters that other tools keep.
        Path::parse(format!("{}/{name}", self.0.prefix))
            .map_err(|error| Error::config(error.to_string()))
    }

    /// Repeats a request while its failure may pass. Calls `on_tick` while it waits.
    fn call<T, F>(
        &self,
        patience: Patience,
        on_tick: &dyn Fn(),
        request: impl Fn() -> F,
    ) -> Result<T, Error>
    where
        F: Future<Output = object_store::Result<T>>,
    {
        let (began, mut pause) = (Instant::now(), TICK);
        let (sent, has_failed) = (Cell::new(self.0.connector.bytes_sent()), Cell::new(false));
        let go_on = || {
            on_tick();
            // A request that the server takes and then refuses, again and again, is no progress.
            if sent.replace(self.0.connector.bytes_sent()) < sent.get() && !has_failed.get() {
                self.0.observer.note_progress();
            }
            !self.0.observer.is_cancelled()
        };
        let cancelled = || Error::new(ErrorKind::Cancelled, "it was interrupted");
        loop {
            let error = match self.wait(request(), patience.attempt, &go_on) {
                Some(Ok(answer)) => {
                    self.0.observer.note_progress();
                    return Ok(answer);
                }
                Some(Err(error)) => cause_of(&error),
                None if !go_on() => return Err(cancelled()),
                None => {
                    let seconds = patience.attempt.as_secs();
                    Error::new(
                        ErrorKind::Unavailable,
                        format!("the server has not answered within {seconds} s"),
                    )
                }
            };
            if error.kind != ErrorKind::Unavailable || began.elapsed() + pause > patience.total {
                return Err(error);
            }
            if !has_failed.replace(true) && patience.total > SHORT.total {
                self.0.observer.will_retry(&error);
            }
            self.wait(std::future::pending::<()>(), pause, &go_on);
            pause = (2 * pause).min(PAUSE_MAX);
        }
    }

    /// `None` after `limit`, or as soon as `go_on` returns false. That function runs outside the runtime, so it may block.
    fn wait<T>(
        &self,
        work: impl Future<Output = T>,
        limit: Duration,
        go_on: &dyn Fn() -> bool,
    ) -> Option<T> {
        let (runtime, mut work, began) = (self.0.runtime.as_ref()?, pin!(work), Instant::now());
        while go_on() && began.elapsed() < limit {
            if let Ok(result) =
                runtime.block_on(async { tokio::time::timeout(TICK, &mut work).await })
            {
                return Some(result);
            }
        }
        None
    }
}

fn encrypting(mut builder: AmazonS3Builder, config: &S3Config) -> object_store::Result<AmazonS3> {
    if let Some(key) = &config.kms_key {
        builder = builder.with_sse_kms_encryption(key);
    }
    if let Some(kind) = &config.server_side_encryption {
        builder = builder.with_config("aws_server_side_encryption".parse()?, kind);
    }
    builder.build()
}

/// The innermost cause, because the library's outer messages contain the URL of the request.
fn cause_of(error: &object_store::Error) -> Error {
    let mut cause: &(dyn std::error::Error + 'static) = error;
    while let Some(inner) = cause.source() {
        cause = inner;
    }
    let foreign = || {
        Error::new(
            ErrorKind::Refused,
            format!("the S3 client reports: {cause}"),
        )
    };
    cause.downcast_ref().cloned().unwrap_or_else(foreign)
}

#[cfg(test)]
mod tests;
