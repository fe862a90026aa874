//! `bifrust audit`.

use std::process::ExitCode;

use bifrust_api::types::{AuditRecord, CallerInfo, ClusterPage, Difference};
use bifrust_model::TenantName;
use clap::Args;
use serde_json::Value;

use super::{Answer, Common, columns, warn_of_missing};

/// Maximum number of changes in a line of the table. `-o json` has all of them.
const CHANGES_SHOWN: usize = 3;

#[derive(Args, Debug)]
pub(crate) struct Arguments {
    /// Show the log that this tenant can read [default: the API key's tenant; else the operator's log]
    #[arg(long, value_name = "NAME", value_parser = TenantName::new)]
    tenant: Option<TenantName>,
    /// Maximum number of records
    #[arg(long, value_name = "NUMBER", default_value = "100")]
    limit: u16,
    #[command(flatten)]
    common: Common,
}

pub(crate) fn run(arguments: &Arguments) -> anyhow::Result<ExitCode> {
    let client = arguments.common.remote.client()?;
    let tenant = match &arguments.tenant {
        Some(tenant) => Some(tenant.to_string()),
        None => client.get::<CallerInfo>("caller", &[])?.tenant,
    };
    let path = tenant.map_or_else(
        || "audit".to_owned(),
        |tenant| format!("tenants/{tenant}/audit"),
    );
    let page: ClusterPage<Answer<AuditRecord>> =
        client.get(&path, &[("limit", Some(&arguments.limit.to_string()))])?;
    let columns = columns!(|it: AuditRecord|
        "TIME" => it.time, "CALLER" => it.caller, "FROM" => it.from,
        "STATUS" => it.status, "METHOD" => it.method, "PATH" => it.path,
        "SUBJECT" => it.what.subject, "DETAILS" => details(it),
    );
    let none = if page.missing_nodes.is_empty() {
        "there are no records"
    } else {
        "no records could be read"
    };
    arguments.common.output.table(&page.items, columns, none)?;
    warn_of_missing(&client, &page.missing_nodes);
    Ok(ExitCode::SUCCESS)
}

/// Why a request was denied, and its changes or else its fields.
fn details(record: &AuditRecord) -> Option<String> {
    let what = &record.what;
    let fields = what.fields.iter();
    let fields = fields.map(|(name, value)| format!("{name}={}", text(value)));
    let fields = fields.collect::<Vec<_>>().join(", ");
    let shown = what.changes.iter().take(CHANGES_SHOWN).map(change);
    let more = what.changes.len().saturating_sub(CHANGES_SHOWN) as u64
        + what.more_changes.values().sum::<u64>();
    let more = (more > 0).then(|| format!("and {more} more"));
    let details = shown.chain(more).collect::<Vec<_>>().join("; ") + &fields;
    let details = Some(details).filter(|details| !details.is_empty());
    (record.error.clone().into_iter().chain(details)).reduce(|why, what| format!("{why}; {what}"))
}

fn change(change: &Difference) -> String {
    let Difference {
        action, kind, name, ..
    } = change;
    let item = match change.tenant.as_ref().filter(|_| kind != "tenant") {
        Some(tenant) => format!("{action} {kind} {tenant}/{name}"),
        None => format!("{action} {kind} {name}"),
    };
    let fields = change.fields.iter().map(|field| match &field.before {
        Value::Null => format!("{}={}", field.name, text(&field.after)),
        before => format!("{}={} -> {}", field.name, text(before), text(&field.after)),
    });
    match fields.collect::<Vec<_>>().join(", ") {
        fields if fields.is_empty() => item,
        fields => format!("{item}: {fields}"),
    }
}

fn text(value: &Value) -> String {
    match value {
        Value::Null => "(not set)".to_owned(),
        Value::String(text) => text.clone(),
        value => value.to_string(),
    }
}
