//! The parameters by which a request selects clients.

use bifrust_model::TenantNumber;
use serde::Deserialize;
use utoipa::IntoParams;

use crate::clients::Filters;

/// Selects clients by their user and id.
#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct Whose {
    /// Only clients of this user.
    user: Option<String>,
    /// Only clients whose id starts with this text.
    prefix: Option<String>,
}

impl Whose {
    pub(super) fn of(self, tenant: Option<TenantNumber>) -> Filters {
        Filters {
            tenant: tenant.map(|tenant| tenant.0),
            user: self.user,
            prefix: self.prefix.unwrap_or_default(),
        }
    }
}

/// The client id in a path.
#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Path)]
pub(super) struct Named {
    /// The client id, percent-encoded: `a/b` is `a%2Fb`.
    #[param(min_length = 1)]
    pub(super) client_id: String,
}
