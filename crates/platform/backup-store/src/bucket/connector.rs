//! Sends the requests of `object_store` through our HTTP client, and puts each failure into words.
//!
//! A failure reaches the library as an [`Error`], never as a response. The body of an error from S3 can repeat the key's
//! id and the session token, and the library would copy that body and the URL into its messages.

use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::Arc;

use bifrust_http_client::{Client, Config, RequestError};
use bytes::Bytes;
use http_body_util::BodyExt as _;
use hyper::{Method, Request, Response, StatusCode, header};
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
};
use parking_lot::Mutex;

use super::LONG;
use super::download::RANGE_BYTES_MAX;
use super::refusal::{Server, refusal};
use crate::error::{Error, ErrorKind};

/// Clones share their connections.
#[derive(Clone)]
pub(super) struct Connector {
    ca_file: Option<PathBuf>,
    /// Replaces an empty header `Authorization`; see [`super::credentials::NO_TOKEN_FILE`].
    container_token: Option<header::HeaderValue>,
    /// By origin: one for the bucket, and one for the service that gives credentials.
    clients: Arc<Mutex<HashMap<String, Client>>>,
}

impl std::fmt::Debug for Connector {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Connector").finish_non_exhaustive()
    }
}

impl HttpConnector for Connector {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

#[async_trait::async_trait]
impl HttpService for Connector {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let (mut head, body) = request.into_parts();
        let authorization = head.headers.remove(header::AUTHORIZATION);
        let authorization = match authorization {
            Some(value) if value.is_empty() => self.container_token.clone(),
            other => other,
        };
        if let Some(value) = authorization {
            head.headers.insert(header::AUTHORIZATION, value);
        }
        let request = Request::from_parts(head, body.collect().await?.to_bytes());
        let connector = self.clone();
        let sent = tokio::task::spawn_blocking(move || connector.send(request)).await;
        let sent = sent.map_err(|error| HttpError::new(HttpErrorKind::Unknown, error))?;
        let response = sent.map_err(|error| HttpError::new(HttpErrorKind::Unknown, error))?;
        Ok(response.map(Into::into))
    }
}

impl Connector {
    pub(super) fn new(
        ca_file: Option<PathBuf>,
        container_token: Option<header::HeaderValue>,
    ) -> Self {
        let clients = Arc::default();
        Self {
            ca_file,
            container_token,
            clients,
        }
    }

    pub(super) fn bytes_sent(&self) -> u64 {
        self.clients.lock().values().map(Client::bytes_sent).sum()
    }

    fn client(&self, origin: String) -> Result<Client, Error> {
        let mut clients = self.clients.lock();
        if let Some(client) = clients.get(&origin) {
            return Ok(client.clone());
        }
        let config = Config {
            url: origin,
            ca_file: self.ca_file.clone(),
            headers: Vec::new(),
            timeout: LONG.attempt,
            idle_connections_max: 1,
            response_bytes_max: RANGE_BYTES_MAX,
        };
        let client =
            Client::for_any_address(&config).map_err(|error| Error::config(error.to_string()))?;
        Ok(clients.entry(config.url).or_insert(client).clone())
    }

    fn send(&self, request: Request<Bytes>) -> Result<Response<Bytes>, Error> {
        let (uri, is_read) = (request.uri().clone(), request.method() == Method::GET);
        let text_of = |name: header::HeaderName| request.headers().get(name)?.to_str().ok();
        // EKS Pod Identity gets a token in the same header.
        let is_signed = text_of(header::AUTHORIZATION).is_some_and(|it| it.starts_with("AWS4-"));
        let server = if is_signed {
            Server::S3
        } else {
            Server::Credentials
        };
        let range = text_of(header::RANGE).and_then(parse_range);
        let is_part = is_signed && request.method() == Method::PUT;
        let (Some(scheme), Some(authority)) = (uri.scheme(), uri.authority()) else {
            return Err(Error::config("the endpoint is not a URL"));
        };
        let response = self
            .client(format!("{scheme}://{authority}"))?
            .exchange(request);
        let response = response.map_err(|error| {
            let is_final = matches!(error, RequestError::TooLarge(_));
            if is_final && range.is_some() {
                let message = "the S3 server sends the whole object instead of a range; let proxies pass the header Range, \
                               or fetch the backup with another tool";
                return Error::new(ErrorKind::Refused, message);
            }
            let why = error.to_string().replace(authority.as_str(), "its name");
            // The error for a certificate of another host lists the names in the certificate.
            let why = why
                .split("; certificate is only valid for")
                .next()
                .unwrap_or_default();
            let why = why.replace(authority.host(), "its name");
            let kind = if is_final {
                ErrorKind::Refused
            } else {
                ErrorKind::Unavailable
            };
            // The upload was begun at the same endpoint. A proxy may close the connection before its 413 can be read.
            let advice = if is_part {
                "if this lasts, a proxy may refuse parts of this size, so raise its limit or lower backup.part_bytes"
            } else {
                "check the scheme, the host and the port of its endpoint"
            };
            Error::new(kind, format!("{server} cannot be reached: {why}; {advice}"))
        })?;
        let (status, body) = (response.status(), response.body());
        // S3 sends the status for the completion of an upload before it knows the result.
        if status.is_success() && (is_read || !String::from_utf8_lossy(body).contains("<Error>")) {
            return match range {
                Some(range) if status == StatusCode::OK => into_partial(response, range),
                _ => Ok(response),
            };
        }
        Err(refusal(
            server,
            status.as_u16(),
            &String::from_utf8_lossy(body),
        ))
    }
}

/// The first and the last byte of `bytes=FIRST-LAST`.
fn parse_range(text: &str) -> Option<(usize, usize)> {
    let (first, last) = text.strip_prefix("bytes=")?.split_once('-')?;
    Some((first.parse().ok()?, last.parse().ok()?))
}

/// The library takes only 206 for a range. With 200, `rclone serve s3` sends the range, and other servers the whole object.
fn into_partial(
    mut response: Response<Bytes>,
    (first, last): (usize, usize),
) -> Result<Response<Bytes>, Error> {
    if !response.headers().contains_key(header::CONTENT_RANGE) {
        let size = response.body().len();
        if first >= size {
            return Err(Error::new(
                ErrorKind::Refused,
                "the object is empty or cut off",
            ));
        }
        let last = last.min(size - 1);
        let range = header::HeaderValue::try_from(format!("bytes {first}-{last}/{size}"));
        let range = range.map_err(|error| Error::new(ErrorKind::Refused, error.to_string()))?;
        response.headers_mut().insert(header::CONTENT_RANGE, range);
        response = response.map(|body| body.slice(first..=last));
    }
    *response.status_mut() = StatusCode::PARTIAL_CONTENT;
    Ok(response)
}
