//! The parameters by which a request selects clients.

use bifrust_management::clients::Filters;
use bifrust_model::TenantNumber;
use bifrust_mqtt::Addresses;
use serde::Deserialize;
use utoipa::IntoParams;

use super::search;
use crate::problem::Problem;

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
            ..Filters::default()
        }
    }
}

/// Searches for clients.
#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct Wanted {
    /// Only clients whose id contains this text, in any letter case.
    #[param(max_length = 1024)]
    search: Option<String>,
    /// Only clients that are connected from this IP address, this address and port, or this network.
    #[param(example = "10.1.0.0/16")]
    address: Option<String>,
}

impl Wanted {
    pub(super) fn is_search(&self) -> bool {
        self.search.is_some() || self.address.is_some()
    }

    pub(super) fn narrow(&self, filters: Filters) -> Result<Filters, Problem> {
        if (self.address.as_deref()).is_some_and(|text| text.parse::<Addresses>().is_err()) {
            return Err(Problem::invalid(
                "address must be an IP address such as 10.1.2.3, one with a port such as 10.1.2.3:50000, or a network \
                 such as 10.1.0.0/16",
            ));
        }
        Ok(Filters {
            search: search::parse(self.search.as_deref())?.as_str().to_owned(),
            address: self.address.clone(),
            ..filters
        })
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
