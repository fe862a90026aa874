//! `bifrust cluster split`: splits ranges ahead of a load.

use bifrust_api::types::SplitReport;
use bifrust_model::TenantName;
use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use hyper::Method;

use super::counted;
use crate::manage::Client;

#[derive(Args, Debug)]
pub(crate) struct SplitArguments {
    /// The service whose ranges are split
    #[arg(value_parser = ["sessions", "retained", "routes"])]
    service: String,
    /// The tenant whose data is split
    #[arg(long, value_name = "NAME", value_parser = TenantName::new)]
    tenant: TenantName,
    /// Where the new range begins: a client id or the beginning of one for sessions, a topic for retained, a topic
    /// filter for routes [default: before and behind all data of the tenant]
    #[arg(long, value_name = "KEY", value_parser = NonEmptyStringValueParser::new())]
    at: Option<String>,
}

/// Returns what to tell the operator.
pub(super) fn run(node: &Client, arguments: &SplitArguments) -> anyhow::Result<String> {
    let SplitArguments {
        service,
        tenant,
        at,
    } = arguments;
    let name = tenant.to_string();
    let query = [
        ("service", Some(&**service)),
        ("tenant", Some(&*name)),
        ("at", at.as_deref()),
    ];
    let SplitReport { new_ranges } = node.send(Method::POST, "cluster/split", &query, &())?;
    let state = match at {
        Some(at) => format!("a range of {service} begins at {at:?} in tenant {tenant}"),
        None => format!("tenant {tenant} has its own ranges of {service}"),
    };
    Ok(match new_ranges {
        0 => format!("nothing was changed: {state} already\n"),
        _ => format!("added {}: {state}\n", counted(new_ranges, "range")),
    })
}
