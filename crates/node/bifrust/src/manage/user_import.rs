//! `bifrust user import`. The node reads the file. The command divides a file that is too large for one request.

mod secrets;
mod users_file;

use std::fs::File;
use std::io::{Cursor, IsTerminal as _, Read};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail};
use bifrust_api::types::{UserImport, UserImportGrowth, UserImportState};
use bifrust_formats::fields::Time;
use bifrust_formats::user_table::{self, Part, Parts, Remarks, Source, USERS_MAX};
use clap::Args;
use hyper::{Method, StatusCode};

use self::secrets::SecretsFile;
use super::confirm::Confirm;
use super::{Client, InTenant, Output, Refusal, preview};
use crate::escape::printable;

/// The size of a file that a node accepts.
const FILE_BYTES_MAX: usize = 32 << 20;

/// The limit for what is held in memory: a users file, or a pipe, which cannot be read twice.
const HELD_BYTES_MAX: u64 = 512 << 20;

/// Interval between two requests for the progress.
const POLL_EVERY: Duration = Duration::from_millis(250);

/// Interval between two lines of progress if stderr is not a terminal.
const LOG_EVERY: Duration = Duration::from_secs(10);

/// Number of requests for the progress in a row that may find the cluster unavailable.
const TRIES: u32 = 20;

const READ_AGAIN: &str = "cannot read the next part of the file";

pub(crate) const IMPORT_HELP: &str = "Examples:
  bifrust user import users.csv --tenant acme --dry-run
  bifrust user import devices.csv --tenant acme --generate-secrets secrets.csv
  bifrust user import backends.csv --tenant acme --all-topics
  bifrust user import devices.csv --replace --generate-secrets new.csv --keep-old-passwords 7d
  bifrust user import new/users.toml --tenant acme
  bifrust user import emqx.csv --algorithm sha256 --salt-position suffix
  bifrust user import emqx.json --algorithm pbkdf2-sha256 --iterations 4096

The file is CSV with a header, or a JSON list. Its columns are user_id, and password or
password_hash with salt; a new user also needs roles, publish, subscribe or acl, unless the
tenant has a default role. For hashes of EMQX, take the algorithm, the salt position and the
iterations from `password_hash_algorithm` in its config. bcrypt needs no option.

The file can also be a users file, as `bifrust import mosquitto` writes it. If that file has
several tenants, only the users of --tenant are imported.";

const ALGORITHMS: [&str; 9] = [
    "sha256",
    "sha512",
    "bcrypt",
    "pbkdf2-sha1",
    "pbkdf2-sha224",
    "pbkdf2-sha256",
    "pbkdf2-sha384",
    "pbkdf2-sha512",
    "plain",
];

#[derive(Args, Debug)]
pub(crate) struct ImportArguments {
    /// The CSV file, JSON file or users file; - for stdin
    #[arg(required_unless_present_any = ["status", "cancel"])]
    file: Option<PathBuf>,
    #[command(flatten)]
    tenant: InTenant,
    /// Only check the file, and show what an import would do
    #[arg(long)]
    dry_run: bool,
    /// Also change users that exist
    #[arg(long)]
    replace: bool,
    /// Give a random password to each added or replaced user that has none in the file, and write those to this new CSV file
    #[arg(long, value_name = "FILE", requires = "file")]
    generate_secrets: Option<PathBuf>,
    /// Give all topics of the tenant to each new user that has no rules and no roles in the file
    #[arg(long, requires = "file")]
    all_topics: bool,
    /// Let the old passwords of replaced users work for this long too, such as 7d; 0 ends those that are kept
    #[arg(long, value_name = "DURATION", requires = "replace", value_parser = super::seconds::<u32>)]
    keep_old_passwords: Option<u32>,
    #[command(flatten)]
    confirm: Confirm,
    /// The algorithm of hashes in hex [default: sha256 or sha512, by their length]
    #[arg(long, value_name = "NAME", value_parser = ALGORITHMS)]
    algorithm: Option<String>,
    /// Whether SHA-2 got the salt before the password, after it, or not at all
    #[arg(long, value_name = "POSITION", value_parser = ["prefix", "suffix", "disable"])]
    salt_position: Option<String>,
    /// The number of iterations of PBKDF2
    #[arg(long, value_name = "NUMBER")]
    iterations: Option<u32>,
    /// Follow the tenant's running import, or show its last one
    #[arg(long, conflicts_with_all = ["file", "dry_run", "cancel"])]
    status: bool,
    /// Stop the tenant's running import; the users that it has stored stay
    #[arg(long, conflicts_with_all = ["file", "dry_run"])]
    cancel: bool,
}

pub(crate) fn import(
    client: &Client,
    output: &Output,
    arguments: &ImportArguments,
) -> anyhow::Result<()> {
    let tenant = arguments.tenant.name(client)?;
    let path = format!("tenants/{tenant}/user-import");
    let Some(file) = &arguments.file else {
        let found = if arguments.cancel {
            client.delete(&path, &[])?
        } else {
            client.get(&path, &[])?
        };
        let report = follow(client, &path, found, None)?;
        return conclude(output, &tenant, &report, arguments.cancel);
    };
    let (mut parts, of_reader) = divide(file, &tenant, arguments)?;
    let import = Import {
        client,
        path,
        arguments,
    };
    // Only a dry run lists all mistakes of a file.
    let checked = import.check(&mut parts, &of_reader)?;
    for warning in &checked.warnings {
        eprintln!("warning: {}", printable(&warning.to_string()));
    }
    for error in &checked.errors {
        eprintln!("error: {}", printable(&error.to_string()));
    }
    let ends_old = arguments.keep_old_passwords == Some(0) && checked.outcomes.replaced > 0;
    let asks = ends_old || (arguments.changes_passwords() && checked.revoked_passwords > 0);
    if let Some(warning) = revocation(&checked, arguments.keep_old_passwords.is_some()) {
        eprintln!("warning: {warning}");
    }
    if let Some(seconds @ 1..) = arguments.keep_old_passwords {
        eprintln!(
            "note: old passwords work until {}",
            Time(Time::now().0 + u64::from(seconds))
        );
    }
    if arguments.dry_run || checked.state == UserImportState::Invalid {
        checked.effect.iter().for_each(preview::show);
        return conclude(output, &tenant, &checked, false);
    }
    if let Some(effect) = &checked.effect {
        preview::ask(&arguments.confirm, "Import the file?", effect)?;
    } else if asks {
        arguments.confirm.ask("Import the file?")?;
    }
    conclude(
        output,
        &tenant,
        &import.store(&mut parts, checked.users)?,
        false,
    )
}

/// The warning about the current passwords that stop working; the node warns of old ones. A dry run does not compare plain
/// passwords with the stored hashes.
fn revocation(checked: &UserImport, has_keep_option: bool) -> Option<String> {
    let revoked = checked.revoked_passwords;
    let bound = if checked.plain_passwords > 0 {
        "up to "
    } else {
        ""
    };
    let keep = if has_keep_option {
        ""
    } else {
        " --keep-old-passwords 7d lets the old passwords work for a week."
    };
    (revoked > 0).then(|| {
        format!(
            "{bound}{revoked} users lose their current password at once, and the clients that use it are locked out.{keep} To undo \
             the import, import an earlier file of `bifrust user export --with-hashes` with --replace"
        )
    })
}

/// A file that a node accepts as a whole stays one part, so that its import goes on without this command.
fn divide(
    path: &Path,
    tenant: &str,
    arguments: &ImportArguments,
) -> anyhow::Result<(Parts, Remarks)> {
    let name = || path.display().to_string();
    let (mut bytes, longer) = read(path).with_context(name)?;
    if let Some(text) = users_file::text(&bytes) {
        // With the algorithm `plain`, each hash would become a password.
        if arguments.algorithm.is_some() {
            bail!("the hashes of a users file name their algorithm; remove --algorithm");
        }
        bytes = users_file::convert(path, &text, tenant)?.into_bytes();
    }
    let file: Box<dyn Source> = match longer {
        Some(file) => Box::new(file),
        None if bytes.len() <= FILE_BYTES_MAX
            && bytes.split(|byte| *byte == b'\n').count() <= USERS_MAX =>
        {
            return Ok((Parts::whole(bytes), Remarks::default()));
        }
        None => Box::new(Cursor::new(bytes)),
    };
    user_table::split(file).with_context(name)
}

struct Import<'a> {
    client: &'a Client,
    path: String,
    arguments: &'a ImportArguments,
}

impl Import<'_> {
    fn send(&self, part: &Part, query: &str) -> anyhow::Result<UserImport> {
        let path = format!("{}?{query}{}", self.path, self.arguments.query());
        self.client
            .json(&self.client.bytes(Method::POST, &path, &part.file)?)
    }

    /// The dry run of all parts. It ends at a mistake without a line, such as an exceeded limit, which each further part
    /// would repeat.
    fn check(&self, parts: &mut Parts, of_reader: &Remarks) -> anyhow::Result<UserImport> {
        let (mut all, mut remarks) = (UserImport::default(), of_reader.clone());
        let mut growth = UserImportGrowth::default();
        for part in parts.read() {
            if !of_reader.errors.is_empty() || remarks.errors.iter().any(|it| it.lines.is_empty()) {
                break;
            }
            let part = part.context(READ_AGAIN)?;
            let earlier = match growth {
                UserImportGrowth { users: 0, bytes: 0 } => String::new(),
                UserImportGrowth { users, bytes } => {
                    format!("&earlier_users={users}&earlier_bytes={bytes}")
                }
            };
            let report = self.send(&part, &format!("dry_run=true{earlier}"))?;
            let own = report.growth.unwrap_or_default();
            (growth.users, growth.bytes) = (growth.users + own.users, growth.bytes + own.bytes);
            remarks.add_of_part(|line| part.original_line(line), &report, of_reader);
            all.users += report.users;
            all.revoked_passwords += report.revoked_passwords;
            all.plain_passwords += report.plain_passwords;
            all.outcomes.add(report.outcomes);
            all.effect = match (all.effect, report.effect) {
                (Some(first), Some(_)) => {
                    remarks.warn(
                        None,
                        "the preview of changed rights covers only a part of the file",
                    );
                    Some(first)
                }
                (first, other) => first.or(other),
            };
        }
        if !remarks.errors.is_empty() {
            all.state = UserImportState::Invalid;
        }
        (all.errors, all.warnings, all.growth) = (remarks.errors, remarks.warnings, Some(growth));
        Ok(all)
    }

    /// Imports one part after the other, until one fails. The file has this many `users`.
    fn store(&self, parts: &mut Parts, users: u64) -> anyhow::Result<UserImport> {
        let secrets = self
            .arguments
            .generate_secrets
            .as_deref()
            .map(SecretsFile::create);
        let (mut secrets, mut all) = (secrets.transpose()?, UserImport::default());
        for part in parts.read() {
            let mut report = self.send(&part.context(READ_AGAIN)?, "dry_run=false")?;
            if let Some(file) = &mut secrets {
                let saved = file.add(&std::mem::take(&mut report.secrets));
                // The import would otherwise go on to store passwords that are lost.
                let saved =
                    saved.inspect_err(|_| drop(self.client.delete::<UserImport>(&self.path, &[])));
                saved.context("some users may have got secrets that are lost; repeat the import with --replace")?;
            }
            report = follow(
                self.client,
                &self.path,
                report,
                Some((all.outcomes.sum(), users)),
            )?;
            report.outcomes.add(all.outcomes);
            report.plain_passwords += all.plain_passwords;
            all = UserImport { users, ..report };
            if all.state != UserImportState::Done {
                return Ok(all);
            }
        }
        secrets.iter_mut().for_each(SecretsFile::complete);
        Ok(all)
    }
}

impl ImportArguments {
    /// Whether an option changes passwords that the file does not show.
    fn changes_passwords(&self) -> bool {
        self.generate_secrets.is_some() || self.keep_old_passwords.is_some()
    }

    /// The options as further parameters of a query. No value needs to be encoded.
    fn query(&self) -> String {
        let options = [
            ("replace", Some(self.replace.to_string())),
            (
                "generate_secrets",
                self.generate_secrets.as_ref().map(|_| "true".to_owned()),
            ),
            (
                "keep_old_passwords_seconds",
                self.keep_old_passwords.map(|it| it.to_string()),
            ),
            ("all_topics", self.all_topics.then(|| "true".to_owned())),
            ("algorithm", self.algorithm.clone()),
            ("salt_position", self.salt_position.clone()),
            ("iterations", self.iterations.map(|it| it.to_string())),
        ];
        let parameter = |(name, value): (&str, Option<String>)| Some(format!("&{name}={}", value?));
        options.into_iter().filter_map(parameter).collect()
    }
}

/// The bytes of the file, or else the open file if it is too large for one request. A pipe is always read to its end,
/// because it cannot be read twice, and its passwords must not reach a disk. So is TOML, which has no parts.
fn read(path: &Path) -> std::io::Result<(Vec<u8>, Option<File>)> {
    let source: Box<dyn Read> = if path == Path::new("-") {
        Box::new(std::io::stdin())
    } else {
        let file = File::open(path)?;
        let metadata = file.metadata()?;
        let is_toml = path.extension().is_some_and(|it| it == "toml");
        if !is_toml && metadata.is_file() && metadata.len() > FILE_BYTES_MAX as u64 {
            return Ok((Vec::new(), Some(file)));
        }
        Box::new(file)
    };
    let bytes = bifrust_text::text_file::read_at_most(source, HELD_BYTES_MAX)?;
    Ok((bytes, None))
}

/// Shows the progress of an import until it has ended. For a part of a file, `whole` has the number of users in the earlier
/// parts, and in the file.
fn follow(
    client: &Client,
    path: &str,
    mut report: UserImport,
    whole: Option<(u64, u64)>,
) -> anyhow::Result<UserImport> {
    const LOST: &str =
        "cannot follow the import; `bifrust user import --status` shows whether it goes on";
    let is_terminal = std::io::stderr().is_terminal();
    let (mut logged, mut tries) = (Instant::now(), 0);
    while report.state == UserImportState::Running {
        let (earlier, users) = whole.unwrap_or((0, report.users));
        let line = format!("{} of {users} users", earlier + report.outcomes.sum());
        if is_terminal {
            eprint!("{line}\r");
        } else if logged.elapsed() >= LOG_EVERY {
            eprintln!("{line}");
            logged = Instant::now();
        }
        std::thread::sleep(POLL_EVERY);
        tries += 1;
        let is_unavailable = |it: &Refusal| it.status == StatusCode::SERVICE_UNAVAILABLE;
        match client.get::<UserImport>(path, &[]) {
            Ok(latest) if latest.started_at == report.started_at => (report, tries) = (latest, 0),
            Ok(_) if tries < TRIES => {}
            Ok(_) => bail!("{LOST}: no node knows this import any more"),
            Err(error) if tries < TRIES && error.downcast_ref().is_some_and(is_unavailable) => {}
            Err(error) => return Err(error.context(LOST)),
        }
    }
    Ok(report)
}

/// Prints the result, and fails unless the import has done what was asked.
fn conclude(
    output: &Output,
    tenant: &str,
    report: &UserImport,
    cancels: bool,
) -> anyhow::Result<()> {
    let outcomes = report.outcomes;
    let counts = format!(
        "{} added, {} replaced, {} unchanged, {} kept in the tenant {tenant}",
        outcomes.added, outcomes.replaced, outcomes.unchanged, outcomes.kept
    );
    let users = report.users;
    let sentence = match report.state {
        UserImportState::Invalid if !output.is_json() => None,
        UserImportState::Valid => Some(format!("dry run of {users} users: {counts}")),
        UserImportState::Done => Some(format!("imported {users} users: {counts}")),
        _ => Some(format!(
            "stopped after {} of {users} users: {counts}",
            outcomes.sum()
        )),
    };
    if let Some(sentence) = sentence {
        output.done(report, &sentence)?;
    }
    match report.state {
        UserImportState::Invalid => bail!("no user was imported; correct the file or the options"),
        UserImportState::Cancelled if !cancels => bail!("the import was cancelled"),
        UserImportState::Failed if !cancels => {
            let why = report
                .failure
                .as_deref()
                .unwrap_or("the node's log has the reason");
            bail!(
                "the import has failed, and can be repeated: {}",
                printable(why)
            )
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn revoked_passwords_get_a_warning_that_is_exact_only_for_hashes() {
        let told = |revoked_passwords: u64, plain_passwords: u64| {
            let checked = UserImport {
                plain_passwords,
                revoked_passwords,
                ..UserImport::default()
            };
            revocation(&checked, false).unwrap_or_default()
        };
        assert_eq!(told(0, 6), "");
        assert!(told(6, 0).starts_with("6 users lose"));
        assert!(told(6, 6).starts_with("up to 6 users lose"));
        assert!(told(6, 0).contains("--keep-old-passwords"));
    }
}
