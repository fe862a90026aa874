//! HTTP/1.1 on a stream that the caller has opened. Every request of the product goes through this module.

use std::error::Error as _;
use std::io;

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use hyper::client::conn::http1::{Builder, SendRequest};
use hyper::header::{CONTENT_LENGTH, HeaderValue, USER_AGENT};
use hyper::{HeaderMap, Method, Request};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};

use crate::Response;

/// The default value of the header `User-Agent`.
pub const PRODUCT: &str = concat!("bifrust/", env!("CARGO_PKG_VERSION"));

/// Maximum number of headers in a response.
const HEADERS_MAX: usize = 128;

/// Why a request got no complete response.
#[derive(Debug, thiserror::Error)]
pub enum ExchangeError {
    /// The body exceeds the size limit.
    #[error("the response is too large")]
    TooLarge {
        /// The status of the response.
        status: u16,
    },
    /// The connection failed or timed out, or the server does not speak HTTP.
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl From<hyper::Error> for ExchangeError {
    fn from(error: hyper::Error) -> Self {
        // The texts of hyper's errors leave out their causes.
        Self::Io(io::Error::other(match error.source() {
            Some(cause) => format!("{error}: {cause}"),
            None => error.to_string(),
        }))
    }
}

/// Sends requests on one connection, one at a time.
pub struct Http1(SendRequest<Full<Bytes>>);

impl Http1 {
    /// Also returns the driver, which reads and writes the stream while the caller polls it. Dropping the driver closes
    /// the stream.
    pub async fn over(
        stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
        head_bytes_max: usize,
    ) -> Result<(Self, impl Future<Output = ()> + Send), ExchangeError> {
        let mut builder = Builder::new();
        builder
            .max_buf_size(head_bytes_max)
            .max_headers(HEADERS_MAX);
        let (sender, driver) = builder.handshake(TokioIo::new(stream)).await?;
        // The driver's errors also reach the request.
        Ok((Self(sender), async { drop(driver.await) }))
    }

    /// Whether the driver has ended.
    pub fn is_closed(&self) -> bool {
        self.0.is_closed()
    }

    /// Sends a request and reads the whole response. `on_head` gets the status and the headers, even if the body fails.
    pub async fn exchange(
        &mut self,
        mut request: Request<Bytes>,
        body_bytes_max: u64,
        on_head: impl FnOnce(u16, &HeaderMap),
    ) -> Result<Response, ExchangeError> {
        let product = HeaderValue::from_static(PRODUCT);
        request.headers_mut().entry(USER_AGENT).or_insert(product);
        // hyper sends no length for an empty body, which some servers answer with 411.
        if request.body().is_empty()
            && matches!(
                *request.method(),
                Method::POST | Method::PUT | Method::PATCH
            )
        {
            request.headers_mut().insert(CONTENT_LENGTH, 0.into());
        }
        self.0.ready().await?;
        let mut response = self.0.send_request(request.map(Full::new)).await?;
        let (status, mut body) = (response.status().as_u16(), Vec::new());
        on_head(status, response.headers());
        while let Some(frame) = response.frame().await {
            let data = frame?.into_data().unwrap_or_default();
            if (body.len() + data.len()) as u64 > body_bytes_max {
                return Err(ExchangeError::TooLarge { status });
            }
            body.extend_from_slice(&data);
        }
        Ok(Response { status, body })
    }
}
