//! `bifrust import emqx`: turns EMQX's `acl.conf` into a topic role, in a file for `bifrust apply`.
//!
//! ```text
//! acl.conf -> terms -> rules -> conversion -> roles.toml
//! ```
//!
//! All rules go into one default role, in their order and with their conditions. The result therefore lists no users, and
//! applies to every user without rules, whenever that user is imported.

mod clients;
mod conversion;
mod patterns;
mod rules;
mod terms;
#[cfg(test)]
mod tests;
mod topics;

use std::fmt::Write as _;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::Context as _;
use bifrust_api::foreign_file;
use bifrust_model::{DEFAULT_TENANT, TenantName};
use bifrust_node::config::{Place, Problem, Problems};
use bifrust_providers::{decode_text, quote_rule_word};
use clap::builder::NonEmptyStringValueParser;
use clap::{Args, ValueEnum};

use self::conversion::Converted;
use super::report::Report;
use crate::escape::printable;

const DEFAULT_FILE: &str = "/etc/emqx/acl.conf";
const ROLES_NAME: &str = "roles.toml";

/// Maximum size of `acl.conf`. A role holds far less, so most of such a file would have to be comments.
const FILE_BYTES_MAX: u64 = 4 << 20;

#[derive(Args, Debug)]
pub(crate) struct Arguments {
    /// EMQX's ACL file; rules that were edited in its dashboard are in authz/acl.conf of its data folder
    #[arg(default_value = DEFAULT_FILE)]
    file: PathBuf,
    /// Folder for roles.toml; created if missing
    #[arg(long, value_name = "DIR")]
    to: PathBuf,
    /// The tenant of the clients
    #[arg(long, value_name = "NAME", default_value = DEFAULT_TENANT, value_parser = TenantName::new)]
    tenant: TenantName,
    /// The version of EMQX that uses the file, because placeholders differ [default: judged by the file]
    #[arg(long, value_name = "VERSION")]
    from_version: Option<Version>,
    /// What EMQX does if no rule matches: its authorization.no_match, or acl_nomatch in version 4
    #[arg(long, value_name = "EFFECT", default_value = "deny")]
    no_match: Effect,
    /// EMQX_SECURITY_PROFILE, for rules that depend on it [default: allow only what both profiles allow]
    #[arg(long, value_name = "PROFILE")]
    security_profile: Option<Profile>,
    /// A superuser of EMQX, whom the role allows all topics before any other rule; may be given more than once
    #[arg(long, value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
    superuser: Vec<String>,
    /// Replace roles.toml if it exists
    #[arg(long)]
    force: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Version {
    #[value(name = "4")]
    V4 = 4,
    #[value(name = "5", alias = "6")]
    V5 = 5,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Effect {
    Allow,
    Deny,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Profile {
    Legacy,
    Hardened,
}

/// A mistake in the file: its line, or 0 for the whole file, and what is wrong.
type Mistake = (usize, String);

pub(super) fn run(arguments: &Arguments) -> anyhow::Result<ExitCode> {
    let (file, path) = (&arguments.file, arguments.to.join(ROLES_NAME));
    super::may_write(&path, arguments.force)?;
    let mut report = Report::default();
    let text = read(file).map_err(|mistake| located(file, mistake))?;
    let converted = convert(
        file,
        &text,
        arguments.from_version,
        arguments.no_match,
        arguments.security_profile,
        &mut report,
    )?;
    if arguments.superuser.is_empty() {
        converted.tell_of_superusers(file, &mut report);
    }
    let roles = document(&arguments.tenant, &arguments.superuser, &converted);
    // The result is written even if the reader of the report has stopped early.
    let _ = write!(io::stdout(), "{report}");
    (fs::create_dir_all(&arguments.to))
        .and_then(|()| super::write_file(&path, &roles, 0o644))
        .with_context(|| format!("cannot write {}", path.display()))?;
    let (path, tenant) = (printable(&path.display().to_string()), &arguments.tenant);
    writeln!(
        io::stdout(),
        "wrote {path} (rules: {}), from the format of EMQX {}\n\
         Its role emqx applies to each user and authority of the tenant {tenant}, in addition to their own rules.\n\
         It does not apply to clients that a token, an HTTP service or LDAP accepts.\n\
         Before you import the users, run: bifrust apply --file {path}",
        converted.rules.len(),
        converted.version as u8,
    )?;
    Ok(ExitCode::SUCCESS)
}

fn read(file: &Path) -> Result<String, Mistake> {
    let bytes = File::open(file)
        .and_then(|file| bifrust_text::text_file::read_at_most(file, FILE_BYTES_MAX))
        .map_err(|error| (0, format!("cannot be read: {error}")))?;
    decode_text(bytes).map_err(|error| (error.line, error.message.to_owned()))
}

fn located(file: &Path, (line, message): Mistake) -> Problems {
    Problems::one(Problem {
        place: Place::Line(file.to_owned(), line),
        key: String::new(),
        message,
    })
}

fn convert(
    file: &Path,
    text: &str,
    version: Option<Version>,
    no_match: Effect,
    profile: Option<Profile>,
    report: &mut Report,
) -> Result<Converted, Problems> {
    if let Some(advice) = foreign_file::advice(text) {
        return Err(located(file, (0, advice.to_owned())));
    }
    let mut rules = Vec::new();
    for (line, term) in terms::parse(text).map_err(|mistake| located(file, mistake))? {
        match rules::Rule::of(line, &term, profile) {
            Ok(rule) => rules.push(rule),
            Err(why) => report.error(&Place::Line(file.to_owned(), line), "", why),
        }
    }
    report.check()?;
    if rules.is_empty() {
        let why = "has no rules; check that it is the file that EMQX uses".to_owned();
        return Err(located(file, (0, why)));
    }
    let version = version.map_or_else(|| rules::version_of(&rules), Ok);
    version
        .and_then(|version| conversion::convert(file, &rules, version, no_match, report))
        .map_err(|mistake| located(file, mistake))
}

/// The file for `bifrust apply`. The empty lists replace those that an existing role of this name may have.
fn document(tenant: &TenantName, superusers: &[String], converted: &Converted) -> String {
    let mut text = format!(
        "# Converted from EMQX's acl.conf by `bifrust import emqx`. The first rule that matches decides.\n\
         # What no rule allows is denied.\n\
         [tenants.\"{tenant}\".roles.emqx]\ndefault = true\nbind_client_id = false\npublish = []\nsubscribe = []\nrules = [\n"
    );
    for name in superusers {
        // A wildcard at the start allows no topic that begins with `$`.
        for topics in ["all #", "subscribe $SYS/#"] {
            let rule = toml::Value::from(format!("allow {topics} user={}", quote_rule_word(name)));
            let _ = writeln!(text, "    {rule}, # --superuser"); // a String takes any text
        }
    }
    for (line, rule) in &converted.rules {
        let origin = line.map_or_else(
            || "--no-match allow".to_owned(),
            |line| format!("line {line}"),
        );
        let _ = writeln!(text, "    {}, # {origin}", toml::Value::from(rule.as_str())); // a String takes any text
    }
    text + "]\n"
}
