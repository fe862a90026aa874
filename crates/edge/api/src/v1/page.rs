//! Lists that are read in pages.

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use crate::problem::Problem;

/// Number of items of a page, if the request does not say.
const LIMIT: usize = 100;

/// Maximum number of items of a page.
const LIMIT_MAX: usize = 1000;

/// Which page of a list is wanted.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct Paging {
    /// Maximum number of items.
    #[param(minimum = 1, maximum = 1000, default = 100)]
    limit: Option<usize>,
    /// `next` of the previous page.
    pub(crate) after: Option<String>,
}

impl Paging {
    pub(crate) fn limit(&self) -> Result<usize, Problem> {
        match self.limit.unwrap_or(LIMIT) {
            limit @ 1..=LIMIT_MAX => Ok(limit),
            limit => Err(Problem::invalid(format!(
                "limit is {limit}; use 1 to {LIMIT_MAX}, and `after` for further pages"
            ))),
        }
    }
}

/// A part of a list.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct Page<T> {
    /// The items. A page that is not the last one may have fewer than `limit`, even none.
    pub(crate) items: Vec<T>,
    /// `after` for the next page; null on the last page.
    pub(crate) next: Option<String>,
}
