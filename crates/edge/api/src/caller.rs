//! Who sends a request, and in which role.

use axum::http::StatusCode;
use bifrust_model::TenantName;
use bifrust_registry::Registry;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use utoipa::ToSchema;

use crate::broker::Broker;
use crate::declared::fields::Time;
use crate::problem::Problem;

/// What a caller may do. Each role includes the ones before it: a `viewer` reads everything except payloads and
/// secrets; an `operator` also acts on clients, sessions and messages; an `admin` also changes tenants, users and keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Role {
    Viewer,
    Operator,
    Admin,
}

impl Role {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Viewer => "viewer",
            Self::Operator => "operator",
            Self::Admin => "admin",
        }
    }
}

/// An authenticated caller. Handlers can take it as an extractor.
#[derive(Clone, Debug)]
pub(crate) struct Caller {
    /// The name of the API key, or `uid:N`.
    pub(crate) name: String,
    pub(crate) role: Role,
    /// The only tenant that the caller may manage.
    pub(crate) tenant: Option<TenantName>,
    /// The hash of the key's secret; `None` for a local administrator.
    pub(crate) key: Option<[u8; 32]>,
}

impl Caller {
    /// Root, or the user that the node runs as.
    pub(crate) fn local(user: u32) -> Self {
        Self {
            name: format!("uid:{user}"),
            role: Role::Admin,
            tenant: None,
            key: None,
        }
    }

    /// Fails if the caller's key was deleted since the guard saw it, also with its tenant. For requests that have waited.
    pub(crate) fn confirm(&self, registry: &Registry) -> Result<(), Problem> {
        match &self.key {
            Some(hash) if registry.key(hash).is_none() => Err(UNKNOWN_KEY),
            _ => Ok(()),
        }
    }
}

pub(crate) const UNKNOWN_KEY: Problem = Problem::fixed(
    StatusCode::UNAUTHORIZED,
    "this API key is unknown, deleted or expired",
);

/// The caller that has this secret; `None` if no valid key has it.
pub(crate) fn find(broker: &Broker, secret: &str) -> Option<Caller> {
    let hash = Sha256::digest(secret).into();
    let (target, key) = broker.services.registry.key(&hash)?;
    let is_valid = key.expires_at.is_none_or(|at| Time::now().0 < at);
    is_valid.then(|| Caller {
        name: target.name,
        role: key.role.into(),
        tenant: target.tenant,
        key: Some(hash),
    })
}

impl From<bifrust_registry::Role> for Role {
    fn from(role: bifrust_registry::Role) -> Self {
        match role {
            bifrust_registry::Role::Viewer => Self::Viewer,
            bifrust_registry::Role::Operator => Self::Operator,
            bifrust_registry::Role::Admin => Self::Admin,
        }
    }
}

impl From<Role> for bifrust_registry::Role {
    fn from(role: Role) -> Self {
        match role {
            Role::Viewer => Self::Viewer,
            Role::Operator => Self::Operator,
            Role::Admin => Self::Admin,
        }
    }
}
