//! `bifrust usage`: what tenants use, and their metering records.

use std::io::{self, Write as _};

use clap::{Args, Subcommand};
use serde_json::{Value, json};

use super::{Column, Common, InTenant};
use crate::escape;

const CURRENT: &[Column] = &[
    ("Tenant", "tenant"),
    ("Connections", "current/connections"),
    ("Session memory bytes", "current/session_memory_bytes"),
    ("Transient subscriptions", "current/transient_subscriptions"),
    (
        "Persistent subscriptions",
        "current/persistent_subscriptions",
    ),
    ("Shared subscriptions", "current/shared_subscriptions"),
    ("Persistent sessions", "current/persistent_sessions"),
    ("Queued messages", "current/queued_messages"),
    ("Queued bytes", "current/queued_bytes"),
    ("Retained topics", "current/retained_topics"),
    ("Retained bytes", "current/retained_bytes"),
];

const METERED: &[Column] = &[
    ("Metered from", "from"),
    ("Metered to", "to"),
    ("Connects", "connects"),
    ("Connection minutes", "connection_minutes"),
    ("Messages in", "messages_in"),
    ("Bytes in", "bytes_in"),
    ("Messages out", "messages_out"),
    ("Bytes out", "bytes_out"),
    ("Stored byte-hours", "stored_byte_hours"),
];

const QUOTAS: &[Column] = &[
    ("QUOTA", "name"),
    ("USED", "used"),
    ("LIMIT", "limit"),
    ("UNIT", "unit"),
];

/// The arguments of `bifrust usage`.
#[derive(Args, Debug)]
pub(crate) struct Arguments {
    #[command(subcommand)]
    verb: Option<Verb>,
    /// Start of the period in UTC, such as 2030-01-01 or 2030-01-01T12:00:00Z [default: the oldest record]
    #[arg(long, value_name = "TIME", global = true)]
    from: Option<String>,
    /// End of the period, not included [default: the end of this hour]
    #[arg(long, value_name = "TIME", global = true)]
    to: Option<String>,
    #[command(flatten)]
    tenant: InTenant,
    #[command(flatten)]
    common: Common,
}

#[derive(Subcommand, Debug)]
enum Verb {
    /// Show what a tenant uses now, its quotas, and its totals of the period (the default)
    Show,
    /// Print a JSON line for each tenant and hour; without --tenant, for all tenants
    Export,
}

pub(crate) fn run(args: &Arguments) -> anyhow::Result<()> {
    match args.verb {
        None | Some(Verb::Show) => show(args),
        Some(Verb::Export) => export(args),
    }
}

fn show(args: &Arguments) -> anyhow::Result<()> {
    let (client, output) = (args.common.remote.client()?, &args.common.output);
    let period = [("from", args.from.as_deref()), ("to", args.to.as_deref())];
    let mut usage = client.get(&format!("{}/usage", args.tenant.path(&client)?), &period)?;
    output.object(&usage, CURRENT)?;
    if output.is_json() {
        return Ok(());
    }
    for name in ["connection_minutes", "stored_byte_hours"] {
        if let Some(value) = usage["metered"].get_mut(name) {
            *value = json!(format!("{:.2}", value.as_f64().unwrap_or_default()));
        }
    }
    writeln!(io::stdout())?;
    output.object(&usage["metered"], METERED)?;
    if let Some(quotas) = usage["quotas"].as_array().filter(|it| !it.is_empty()) {
        writeln!(io::stdout())?;
        output.table(quotas, QUOTAS, "")?;
    }
    Ok(())
}

fn export(args: &Arguments) -> anyhow::Result<()> {
    let client = args.common.remote.client()?;
    let query = [
        ("from", args.from.as_deref()),
        ("to", args.to.as_deref()),
        ("tenant", args.tenant.tenant.as_ref().map(|it| it.as_str())),
    ];
    let mut written = Ok(());
    client.pages("usage/records", &query, None, |page: &Value| {
        let records = page["items"].as_array().into_iter().flatten();
        let lines: String = records.map(|record| format!("{record}\n")).collect();
        if written.is_ok() {
            written = io::stdout().write_all(escape::json(&lines).as_bytes());
        }
    })?;
    Ok(written?)
}
