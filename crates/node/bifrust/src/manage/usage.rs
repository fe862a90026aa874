//! `bifrust usage`: what tenants use, and their metering records.

use std::io::{self, Write as _};

use bifrust_api::types::{MeteredUse, QuotaUse, Usage, UsageRecord};
use clap::{Args, Subcommand};

use super::output::Column;
use super::{Answer, Common, InTenant, columns};
use crate::escape;

const CURRENT: &[Column<Usage>] = columns!(|it: Usage|
    "Tenant" => it.tenant,
    "Connections" => it.current.connections,
    "Session memory bytes" => it.current.session_memory_bytes,
    "Transient subscriptions" => it.current.transient_subscriptions,
    "Persistent subscriptions" => it.current.persistent_subscriptions,
    "Shared subscriptions" => it.current.shared_subscriptions,
    "Persistent sessions" => it.current.persistent_sessions,
    "Queued messages" => it.current.queued_messages,
    "Queued bytes" => it.current.queued_bytes,
    "Retained topics" => it.current.retained_topics,
    "Retained bytes" => it.current.retained_bytes,
);

const METERED: &[Column<MeteredUse>] = columns!(|it: MeteredUse|
    "Metered from" => it.from,
    "Metered to" => it.to,
    "Connects" => it.connects,
    "Connection minutes" => format!("{:.2}", it.connection_minutes),
    "Messages in" => it.messages_in,
    "Bytes in" => it.bytes_in,
    "Messages out" => it.messages_out,
    "Bytes out" => it.bytes_out,
    "Stored byte-hours" => format!("{:.2}", it.stored_byte_hours),
    "API bytes out" => it.api_bytes_out,
    "Webhook bytes out" => it.webhook_bytes_out,
    "Auth bytes out" => it.auth_bytes_out,
);

const QUOTAS: &[Column<QuotaUse>] = columns!(|it: QuotaUse|
    "QUOTA" => it.name,
    "USED" => it.used,
    "LIMIT" => it.limit,
    "UNIT" => it.unit,
);

/// The arguments of `bifrust usage`.
#[derive(Args, Debug)]
pub(crate) struct Arguments {
    #[command(subcommand)]
    verb: Option<Verb>,
    /// Start of the period: a date in UTC such as 2030-01-01, or a time such as 2030-01-01T13:00:00+01:00 [default: the oldest record]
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
    /// Print a JSON line for each tenant and hour; --tenant has no default here, so without it all tenants are printed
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
    let path = format!("{}/usage", args.tenant.path(&client)?);
    let usage: Answer<Usage> = client.get(&path, &period)?;
    if output.is_json() {
        return output.done(&usage, "");
    }
    output.lines(&*usage, CURRENT)?;
    writeln!(io::stdout())?;
    output.lines(&usage.metered, METERED)?;
    if !usage.quotas.is_empty() {
        writeln!(io::stdout())?;
        output.table(&usage.quotas, QUOTAS, "")?;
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
    client.pages::<Answer<UsageRecord>>("usage/records", &query, None, |page| {
        let line = |record| serde_json::to_string(record).unwrap_or_default() + "\n";
        let lines: String = page.items.iter().map(line).collect();
        if written.is_ok() {
            written = io::stdout().write_all(escape::json(&lines).as_bytes());
        }
    })?;
    Ok(written?)
}
