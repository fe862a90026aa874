//! Reads the parameters of BifroMQ's operations, which are request headers.

use axum::http::HeaderMap;

use crate::problem::Problem;

/// The text of a header, if the request has it.
pub(super) fn optional<'a>(headers: &'a HeaderMap, name: &str) -> Result<Option<&'a str>, Problem> {
    let text = headers
        .get(name)
        .map(|value| str::from_utf8(value.as_bytes()));
    (text.transpose()).map_err(|_| Problem::invalid(format!("the header {name} is not UTF-8")))
}

pub(super) fn required<'a>(headers: &'a HeaderMap, name: &str) -> Result<&'a str, Problem> {
    optional(headers, name)?
        .ok_or_else(|| Problem::invalid(format!("the header {name} is missing")))
}
