//! `bifrust backup`: reads all stored data from a running node or from the folder of a stopped one, part by part, and
//! writes it to a file or to S3.

mod folder;
pub(crate) mod progress;
pub(crate) mod stored;
mod target;

use std::process::ExitCode;
use std::rc::Rc;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, anyhow};
use bifrust_backup_store::{Location, Output, Recipients};
use bifrust_kv::backup::{Next, Reader, Totals};
use bifrust_node::TenantBackup;
use hyper::Method;

use self::progress::{MIB, TOLD_EVERY, in_words};
use self::target::Target;
use crate::arguments::{BackupArguments, BackupCommand};
use crate::manage::Unread;

/// Longest pause that keeps the rate limit: the node waits a minute for the next request. The rest
/// of a pause follows after the next part.
const PAUSE_MAX: Duration = Duration::from_secs(20);

const NO_TENANT: &str = "there is no such tenant; `bifrust tenant list` shows the names";

pub(crate) fn run(arguments: &BackupArguments) -> anyhow::Result<ExitCode> {
    match &arguments.command {
        Some(BackupCommand::List {
            from,
            config,
            output,
        }) => stored::list(from.as_deref(), config, output),
        Some(BackupCommand::Verify { backup, config }) => stored::verify(backup, config),
        None => make(arguments),
    }
}

fn make(arguments: &BackupArguments) -> anyhow::Result<ExitCode> {
    let to =
        Location::parse(arguments.to.as_deref().context("--to is missing")?).context("--to")?;
    let mut recipients = Recipients::parse(&arguments.recipient, &arguments.recipients_file)?;
    if recipients.is_empty() && !arguments.unencrypted && matches!(to, Location::Bucket { .. }) {
        recipients = arguments.sources()?.load()?.config.backup.recipients;
        anyhow::ensure!(
            !recipients.is_empty(),
            "everyone who can read the bucket could read all messages in this backup; encrypt it with --recipient, or \
             add --unencrypted"
        );
        eprintln!("the backup is encrypted to backup.recipients of the config");
    }
    let target = target::open(&to, arguments)?;
    let name = match to.to_string() {
        name if name == "-" => "stdout".to_owned(),
        name => name,
    };
    let transfer = Transfer {
        arguments,
        target,
        recipients,
        name,
    };
    let (reader, totals) = if arguments.data.is_some() {
        transfer.of_folder()?
    } else {
        transfer.of_running_node()?
    };
    eprintln!(
        "{to}: {} of node {}; the config and certificates are not in it",
        in_words(totals),
        reader.header().node
    );
    if arguments.tenant.is_some() && reader.header().users.is_some() {
        eprintln!("it has the tenant's users in the registry, but none of the users file");
    }
    Ok(ExitCode::SUCCESS)
}

/// The way of a backup to its destination.
struct Transfer<'a> {
    arguments: &'a BackupArguments,
    target: Target,
    recipients: Recipients,
    /// The destination in messages.
    name: String,
}

impl Transfer<'_> {
    fn of_running_node(mut self) -> anyhow::Result<(Reader, Totals)> {
        let arguments = self.arguments;
        let node = Rc::new(arguments.remote.client_of_own_node()?);
        let head = node.bytes(Method::POST, "backup", &[])?;
        let mut reader = Reader::begin(&mut &head[..])?;
        let path = format!("backup/{}", reader.header().id);
        let (client, folder) = (node.clone(), path.clone());
        let piece = move |number| client.bytes(Method::GET, &format!("{folder}/{number}"), &[]);
        let ping = piece.clone();
        self.target
            .upload
            .keep_alive_by(Box::new(move || drop(ping(0))));
        let copied = self.run(&head, piece, &mut reader);
        // A part must not count as the cluster's last backup.
        let is_partial = copied.is_err() || arguments.tenant.is_some();
        // If this fails, the node gives up after a minute.
        let _ = node.delete::<Unread>(&path, &[("partial", is_partial.then_some("true"))]);
        Ok((reader, copied?))
    }

    fn of_folder(self) -> anyhow::Result<(Reader, Totals)> {
        let mut backup = folder::open(self.arguments)?;
        let head = backup.source.head();
        let mut reader = Reader::begin(&mut &head[..])?;
        let piece = |number| backup.source.piece(number)?.context("a piece is missing");
        let totals = self.run(&head, piece, &mut reader)?;
        Ok((reader, totals))
    }

    /// Checks and writes the pieces that `piece` returns by their number, and completes the destination.
    fn run<P: AsRef<[u8]>>(
        self,
        head: &[u8],
        mut piece: impl FnMut(u64) -> anyhow::Result<P>,
        reader: &mut Reader,
    ) -> anyhow::Result<Totals> {
        let Self {
            arguments,
            target: Target { mut upload, object },
            recipients,
            name,
        } = self;
        let failed = |error| anyhow!("{name} cannot be written: {error}");
        let (mut of_tenant, own_head) = (arguments.tenant.as_ref())
            .map(|it| TenantBackup::begin(reader.header(), it, reader.cluster_version()))
            .unzip();
        upload.prepare_for(reader.header().disk_bytes);
        let mut output = Output::new(upload, &recipients).map_err(failed)?;
        let mut write = |bytes: &[u8]| output.write(bytes).map_err(failed);
        write(own_head.as_deref().unwrap_or(head))?;
        let began = Instant::now();
        let (mut told, mut number, mut written) = (began, 0, 0);
        let totals = loop {
            number += 1;
            let piece = piece(number)?;
            let piece = piece.as_ref();
            match (reader.read(&mut &*piece)?, &mut of_tenant) {
                (Next::Piece(_), None) => write(piece)?,
                (Next::Piece(rows), Some(own)) => write(&own.piece(rows)?.context(NO_TENANT)?)?,
                (Next::End(totals), None) => break write(piece).map(|()| totals)?,
                (Next::End(_), Some(_)) => {
                    let (totals, end) = of_tenant.and_then(TenantBackup::end).context(NO_TENANT)?;
                    break write(&end).map(|()| totals)?;
                }
            }
            if told.elapsed() >= TOLD_EVERY {
                told = Instant::now();
                eprintln!("{} so far", in_words(reader.seen()));
            }
            written += piece.len() as u64;
            if let Some(rate) = arguments.rate {
                let due = Duration::from_millis(written * 1000 / (u64::from(rate) * MIB));
                thread::sleep(due.saturating_sub(began.elapsed()).min(PAUSE_MAX));
            }
        };
        let ends = output.finish().map_err(failed)?;
        if let Some((store, key)) = object {
            let read = store.read_back(&key, &ends);
            read.with_context(|| format!("{name} is stored, but may be of no use"))?;
        }
        Ok(totals)
    }
}
