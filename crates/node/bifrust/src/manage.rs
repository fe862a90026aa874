//! Commands for a running node and its cluster. They use the management API and nothing else.
//!
//! ```text
//! Remote (flags, environment, context) -> Client -> Unix socket, TCP or TLS -> node
//!                                            '-> Output: a table, or JSON
//! ```

mod client;
pub(crate) mod clients;
pub(crate) mod context;
mod output;
mod remote;
pub(crate) mod status;
pub(crate) mod subscription;
mod wire;

use clap::Args;

pub(crate) use self::client::{Client, Refusal, segment};
pub(crate) use self::output::{Column, Output, cell, printable};
pub(crate) use self::remote::Remote;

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
    /// The tenant [default: that of the API key; else `dev` on a node with --dev; else `default`]
    #[arg(long, value_name = "NAME", global = true, value_parser = bifrust_model::TenantName::new)]
    tenant: Option<bifrust_model::TenantName>,
}

impl InTenant {
    /// The name of the tenant. Without the flag, this asks the node.
    pub(crate) fn name(&self, client: &Client) -> anyhow::Result<String> {
        if let Some(tenant) = &self.tenant {
            return Ok(tenant.to_string());
        }
        let caller = client.get("caller", &[])?;
        let name = caller["default_tenant"].as_str();
        Ok(name.unwrap_or(bifrust_model::DEFAULT_TENANT).to_owned())
    }

    /// `tenants/NAME`: the beginning of the paths of the tenant's operations.
    pub(crate) fn path(&self, client: &Client) -> anyhow::Result<String> {
        Ok(format!("tenants/{}", self.name(client)?))
    }
}
