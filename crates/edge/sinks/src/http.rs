//! Sends a body to an HTTP service, and decides whether a failure is worth another attempt.

use bifrust_http_client::Client;

use crate::pump::Failure;
use crate::{Service, SinkError};

/// Maximum size of a response body.
const RESPONSE_BYTES_MAX: u64 = 1 << 20;

/// A client of the service, with `suffix` added to the path of its URL.
pub(crate) fn client(sink: &str, service: &Service, suffix: &str) -> Result<Client, SinkError> {
    let mut url = service.url.0.clone();
    if !suffix.is_empty() {
        let (base, query) = url.split_at(url.find('?').unwrap_or(url.len()));
        url = format!("{}{suffix}{query}", base.trim_end_matches('/'));
    }
    let headers = service.headers.iter();
    let client = Client::for_any_address(&bifrust_http_client::Config {
        url,
        ca_file: service.ca_file.clone(),
        headers: headers
            .map(|(name, value)| (name.clone(), value.0.clone()))
            .collect(),
        timeout: service.timeout,
        idle_connections_max: 1,
        response_bytes_max: RESPONSE_BYTES_MAX,
    });
    let sink = sink.to_owned();
    client.map_err(|cause| SinkError::Service { sink, cause })
}

/// Posts a body with this number of items, and returns the body of a successful response. Of the other statuses, those
/// that `is_passing` chooses lead to another attempt.
pub(crate) fn post(
    client: &Client,
    headers: &[(&str, &str)],
    (body, items): (&[u8], usize),
    is_passing: fn(u16) -> bool,
) -> Result<Vec<u8>, Failure> {
    let response = client.post(headers, body);
    let response = response.map_err(|error| Failure::Passing(error.to_string()))?;
    judge(response.status, items, is_passing).map(|()| response.body)
}

/// The result of a request with this number of items.
pub(crate) fn judge(status: u16, items: usize, is_passing: fn(u16) -> bool) -> Result<(), Failure> {
    let why = || format!("the receiver answered with HTTP status {status}");
    match status {
        200..300 => Ok(()),
        status if is_passing(status) => Err(Failure::Passing(why())),
        _ => Err(Failure::Refused(items, why())),
    }
}
