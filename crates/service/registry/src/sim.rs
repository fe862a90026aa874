//! The registry for simulated clients: a number for each tenant.

use std::sync::Arc;

use bifrust_kv::testing::Simulated;
use bifrust_kv::{Node, Wire as _};
use bifrust_model::{Tenant, TenantName};
use bifrust_plugin_api::DefaultSettings;
use bifrust_storage::{Read, StorageError};
use bytes::Bytes;

use crate::schema::command::Command;
use crate::schema::tenant;
use crate::store::{Known, Names, REGISTRY, Reply, damaged};
use crate::{Config, OpenError, Registry, TenantState};

impl Simulated for Names {
    fn begin() -> Self {
        Self
    }

    fn reply_numbers(reply: Reply) -> Option<[u64; 2]> {
        match reply {
            Reply::Number(number) => Some([number.0, 0]),
            _ => None,
        }
    }
}

/// Opens the service on a simulated node. It has no thread, so it knows only the tenants that it was asked for, or
/// that were added while it led their range.
pub fn open(node: &Node) -> Result<Registry, OpenError> {
    let settings = Arc::new(DefaultSettings::default());
    Registry::host(node, settings, &Config::default())
}

/// Gives a tenant this state in the node's copy, which no thread updates here.
pub fn set_state(registry: &Registry, tenant: &Tenant, state: TenantState) {
    let (name, number) = (tenant.name.clone(), tenant.number);
    registry.tenants.set(Known { name, number }, state);
}

/// The coprocessor.
pub fn coprocessor() -> impl Simulated {
    Names::begin()
}

/// The key of a tenant's row.
pub fn key(tenant: u8) -> Bytes {
    tenant::key(&name(tenant))
}

/// The command that gives a tenant its number.
pub fn number(tenant: u8) -> Bytes {
    let command = Command::NumberTenant {
        name: name(tenant),
        tenants_max: u64::MAX,
    };
    command.encode()
}

/// The tenant's number, if it has one.
pub fn find(read: &dyn Read, tenant: u8) -> Result<Option<u64>, StorageError> {
    let key = key(tenant);
    let row = read.get(REGISTRY, &key)?.map(tenant::decode);
    let number = row.transpose().map_err(|error| damaged(&key, &error))?;
    Ok(number.map(|number| number.0))
}

fn name(tenant: u8) -> TenantName {
    TenantName::new(&format!("tenant-{tenant}")).expect("a tenant's name")
}
