//! Errors of the service, grouped by what the caller can do.

use bifrust_kv::ExecuteError;

use crate::{Kind, Quota, Target};

/// Why a tenant was not found or created.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RegistryError {
    /// The maximum number of tenants is reached.
    #[error("the maximum of {max} tenants is reached")]
    Full {
        /// The maximum number of tenants.
        max: u64,
    },
    /// Only a declared change creates the tenant again.
    #[error("the tenant was deleted; `bifrust tenant create` creates it again")]
    Deleted,
    /// The range is busy, or the disk is full. The tenant got no number.
    #[error("cannot add a tenant now: {0}")]
    Refused(ExecuteError),
    /// The tenant's row could not be decoded. The log has the cause.
    #[error("the stored record of the tenant is damaged")]
    Damaged,
    /// The tenant may or may not have got a number. Repeat the call to find out.
    #[error("it is unknown whether the tenant was added")]
    Unknown,
}

/// Why changes were not made.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChangeError {
    /// The cluster version is too low.
    #[error("a node of the cluster runs an older program; upgrade or evict it, then try again")]
    OlderNode,
    /// The item is no longer as the author of the change saw it.
    #[error("{0} was changed by someone else meanwhile; try again")]
    Conflict(Target),
    /// The item belongs to a tenant that does not exist.
    #[error("cannot store {0}: its tenant does not exist; create the tenant first")]
    NoTenant(Target),
    /// The maximum number of tenants is reached.
    #[error(
        "cannot create {target}: the maximum of {max} tenants is reached; raise limits.max_tenants"
    )]
    TooManyTenants {
        /// The new tenant.
        target: Target,
        /// The maximum number of tenants.
        max: u64,
    },
    /// As many deletions are unfinished as there may be tenants.
    #[error(
        "cannot delete {0} now: too many earlier deletions are unfinished; try again in a minute"
    )]
    TooManyDeletions(Target),
    /// The items of the tenant, or of all tenants, have reached their maximum size.
    #[error(
        "cannot store {target}: the users and keys of {scope} may take at most {mib_max} MiB; remove some, or let the \
         operator {remedy}"
    )]
    Full {
        /// The item that does not fit.
        target: Target,
        /// Whose limit is reached.
        scope: &'static str,
        /// How the operator raises the limit.
        remedy: &'static str,
        /// The limit in MiB.
        mib_max: u64,
    },
    /// The tenant has as many items of this kind as its quota allows.
    #[error(
        "cannot create {0}: the tenant has reached its quota {1}; remove another one, or ask the operator for more"
    )]
    Quota(Target, Quota),
    /// Another tenant has this host name.
    #[error("cannot create {0}: another tenant has this name; remove it there first")]
    Taken(Target),
    /// The item is too large.
    #[error("{} is larger than {} bytes; {}", .0, .0.kind.bytes_max(), way_to_shrink(.0.kind))]
    TooLarge(Target),
    /// A name is empty or too long, an item is not of its target's kind, or there are too many changes.
    #[error("the change is not valid")]
    Invalid,
    /// The range is busy or has no leader, or the disk is full. Nothing was changed.
    #[error("cannot change the registry now: {0}")]
    Refused(ExecuteError),
    /// A row could not be decoded. The log has the cause.
    #[error("a stored record of the registry is damaged")]
    Damaged,
    /// The changes may or may not have been made.
    #[error(
        "the registry did not answer, so it is unknown whether the change was made; check, or try again"
    )]
    Unknown,
}

fn way_to_shrink(kind: Kind) -> &'static str {
    match kind {
        Kind::Authority => {
            "leave expired certificates out of its revocation list, or use fewer rules"
        }
        Kind::Host | Kind::Method | Kind::Sink => {
            "give only the certificates, keys and rules that it needs"
        }
        _ => "use fewer or shorter rules",
    }
}

/// Why the service could not be opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The range could not be opened.
    #[error("tenant registry: {0}")]
    Range(#[from] bifrust_kv::OpenError),
    /// The declared items could not be read.
    #[error("tenant registry: {0}")]
    Read(#[from] bifrust_kv::QueryError),
}

impl From<ExecuteError> for RegistryError {
    fn from(error: ExecuteError) -> Self {
        if error.is_known_not_applied() {
            Self::Refused(error)
        } else {
            Self::Unknown
        }
    }
}
