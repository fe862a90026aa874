//! `bifrust user import` and `bifrust user export`. The node reads and writes the files; these commands only carry them.

use std::io::{IsTerminal as _, Read as _, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use bifrust_api::types::{TenantObject, UserImport, UserImportState};
use clap::Args;
use hyper::{Method, StatusCode};

use super::confirm::Confirm;
use super::{Answer, Client, InTenant, Output, Refusal, preview};
use crate::escape::printable;

/// The size of a file that a node accepts.
const FILE_BYTES_MAX: u64 = 32 << 20;

/// Interval between two requests for the progress.
const POLL_EVERY: Duration = Duration::from_millis(250);

/// Interval between two lines of progress if stderr is not a terminal.
const LOG_EVERY: Duration = Duration::from_secs(10);

/// Number of requests for the progress in a row that may find the cluster unavailable.
const TRIES: u32 = 20;

pub(crate) const IMPORT_HELP: &str = "Examples:
  bifrust user import users.csv --tenant acme --dry-run
  bifrust user import emqx.csv --algorithm sha256 --salt-position suffix
  bifrust user import emqx.json --algorithm pbkdf2-sha256 --iterations 4096

The file is CSV with a header, or a JSON list. Its columns are user_id, and password or
password_hash with salt; optional are publish, subscribe and acl. For hashes of EMQX, take the
algorithm, the salt position and the iterations from `password_hash_algorithm` in its config.
bcrypt needs no option.";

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
    /// The CSV or JSON file; - for stdin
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

#[derive(Args, Debug)]
pub(crate) struct ExportArguments {
    /// The file to create, which only you can read; JSON if its name ends with .json, else CSV [default: stdout]
    file: Option<PathBuf>,
    #[command(flatten)]
    tenant: InTenant,
    /// Include the password hashes, so that the file can be imported elsewhere; needs the role admin
    #[arg(long)]
    with_hashes: bool,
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
        let report = follow(client, &path, found)?;
        return conclude(output, &tenant, &report, arguments.cancel);
    };
    let bytes = read(file).with_context(|| file.display().to_string())?;
    let send = |is_dry_run: bool| {
        let path = format!("{path}?dry_run={is_dry_run}{}", arguments.query());
        client.json::<Answer<UserImport>>(&client.bytes(Method::POST, &path, &bytes)?)
    };
    // Only a dry run lists all mistakes of a file.
    let checked = send(true)?;
    for warning in &checked.warnings {
        eprintln!("warning: {}", printable(&warning.to_string()));
    }
    for error in &checked.errors {
        eprintln!("error: {}", printable(&error.to_string()));
    }
    if arguments.dry_run || checked.state == UserImportState::Invalid {
        checked.effect.iter().for_each(preview::show);
        return conclude(output, &tenant, &checked, false);
    }
    if let Some(effect) = &checked.effect {
        preview::ask(&arguments.confirm, "Import the file?", effect)?;
    }
    conclude(
        output,
        &tenant,
        &follow(client, &path, send(false)?)?,
        false,
    )
}

impl ImportArguments {
    /// The options as further parameters of a query. No value needs to be encoded.
    fn query(&self) -> String {
        let options = [
            ("replace", Some(self.replace.to_string())),
            ("algorithm", self.algorithm.clone()),
            ("salt_position", self.salt_position.clone()),
            ("iterations", self.iterations.map(|it| it.to_string())),
        ];
        let parameter = |(name, value): (&str, Option<String>)| Some(format!("&{name}={}", value?));
        options.into_iter().filter_map(parameter).collect()
    }
}

fn read(file: &Path) -> anyhow::Result<Vec<u8>> {
    let source: Box<dyn std::io::Read> = if file == Path::new("-") {
        Box::new(std::io::stdin())
    } else {
        Box::new(std::fs::File::open(file)?)
    };
    let mut bytes = Vec::new();
    source.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)?;
    ensure!(
        bytes.len() as u64 <= FILE_BYTES_MAX,
        "the file is larger than {} MiB; split it, and import each part",
        FILE_BYTES_MAX >> 20
    );
    Ok(bytes)
}

/// Shows the progress of an import until it has ended.
fn follow(
    client: &Client,
    path: &str,
    mut report: Answer<UserImport>,
) -> anyhow::Result<Answer<UserImport>> {
    const LOST: &str =
        "cannot follow the import; `bifrust user import --status` shows whether it goes on";
    let is_terminal = std::io::stderr().is_terminal();
    let (mut logged, mut tries) = (Instant::now(), 0);
    while report.state == UserImportState::Running {
        let line = format!("{} of {} users", report.outcomes.sum(), report.users);
        if is_terminal {
            eprint!("{line}\r");
        } else if logged.elapsed() >= LOG_EVERY {
            eprintln!("{line}");
            logged = Instant::now();
        }
        std::thread::sleep(POLL_EVERY);
        tries += 1;
        let is_unavailable = |it: &Refusal| it.status == StatusCode::SERVICE_UNAVAILABLE;
        match client.get::<Answer<UserImport>>(path, &[]) {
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
    report: &Answer<UserImport>,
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

pub(crate) fn export(
    client: &Client,
    output: &Output,
    arguments: &ExportArguments,
) -> anyhow::Result<()> {
    let extension = arguments.file.as_deref().and_then(Path::extension);
    let is_json = output.is_json() || extension.is_some_and(|it| it.eq_ignore_ascii_case("json"));
    let path = format!(
        "{}/user-export{}?format={}",
        arguments.tenant.path(client)?,
        if arguments.with_hashes {
            "/with-hashes"
        } else {
            ""
        },
        if is_json { "json" } else { "csv" }
    );
    let bytes = client.bytes(Method::GET, &path, &[])?;
    let roles = format!("{}/roles", arguments.tenant.path(client)?);
    let roles: Vec<TenantObject> = client.list(&roles, &[], None)?;
    for role in roles
        .iter()
        .filter(|it| it.fields.get("default") == Some(&true.into()))
    {
        eprintln!(
            "warning: the file does not contain the default role {}; in a tenant without that role, users may use all topics \
             in each direction for which they have no rules",
            printable(&role.name)
        );
    }
    let Some(file) = arguments.file.as_ref().filter(|it| *it != Path::new("-")) else {
        let mut stdout = std::io::stdout().lock();
        // Names of users can contain what a terminal would take for commands.
        if stdout.is_terminal() {
            let text = String::from_utf8_lossy(&bytes);
            let mut lines = text.trim_start_matches('\u{feff}').lines();
            return Ok(lines.try_for_each(|line| writeln!(stdout, "{}", printable(line)))?);
        }
        return Ok(stdout.write_all(&bytes)?);
    };
    // An existing file may be readable by others, or be the only copy of other hashes.
    let mut options = std::fs::File::options();
    let created = options.write(true).create_new(true).mode(0o600).open(file);
    (created.and_then(|mut created| created.write_all(&bytes)))
        .with_context(|| format!("cannot create {}", file.display()))
}
