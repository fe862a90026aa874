//! `bifrust host`, `ca`, `role`, `authenticator`, `sink` and `ban`. They differ only in their flags and columns.

mod flags;

use std::process::ExitCode;

use bifrust_api::types::{Reencrypted, TenantObject};
use bifrust_providers::ALL_TOPICS;
use clap::{Args, Subcommand};
use serde::Serialize;
use serde_json::{Map, Value, json};

use self::flags::Ban;
pub(crate) use self::flags::{Authority, Host, Method, Sink, TopicRole};
use super::output::{Column, aligned, cell};
use super::preview::Preview;
use super::{Answer, Client, Common, InTenant, Output, Unread, segment};
use crate::escape::printable;

/// The flags of one kind of object. They serialise to its fields, with null for a flag that is not given.
pub(crate) trait Flags: Args + Serialize {
    /// The word for one object, and for all of them.
    const WORDS: (&str, &str);
    /// The name of their list in the paths of the API.
    const PATH: &str = Self::WORDS.1;
    /// Whether `set` says that it has created the object, and which entries of its lists it has replaced.
    const REPORTS_CHANGES: bool = false;
    /// What a list shows.
    const COLUMNS: &[Column<TenantObject>];
    /// The end of the help of `set`.
    const EXAMPLES: &str;

    /// Whether `set` also ends the sessions of the clients that the object refuses.
    fn ends_sessions(&self) -> bool {
        false
    }

    /// Whether `set` gives the object the rules for all topics.
    fn allows_all_topics(&self) -> bool {
        false
    }

    /// The flags for a preview, if `set` has one.
    fn preview(&self) -> Option<&Preview> {
        None
    }

    /// Adds those of the stored entries to the given lists that should stay.
    fn keep_entries(&self, _given: &mut Map<String, Value>, _stored: &TenantObject) {}
}

#[derive(Args, Debug)]
pub(crate) struct Arguments<F: Flags> {
    #[command(subcommand)]
    command: Command<F>,
    #[command(flatten)]
    tenant: InTenant,
    #[command(flatten)]
    common: Common,
}

#[derive(Args, Debug)]
pub(crate) struct BanArguments {
    /// The operator's bans, which apply to all tenants
    #[arg(long, global = true, conflicts_with = "tenant")]
    all_tenants: bool,
    #[command(flatten)]
    arguments: Arguments<Ban>,
}

#[derive(Subcommand, Debug)]
enum Command<F: Flags> {
    /// List all of a tenant
    List,
    /// Show one, with its last error
    Show {
        /// Its name
        name: String,
    },
    /// Create or change one
    #[command(after_help = F::EXAMPLES)]
    Set {
        /// Its name
        name: String,
        #[command(flatten)]
        flags: Box<F>,
        /// Remove a field, by the name that `show` prints; may be given more than once
        #[arg(long, value_name = "FIELD")]
        unset: Vec<String>,
    },
    /// Delete one
    Delete {
        /// Its name
        name: String,
    },
}

impl BanArguments {
    pub(crate) fn run(&self) -> anyhow::Result<ExitCode> {
        if let Command::Set { flags, .. } = &self.arguments.command {
            self.arguments.tenant.check_user(flags.user.as_deref())?;
        }
        if self.all_tenants {
            // clap misses the conflict if the verb stands between the flags.
            anyhow::ensure!(
                self.arguments.tenant.tenant.is_none(),
                "give --all-tenants or --tenant, not both"
            );
            return self.arguments.run_at(
                &self.arguments.common.remote.client()?,
                "bans",
                "for all tenants",
            );
        }
        self.arguments.run()
    }
}

impl<F: Flags> Arguments<F> {
    pub(crate) fn run(&self) -> anyhow::Result<ExitCode> {
        let client = self.common.remote.client()?;
        let tenant = self.tenant.name(&client)?;
        self.run_at(
            &client,
            &format!("tenants/{tenant}/{}", F::PATH),
            &format!("of the tenant {tenant}"),
        )
    }

    fn run_at(&self, client: &Client, list: &str, owner: &str) -> anyhow::Result<ExitCode> {
        let (output, (one, all)) = (&self.common.output, F::WORDS);
        let path = |name| format!("{list}/{}", segment(name));
        match &self.command {
            Command::List => {
                let objects: Vec<Answer<TenantObject>> = client.list(list, &[], None)?;
                objects.iter().for_each(|it| warn(it));
                output.table(&objects, F::COLUMNS, &format!("there are no {all} {owner}"))
            }
            Command::Show { name } => match client.get::<Answer<TenantObject>>(&path(name), &[])? {
                object if output.is_json() => output.done(&object, ""),
                object => show(&object),
            },
            Command::Set { name, flags, unset } => {
                let mut fields: Map<_, _> = serde_json::from_value(serde_json::to_value(flags)?)?;
                fields.retain(|_, value| !value.is_null());
                if flags.allows_all_topics() {
                    fields.extend(
                        ["publish", "subscribe"].map(|it| (it.to_owned(), json!(ALL_TOPICS))),
                    );
                }
                for field in unset.iter().map(|it| it.replace('-', "_")) {
                    let given = fields.insert(field.clone(), Value::Null);
                    anyhow::ensure!(
                        given.is_none_or(|it| it.is_null()),
                        "the field {field} is both given and removed with --unset; leave out one of the two"
                    );
                }
                let query = [("end_sessions", flags.ends_sessions().then_some("true"))];
                let before = (F::REPORTS_CHANGES.then(|| client.find::<TenantObject>(&path(name))))
                    .transpose()?;
                if let Some(Some(stored)) = &before {
                    flags.keep_entries(&mut fields, stored);
                }
                let effect = || client.post(&format!("{}/preview", path(name)), &fields);
                if let Some(preview) = flags.preview()
                    && !preview.permits(output, &format!("Store the {one}?"), effect)?
                {
                    return Ok(ExitCode::SUCCESS);
                }
                let object: Answer<TenantObject> =
                    client.send(hyper::Method::PUT, &path(name), &query, &fields)?;
                warn(&object);
                if fields.get("roles").is_some_and(|it| it[0].is_string()) {
                    let lists = ["publish", "subscribe"].into_iter();
                    let own = lists
                        .filter_map(|it| object.fields.get(it)?.as_array())
                        .flatten();
                    super::note_role_beside_all_topics(&object.name, own.filter_map(Value::as_str));
                }
                if let Some(before) = before {
                    report_changes(one, before.as_ref(), &object);
                }
                let stored = format!("stored the {one} {} {owner}", object.name);
                match object.ended_sessions {
                    Some(count) => {
                        output.done(&object, &format!("{stored}; sessions ended: {count}"))
                    }
                    None => output.done(&object, &stored),
                }
            }
            Command::Delete { name } => {
                let answer = client.delete::<Unread>(&path(name), &[])?;
                output.done(&answer, &format!("deleted the {one} {name} {owner}"))
            }
        }?;
        Ok(ExitCode::SUCCESS)
    }
}

/// `bifrust tenant reencrypt`. It fails if an object stays unusable, so that no script goes on to remove a key.
pub(super) fn reencrypt(client: &Client, output: &Output) -> anyhow::Result<()> {
    let mut all = Reencrypted::default();
    loop {
        let some: Reencrypted = client.send(
            hyper::Method::POST,
            "secrets/reencrypt",
            &[("after", all.next.as_deref())],
            &(),
        )?;
        some.warnings
            .iter()
            .for_each(|it| eprintln!("warning: {}", printable(it)));
        (all.changed, all.next) = (all.changed + some.changed, some.next);
        all.warnings.extend(some.warnings);
        if all.next.is_none() {
            break;
        }
    }
    output.done(
        &all,
        &format!("encrypted the secrets of {} objects again", all.changed),
    )?;
    anyhow::ensure!(
        all.warnings.is_empty(),
        "{} objects cannot be used",
        all.warnings.len()
    );
    Ok(())
}

/// A flag replaces a whole list, and a mistyped name creates an object. Both are easy to overlook.
fn report_changes(kind: &str, before: Option<&TenantObject>, after: &TenantObject) {
    let name = printable(&after.name);
    let Some(before) = before else {
        return eprintln!("note: {name}: this {kind} is new");
    };
    for (field, old) in &before.fields {
        let kept = after.fields.get(field).and_then(Value::as_array);
        let is_gone = |entry: &&Value| kept.is_none_or(|kept| !kept.contains(entry));
        for entry in old.as_array().into_iter().flatten().filter(is_gone) {
            eprintln!(
                "note: {name}: removed from {field}: {}",
                printable(&entry.to_string())
            );
        }
    }
}

fn warn(object: &TenantObject) {
    let name = printable(&object.name);
    for text in object.problem.iter().chain(&object.warning) {
        eprintln!("warning: {name}: {}", printable(text));
    }
    if let Some(count @ 1..) = object.facts["kept"].as_u64() {
        eprintln!(
            "note: {name}: certificates that stay revoked although its present lists do not name them: {count}; this \
             is normal after a delta list or a partial list, and needs no action"
        );
    }
    if object
        .fields
        .get("user")
        .and_then(Value::as_str)
        .is_some_and(|it| it.contains('/'))
    {
        eprintln!(
            "note: {name}: the slash counts as part of the user; for a client that logs in as acme/bob, give \
             --tenant acme --user bob"
        );
    }
    if matches!(
        object.facts["confirmation"].as_str(),
        Some("pending" | "refused")
    ) {
        let why = printable(object.last_error.as_deref().unwrap_or("no answer yet"));
        eprintln!("note: {name}: no events are sent until the URL is confirmed: {why}");
    }
    let issuers = object.facts["revoked_by"].as_array().into_iter().flatten();
    for issuer in issuers.filter(|it| **it != object.facts["subject"]) {
        eprintln!(
            "note: {name}: a revocation list is from {}, and revokes only what that CA has issued",
            cell(issuer)
        );
    }
}

fn show(object: &TenantObject) -> anyhow::Result<()> {
    let rest = json!(object);
    let own = object
        .fields
        .iter()
        .chain(object.facts.as_object().into_iter().flatten());
    let rest = [
        "problem",
        "warning",
        "succeeded",
        "failed",
        "last_error",
        "last_error_at",
    ]
    .map(|name| (name, &rest[name]));
    let all = own
        .map(|(name, value)| (name.as_str(), value))
        .chain(rest.into_iter().filter(|it| !it.1.is_null() && *it.1 != 0));
    // The order of a role's rules matters, so each gets a line.
    let all = all.flat_map(|(name, value)| match value {
        Value::Array(rules) if name == "rules" => rules.iter().map(|it| ("rule", it)).collect(),
        value => vec![(name, value)],
    });
    let lines = all.map(|(name, value)| {
        let text = match value {
            Value::String(text) if text.contains("-----BEGIN") => {
                format!("({} bytes of PEM; -o json shows them)", text.len())
            }
            Value::String(text) if name == "kept_revocations" => {
                format!("({} bytes; -o json shows them)", text.len())
            }
            value => cell(value),
        };
        vec![format!("{}:", printable(name)), text]
    });
    aligned(
        [vec!["name:".to_owned(), printable(&object.name)]]
            .into_iter()
            .chain(lines),
    )
}
