//! Lists that are read in pages.

use serde::Deserialize;
use utoipa::IntoParams;

/// Says what is wrong with `limit` or `after`.
#[derive(Debug)]
pub struct PagingError(pub String);

/// Number of items of a page, if the request does not say.
const LIMIT: usize = 100;

/// Maximum number of items of a page.
const LIMIT_MAX: usize = 1000;

/// Which page of a list is wanted.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct Paging {
    /// Maximum number of items.
    #[param(minimum = 1, maximum = 1000, default = 100)]
    limit: Option<usize>,
    /// `next` of the previous page.
    pub after: Option<String>,
}

impl Paging {
    /// The number of items that the page may have.
    pub fn limit(&self) -> Result<usize, PagingError> {
        Self::check(self.limit)
    }

    /// `after`, as `parse` reads it.
    pub fn position<T>(&self, parse: impl Fn(&str) -> Option<T>) -> Result<Option<T>, PagingError> {
        let wrong =
            || PagingError("after must be the value of `next` in the previous page".to_owned());
        let after = self.after.as_deref();
        after.map(|text| parse(text).ok_or_else(wrong)).transpose()
    }

    /// The number of items for this value of `limit`.
    pub fn check(limit: Option<usize>) -> Result<usize, PagingError> {
        match limit.unwrap_or(LIMIT) {
            limit @ 1..=LIMIT_MAX => Ok(limit),
            limit => Err(PagingError(format!(
                "limit is {limit}; use 1 to {LIMIT_MAX}, and `after` for further pages"
            ))),
        }
    }
}

/// The length of a list that has only one page.
#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct Longest {
    /// Maximum number of items.
    #[param(minimum = 1, maximum = 1000, default = 100)]
    limit: Option<usize>,
}

impl Longest {
    /// The number of items that the list may have.
    pub fn limit(&self) -> Result<usize, PagingError> {
        Paging::check(self.limit)
    }
}
