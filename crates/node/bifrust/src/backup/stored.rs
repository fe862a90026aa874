//! Finds and opens stored backups: for `backup list`, `backup verify` and `restore`.

use std::fs::File;
use std::io::{self, BufReader, Read as _};
use std::os::fd::AsFd as _;
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Instant;

use anyhow::{Context as _, anyhow, bail, ensure};
use bifrust_backup_store::{
    BackupName, BackupStore, ErrorKind, Identities, Input, Location, Observer, S3Config, decrypt,
};
use bifrust_formats::fields::Time;
use bifrust_kv::backup::{Next, Reader, RestoreError};
use bifrust_node::config::Sources;
use serde::Serialize;

use super::progress::{TOLD_EVERY, in_words};
use crate::arguments::{ConfigForS3, StoredBackup};
use crate::escape::printable;
use crate::manage::{Column, Output, columns};
use crate::signals::Wishes;

/// Tells the user of delays. With `Wishes`, Ctrl-C cancels a transfer instead of ending the process.
pub(crate) struct User(pub(crate) Option<Wishes>);

impl Observer for User {
    fn is_cancelled(&self) -> bool {
        self.0.as_ref().is_some_and(Wishes::has_stop)
    }

    fn will_retry(&self, error: &bifrust_backup_store::Error) {
        eprintln!("warning: {error}; the request is repeated for up to 10 minutes");
    }
}

/// Reads the config only for a bucket, so that a file needs no valid config.
pub(super) fn open_store(
    folder: &Location,
    sources: impl FnOnce() -> anyhow::Result<Sources>,
    user: User,
) -> anyhow::Result<BackupStore> {
    let s3 = match folder {
        Location::Local(_) => S3Config::default(),
        Location::Bucket { .. } => sources()?.load()?.config.backup.s3,
    };
    Ok(BackupStore::open(folder, &s3, Arc::new(user))?)
}

/// The way back to a backup that a bucket with versions hides. Empty for a local folder.
fn way_to_deleted(folder: &Location) -> String {
    let Location::Bucket { bucket, key } = folder else {
        return String::new();
    };
    format!(
        "\nA bucket with Object Lock or versioning still has deleted backups. To get one back, find its version, fetch \
         it, and give that file as --from:\n  aws s3api list-object-versions --bucket {bucket} --prefix '{key}'\n  \
         aws s3api get-object --bucket {bucket} --key KEY --version-id VERSION FILE"
    )
}

/// The name of the backup for messages, and its decrypted bytes.
pub(crate) fn open(
    backup: &StoredBackup,
    sources: impl FnOnce() -> anyhow::Result<Sources>,
) -> anyhow::Result<(String, Box<dyn Input>)> {
    const IS_FOLDER: &str = "is a folder; name a backup in it, or add --newest";
    let identities = Identities::read(&backup.identity)?;
    let from = Location::parse(&backup.from).context("--from")?;
    let (name, input): (_, anyhow::Result<Box<dyn Input>>) = match &from {
        _ if backup.newest => {
            let store = open_store(&from, sources, User(None))?;
            let cluster = backup.cluster.as_deref().unwrap_or_default();
            let newest =
                bifrust_backup_store::newest(&store.list_scheduled()?, cluster, Time::now().0);
            let newest = newest.map_err(|error| match error.kind {
                ErrorKind::Missing => anyhow!("{error}{}", way_to_deleted(&from)),
                _ => error.into(),
            });
            let newest = newest.with_context(|| from.to_string())?.to_string();
            eprintln!("the newest backup is {}", from.join(&newest));
            (
                from.join(&newest).to_string(),
                store.download(&newest).map_err(Into::into),
            )
        }
        Location::Local(path) if path == Path::new("-") => {
            let stdin = io::stdin().as_fd().try_clone_to_owned();
            ("stdin".to_owned(), buffered(stdin.map(File::from)))
        }
        Location::Local(path) if path.is_dir() => bail!("{from} {IS_FOLDER}"),
        Location::Local(path) => (from.to_string(), buffered(File::open(path))),
        Location::Bucket { .. } => {
            let (folder, name) = from
                .split_name()
                .with_context(|| format!("{from} {IS_FOLDER}"))?;
            let input = open_store(&folder, sources, User(None))?
                .download(&name)
                .map_err(|error| match error.kind {
                    ErrorKind::Missing => anyhow!(
                        "{error}, or add --newest if it is a folder{}",
                        way_to_deleted(&folder)
                    ),
                    _ => error.into(),
                });
            (from.to_string(), input)
        }
    };
    let input = input.and_then(|input| Ok(decrypt(input, &identities)?));
    Ok((name.clone(), input.context(name)?))
}

fn buffered(file: io::Result<File>) -> anyhow::Result<Box<dyn Input>> {
    Ok(Box::new(BufReader::new(file?)))
}

#[derive(Serialize)]
struct Listed {
    name: String,
    /// `None` for a name that the schedule has not given.
    cluster: Option<String>,
    made_at: String,
    bytes: u64,
}

const COLUMNS: &[Column<Listed>] = columns!(|it: Listed|
    "MADE" => it.made_at,
    "CLUSTER" => it.cluster.as_ref().map(|id| &id[..8]),
    "SIZE" => format!("{:.1} MiB", it.bytes as f64 / f64::from(1 << 20)),
    "NAME" => it.name,
);

pub(super) fn list(
    from: Option<&Path>,
    config: &ConfigForS3,
    output: &Output,
) -> anyhow::Result<ExitCode> {
    let folder = match from {
        Some(from) => Location::parse(from).context("--from")?,
        None => (config.sources()?.load()?.config.backup.target.clone())
            .context("the config has no backup.target; name a bucket or a folder with --from")?,
    };
    let entries = open_store(&folder, || config.sources(), User(None))?.list()?;
    let listed = entries.into_iter().map(|entry| {
        let scheduled = BackupName::parse(&entry.name);
        Listed {
            made_at: Time(
                scheduled
                    .as_ref()
                    .map_or(entry.modified_at, |it| it.made_at),
            )
            .to_string(),
            cluster: scheduled.map(|it| it.cluster),
            name: entry.name,
            bytes: entry.bytes,
        }
    });
    let mut listed: Vec<_> = listed.collect();
    listed.sort_by(|one, other| (&one.made_at, &one.name).cmp(&(&other.made_at, &other.name)));
    let if_empty = format!("{folder} has no backups{}", way_to_deleted(&folder));
    output.table(&listed, COLUMNS, &if_empty)?;
    Ok(ExitCode::SUCCESS)
}

pub(super) fn verify(backup: &StoredBackup, config: &ConfigForS3) -> anyhow::Result<ExitCode> {
    let (name, mut input) = open(backup, || config.sources())?;
    let mut read = || {
        let (mut reader, mut told) = (Reader::begin(&mut input)?, Instant::now());
        while let Next::Piece(_) = reader.read(&mut input)? {
            if told.elapsed() >= TOLD_EVERY {
                told = Instant::now();
                eprintln!("{} so far", in_words(reader.seen()));
            }
        }
        ensure!(input.read(&mut [0])? == 0, RestoreError::Trailing);
        Ok(reader)
    };
    let reader = read().with_context(|| name.clone())?;
    let (header, size) = (reader.header(), in_words(reader.seen()));
    let (made_at, cluster, program) = (
        Time(header.made_ms / 1000),
        &header.cluster,
        &header.program,
    );
    let sentence = format!(
        "{name} is intact: {size} of cluster {cluster}, made at {made_at} by version {program}"
    );
    println!("{}", printable(&sentence));
    Ok(ExitCode::SUCCESS)
}
