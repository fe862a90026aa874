//! `bifrust audit`.

use std::process::ExitCode;

use bifrust_api::types::{AuditRecord, CallerInfo, ClusterPage};
use bifrust_model::TenantName;
use clap::Args;

use super::{Answer, Common, columns, warn_of_missing};

#[derive(Args, Debug)]
pub(crate) struct Arguments {
    /// Show the log that this tenant can read [default: that of the API key; else the operator's log]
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
    );
    arguments
        .common
        .output
        .table(&page.items, columns, "there are no records")?;
    warn_of_missing(&client, &page.missing_nodes);
    Ok(ExitCode::SUCCESS)
}
