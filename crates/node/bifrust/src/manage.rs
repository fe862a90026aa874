//! Commands for a running node and its cluster. They use the management API and nothing else.
//!
//! ```text
//! Remote (flags, environment, context) -> Client -> Unix socket, TCP or TLS -> node
//!                                            '-> Output: a table, or JSON
//! ```

mod answer;
pub(crate) mod audit;
pub(crate) mod auth;
pub(crate) mod chain;
mod client;
pub(crate) mod clients;
mod confirm;
pub(crate) mod console;
pub(crate) mod context;
mod credential;
pub(crate) mod dashboard;
pub(crate) mod explain;
pub(crate) mod group;
pub(crate) mod health;
pub(crate) mod key;
pub(crate) mod login;
pub(crate) mod object;
mod output;
pub(crate) mod plan;
pub(crate) mod preview;
mod remote;
pub(crate) mod retained;
pub(crate) mod state;
pub(crate) mod status;
pub(crate) mod subscription;
pub(crate) mod tenant;
mod token;
pub(crate) mod trace;
pub(crate) mod usage;
pub(crate) mod user;
pub(crate) mod user_export;
pub(crate) mod user_import;
mod wire;

use std::time::Duration;

use bifrust_api::types::{CallerInfo, MissingNode};
use bifrust_text::time::parse_duration;
use bifrust_text::units::Unit;
use clap::Args;

pub(crate) use self::answer::{Answer, Unread};
pub(crate) use self::client::{Client, Refusal, segment};
pub(crate) use self::output::{Column, Output, columns};
pub(crate) use self::remote::Remote;
use crate::escape::printable;
use crate::node_names::with_names;

/// The flags that all management commands have. They may stand before or after the verb.
#[derive(Args, Debug)]
pub(crate) struct Common {
    #[command(flatten)]
    pub(crate) remote: Remote,
    #[command(flatten)]
    pub(crate) output: Output,
}

/// The flag `--tenant` of commands that concern one tenant.
#[derive(Args, Debug)]
pub(crate) struct InTenant {
    /// The tenant [default: the API key's tenant; else `dev` on a node with --dev; else `default`]
    #[arg(long, value_name = "NAME", global = true, value_parser = bifrust_model::TenantName::new)]
    tenant: Option<bifrust_model::TenantName>,
}

impl InTenant {
    /// The name of the tenant. Without the flag, this asks the node.
    pub(crate) fn name(&self, client: &Client) -> anyhow::Result<String> {
        if let Some(tenant) = &self.tenant {
            return Ok(tenant.to_string());
        }
        Ok(client.get::<CallerInfo>("caller", &[])?.default_tenant)
    }

    /// Refuses TENANT/USER without `--tenant`. It would name a user of the default tenant, and cannot be split either,
    /// because the name of a device may have a slash.
    fn check_user(&self, user: Option<&str>) -> anyhow::Result<()> {
        if self.tenant.is_none()
            && let Some((tenant, name)) = user.and_then(|it| it.split_once('/'))
            && bifrust_model::TenantName::new(tenant).is_ok()
        {
            anyhow::bail!(
                "--user takes a name without its tenant; give --tenant {tenant} --user {name}. If the slash is part of \
                 the name, add --tenant with the user's tenant"
            );
        }
        Ok(())
    }

    /// `tenants/NAME`: the beginning of the paths of the tenant's operations.
    pub(crate) fn path(&self, client: &Client) -> anyhow::Result<String> {
        Ok(format!("tenants/{}", self.name(client)?))
    }
}

/// A role adds to the lists of a user or a CA, so it seems to limit one that has all topics, and does not.
fn note_role_beside_all_topics<'a>(name: &str, mut own_rules: impl Iterator<Item = &'a str>) {
    if own_rules.any(|it| it == "#") {
        eprintln!(
            "note: {}: its own lists still allow all topics that no role denies; to leave only its roles, add \
             --publish-nothing --subscribe-nothing for a user, or --unset publish --unset subscribe for a CA",
            printable(name)
        );
    }
}

/// Checks a name or a rule as the API does.
fn checked<T: TryFrom<String, Error = String>>(text: &str) -> anyhow::Result<T> {
    T::try_from(text.to_owned()).map_err(anyhow::Error::msg)
}

/// Parses a time such as `30s` or `7d`. The API takes whole seconds, and rounding could turn an age into "all".
fn whole_seconds(text: &str) -> Result<Duration, String> {
    let time = parse_duration(text).map_err(|error| error.to_string())?;
    if time.subsec_nanos() == 0 && u32::try_from(time.as_secs()).is_ok() {
        Ok(time)
    } else {
        Err("expected whole seconds and less than 136 years, such as 30s, 10m or 7d".to_owned())
    }
}

/// Parses a number of bytes, or a size such as `4MB`.
fn bytes(text: &str) -> Result<u64, String> {
    Unit::Bytes.parse_argument(text)
}

/// Parses a number of seconds, or a duration such as `30d`.
pub(crate) fn seconds<T: TryFrom<u64>>(text: &str) -> Result<T, String> {
    Unit::Seconds.parse_argument(text)
}

/// Prints a warning for each of an answer's `missing_nodes`. Returns whether there are any.
fn warn_of_missing(client: &Client, nodes: &[MissingNode]) -> bool {
    if !nodes.is_empty() {
        client.learn_node_names();
    }
    for missing in nodes {
        let (node, reason) = (
            with_names(&printable(&missing.node)),
            printable(&missing.reason),
        );
        eprintln!("warning: the output is incomplete: node {node} {reason}");
    }
    !nodes.is_empty()
}

/// The entries of `first`, and then those that only `second` has.
fn united<T: Clone + PartialEq>(first: &[T], second: &[T]) -> Vec<T> {
    let further = second.iter().filter(|it| !first.contains(it));
    first.iter().chain(further).cloned().collect()
}
