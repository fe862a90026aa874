//! The bodies of requests and responses of `/v1`, for the handlers and for the command line.
//!
//! Their comments are the descriptions in the OpenAPI document. The command line also asks nodes of the previous release,
//! so a new field of a response needs a default until the next release.

#![expect(
    missing_docs,
    reason = "where a name says all, a comment would only lengthen the OpenAPI document"
)]

mod access;
mod audit;
mod auth_test;
mod clients;
mod cluster;
mod console;
mod dashboard;
mod diagnosis;
mod groups;
mod health;
mod messages;
mod objects;
mod pages;
mod plans;
mod rebalance;
mod repairs;
mod rights;
mod rules;
mod tenants;
mod user_imports;

pub use self::access::*;
pub use self::audit::*;
pub use self::auth_test::*;
pub use self::clients::*;
pub use self::cluster::*;
pub use self::console::*;
pub use self::dashboard::*;
pub use self::diagnosis::*;
pub use self::groups::*;
pub use self::health::*;
pub use self::messages::*;
pub use self::objects::*;
pub use self::pages::*;
pub use self::plans::*;
pub use self::rebalance::*;
pub use self::repairs::*;
pub use self::rights::*;
pub use self::rules::*;
pub use self::tenants::*;
pub use self::user_imports::*;
pub use crate::fields::{
    KeyName, LabelName, NodeName, PlanName, QuotaName, Rule, SettingName, Table,
    Tenant as CheckedTenant, Weight,
};

/// A successful response has this header if the request names a tenant that does not exist. Its value is that name.
pub const UNKNOWN_TENANT_HEADER: &str = "x-bifrust-unknown-tenant";

/// A successful response has this header if the request has created its tenant as a side effect. Its value is the name.
pub const CREATED_TENANT_HEADER: &str = "x-bifrust-created-tenant";

/// A piece of an export has this header unless it is the last one. Its value is the parameter `after` for the next piece.
pub const NEXT_HEADER: &str = "x-bifrust-next";
