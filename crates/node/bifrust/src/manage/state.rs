//! `bifrust get`, `diff` and `apply`: the registry as a file.

mod export;

use std::fmt::Write as _;
use std::io::{self, Read as _, Write as _};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::Context as _;
use bifrust_api::types::{Difference, DifferenceList, RightsEffect};
use bifrust_formats::declared_state::DOCUMENT_BYTES_MAX;
use bifrust_node::config::{Place, Problem, Problems};
use clap::Args;
use hyper::{Method, StatusCode};
use serde::Deserialize;
use serde_json::Value;

use self::export::Export;
use super::confirm::Confirm;
use super::{Client, Common, Output, Refusal, Remote, preview};
use crate::escape::printable;

/// The kinds of differences whose deletion no file can undo.
const DATA_KINDS: [&str; 6] = [
    "tenant",
    "group",
    "ban",
    "authority",
    "sessions",
    "revocations",
];

/// Maximum size of a file, as in the API.
const FILE_BYTES_MAX: u64 = DOCUMENT_BYTES_MAX as u64;

/// Maximum number of lines about what pruning keeps.
const KEPT_SHOWN_MAX: usize = 20;

#[derive(Args, Debug)]
pub(crate) struct Get {
    /// Format of the output
    #[arg(short, long, value_name = "FORMAT", value_parser = ["toml", "json"], default_value = "toml")]
    output: String,
    #[command(flatten)]
    remote: Remote,
}

/// The file and how it is compared.
#[derive(Args, Debug)]
struct Wanted {
    /// TOML or JSON, as `bifrust get` prints it; - for stdin
    #[arg(short, long, value_name = "FILE")]
    file: PathBuf,
    /// Also remove what the file does not name, as far as a file can bring it back. A tenant is suspended instead. Bans,
    /// revocations, groups with messages and the sessions of removed users stay
    #[arg(long)]
    prune: bool,
    /// With --prune, delete these too, and tenants with all their data. Prints what goes, with counts
    #[arg(long, requires = "prune")]
    delete_data: bool,
}

#[derive(Args, Debug)]
pub(crate) struct Diff {
    #[command(flatten)]
    wanted: Wanted,
    /// Exit with 1 if there are differences
    #[arg(long)]
    exit_code: bool,
    #[command(flatten)]
    common: Common,
}

#[derive(Args, Debug)]
pub(crate) struct Apply {
    #[command(flatten)]
    wanted: Wanted,
    #[command(flatten)]
    confirm: Confirm,
    #[command(flatten)]
    common: Common,
}

/// A [`DifferenceList`] as it is printed, which takes a tenth of the memory.
#[derive(Deserialize)]
struct Shown {
    items: Vec<Lines>,
    #[serde(default)]
    kept: Vec<Difference>,
    effect: Option<RightsEffect>,
}

/// A line for an item, and below it a line for each field.
#[derive(Deserialize)]
#[serde(from = "Difference")]
struct Lines {
    text: Box<str>,
    /// The item, if it has warnings or deletes data.
    notable: Option<Box<Difference>>,
}

impl From<Difference> for Lines {
    fn from(item: Difference) -> Self {
        let sign = match &*item.action {
            "create" => '+',
            "delete" => '-',
            _ => '~',
        };
        let mut text = format!("{sign} {}\n", title(&item));
        for field in &item.fields {
            let [before, after] = [&field.before, &field.after].map(|value| match value {
                Value::Null => "(not set)".to_owned(),
                Value::String(text) => printable(text),
                value => printable(&value.to_string()),
            });
            let before = if sign == '+' {
                String::new()
            } else {
                before + " -> "
            };
            let _ = writeln!(text, "    {}: {before}{after}", printable(&field.name)); // a string takes everything
        }
        Self {
            text: text.as_str().into(),
            notable: (!item.warnings.is_empty() || deletes_data(&item)).then(|| Box::new(item)),
        }
    }
}

impl Shown {
    fn notable(&self) -> impl Iterator<Item = &Difference> {
        self.items.iter().filter_map(|it| it.notable.as_deref())
    }

    fn warn(&self) {
        for item in self.notable() {
            for warning in &item.warnings {
                eprintln!("warning: {}: {}", title(item), printable(warning));
            }
        }
    }
}

fn deletes_data(item: &Difference) -> bool {
    item.action == "delete" && DATA_KINDS.contains(&&*item.kind)
}

pub(crate) fn get(arguments: &Get) -> anyhow::Result<ExitCode> {
    let export: Export = arguments.remote.client()?.patient()?.get("state", &[])?;
    let mut out = io::BufWriter::new(io::stdout().lock());
    if arguments.output == "json" {
        export.write_json(&mut out)?;
    } else {
        export.write_toml(&mut out)?;
    }
    out.flush()?;
    Ok(ExitCode::SUCCESS)
}

pub(crate) fn diff(arguments: &Diff) -> anyhow::Result<ExitCode> {
    let (client, wanted) = (
        arguments.common.remote.client()?.patient()?,
        &arguments.wanted,
    );
    let answer = wanted.send(&client, "diff", &wanted.read()?)?;
    let differences = print(&client, &arguments.common.output, &answer, "no differences")?;
    differences.effect.iter().for_each(preview::show);
    let fails = arguments.exit_code && !differences.items.is_empty();
    Ok(ExitCode::from(u8::from(fails)))
}

pub(crate) fn apply(arguments: &Apply) -> anyhow::Result<ExitCode> {
    let (client, wanted) = (
        arguments.common.remote.client()?.patient()?,
        &arguments.wanted,
    );
    let text = wanted.read()?;
    if arguments.confirm.is_needed() {
        let all: Shown = client.json(&wanted.send(&client, "diff", &text)?)?;
        let deleted = Vec::from_iter(all.notable().filter(|it| deletes_data(it)).map(title));
        if wanted.delete_data && !deleted.is_empty() {
            all.warn();
            (arguments.confirm).ask(&format!("Delete for good: {}?", deleted.join(", ")))?;
        }
        if let Some(effect) = all.effect.as_ref().filter(|it| it.needs_confirmation) {
            all.warn();
            preview::ask(&arguments.confirm, "Apply the file?", effect)?;
        }
    }
    let answer = wanted.send(&client, "apply", &text)?;
    drop(text);
    let changes = print(
        &client,
        &arguments.common.output,
        &answer,
        "nothing to change",
    )?;
    if changes.items.is_empty() && !wanted.prune {
        eprintln!(
            "note: without --prune, the items, quotas and settings that the file does not name stay"
        );
    }
    if let Some(effect) = &changes.effect {
        for warning in &effect.warnings {
            eprintln!("warning: {}", printable(warning));
        }
        if effect.ended_sessions > 0 {
            eprintln!(
                "note: persistent sessions that end with removed users: {}; their queued messages: {}",
                effect.ended_sessions, effect.deleted_messages
            );
        }
    }
    Ok(ExitCode::SUCCESS)
}

impl Wanted {
    fn is_stdin(&self) -> bool {
        self.file == Path::new("-")
    }

    fn name(&self) -> &Path {
        if self.is_stdin() {
            Path::new("stdin")
        } else {
            &self.file
        }
    }

    fn read(&self) -> anyhow::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        let read = if self.is_stdin() {
            io::stdin().take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)
        } else {
            let file = std::fs::File::open(&self.file);
            file.and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes))
        };
        let (name, mib) = (self.name().display(), FILE_BYTES_MAX >> 20);
        let size = read.with_context(|| format!("cannot read {name}"))?;
        anyhow::ensure!(
            size as u64 <= FILE_BYTES_MAX,
            "{name} is larger than {mib} MiB; apply it in parts, without --prune"
        );
        Ok(bytes)
    }

    /// Sends the text to an operation, and returns the answer. The node parses the text.
    fn send(&self, client: &Client, operation: &str, text: &[u8]) -> anyhow::Result<Vec<u8>> {
        // Also if it is false: a node that does not know `delete_data` refuses it, instead of deleting tenants.
        let query = match self.prune {
            true => format!("?prune=true&delete_data={}", self.delete_data),
            false => String::new(),
        };
        let path = format!("state/{operation}{query}");
        let answer = client.bytes(Method::POST, &path, text);
        answer.map_err(|error| self.in_file(error))
    }

    /// Turns the node's `line 7: ...` into a mistake in the file.
    fn in_file(&self, error: anyhow::Error) -> anyhow::Error {
        let is_mistake = |refusal: &Refusal| refusal.status == StatusCode::BAD_REQUEST;
        if !error.downcast_ref().is_some_and(is_mistake) {
            return error;
        }
        let detail = error.to_string();
        let located = detail.strip_prefix("line ").and_then(|rest| {
            let (line, message) = rest.split_once(": ")?;
            Some((line.parse().ok()?, message))
        });
        let (line, message) = located.unwrap_or((0, &detail));
        anyhow::Error::new(Problems::one(Problem {
            place: Place::Line(self.name().to_owned(), line),
            key: String::new(),
            message: message.to_owned(),
        }))
    }
}

fn title(item: &Difference) -> String {
    let owner = item.tenant.as_ref().filter(|_| item.kind != "tenant");
    let owner = owner.map(|owner| format!("{owner}/")).unwrap_or_default();
    printable(&format!("{} {owner}{}", item.kind, item.name))
}

/// Prints the differences in the node's answer, and returns them.
fn print(client: &Client, output: &Output, answer: &[u8], none: &str) -> anyhow::Result<Shown> {
    let list: Shown = client.json(answer)?;
    list.warn();
    for item in list.kept.iter().take(KEPT_SHOWN_MAX) {
        eprintln!(
            "note: {}: {}",
            title(item),
            printable(&item.warnings.join("; "))
        );
    }
    if list.kept.len() > KEPT_SHOWN_MAX {
        eprintln!("note: {} more stay", list.kept.len() - KEPT_SHOWN_MAX);
    }
    if output.is_json() || list.items.is_empty() {
        let DifferenceList { items, .. } = client.json(answer)?;
        output.table::<Difference>(&items, &[], none)?;
        return Ok(list);
    }
    let mut out = io::BufWriter::new(io::stdout().lock());
    (list.items.iter()).try_for_each(|it| out.write_all(it.text.as_bytes()))?;
    out.flush()?;
    Ok(list)
}
