//! `bifrust user export`. The node writes the file; this command only carries it.

use std::fs::File;
use std::io::{IsTerminal as _, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use bifrust_api::types::TenantObject;
use clap::Args;

use super::{Client, InTenant, Output};
use crate::escape::printable;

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

    let roles = format!("{}/roles", arguments.tenant.path(client)?);
    let roles: Vec<TenantObject> = client.list(&roles, &[], None)?;
    for role in roles
        .iter()
        .filter(|it| it.fields.get("default") == Some(&true.into()))
    {
        eprintln!(
            "warning: the file does not contain the default role {}; in a tenant without that role, the users lack its \
             permissions and its denials",
            printable(&role.name)
        );
    }
    let mut count = Count::new(is_json);
    let Some(file) = arguments.file.as_ref().filter(|it| *it != Path::new("-")) else {
        let mut stdout = std::io::stdout().lock();
        client.download(&path, |bytes| {
            count.add(bytes);
            // Names of users can contain what a terminal would take for commands.
            if stdout.is_terminal() {
                let text = String::from_utf8_lossy(bytes);
                let mut lines = text.trim_start_matches('\u{feff}').lines();
                return Ok(lines.try_for_each(|line| writeln!(stdout, "{}", printable(line)))?);
            }
            Ok(stdout.write_all(bytes)?)
        })?;
        eprintln!("{}", count.in_words());
        return Ok(());
    };
    let mut created = create_private(file)?;
    let written = client.download(&path, |bytes| {
        count.add(bytes);
        created
            .write_all(bytes)
            .with_context(|| format!("cannot write {}", file.display()))
    });
    // A part of the file must not be taken for the whole.
    written.inspect_err(|_| drop(std::fs::remove_file(file)))?;
    eprintln!("{}", count.in_words());
    Ok(())
}

/// Counts the users of an export, which has one line for each.
struct Count {
    is_json: bool,
    /// A name in CSV can have line breaks between its quotes.
    is_in_quotes: bool,
    lines: u64,
}

impl Count {
    fn new(is_json: bool) -> Self {
        Self {
            is_json,
            is_in_quotes: false,
            lines: 0,
        }
    }

    fn add(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.is_in_quotes ^= *byte == b'"' && !self.is_json;
            self.lines += u64::from(*byte == b'\n' && !self.is_in_quotes);
        }
    }

    fn in_words(&self) -> String {
        // The lines of the two brackets, or the header.
        match self.lines.saturating_sub(if self.is_json { 2 } else { 1 }) {
            0 => "exported 0 users; an export has the users of the registry, but not those of the users file".to_owned(),
            1 => "exported 1 user".to_owned(),
            users => format!("exported {users} users"),
        }
    }
}

/// Creates a file that only its owner can read. An existing file may be readable by others, or be the only copy of other
/// secrets, so it is refused.
pub(super) fn create_private(file: &Path) -> anyhow::Result<File> {
    let created = File::options()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(file);
    created.with_context(|| format!("cannot create {}", file.display()))
}

#[cfg(test)]
mod tests {
    use bifrust_formats::user_table::{Format, Writer};

    use super::*;

    #[test]
    fn the_count_is_right_in_both_formats_and_no_user_gets_a_hint() {
        for format in [Format::Csv, Format::Json] {
            let told = |names: &[&str]| {
                let mut writer = Writer::new(format, true);
                let mut count = Count::new(format == Format::Json);
                count.add(writer.head().as_bytes());
                for name in names {
                    count.add(writer.user(name, &Default::default()).as_bytes());
                }
                count.add(writer.end().as_bytes());
                count.in_words()
            };
            assert_eq!(told(&["a\"\nb", "c"]), "exported 2 users");
            assert!(told(&[]).ends_with("not those of the users file"));
        }
    }
}
