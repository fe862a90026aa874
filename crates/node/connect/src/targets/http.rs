//! Posts each batch as a JSON array.

use bifrust_http_client::Client;

use super::Mapped;
use super::retrying::{Failure, Writer};
use crate::message::json::Document;

pub(crate) struct Http(Client);

impl Http {
    pub(crate) fn new(client: &Client) -> Self {
        Self(client.clone())
    }
}

impl Writer for Http {
    /// Below the usual limit of web servers, 1 MiB, for most payloads.
    const BATCH_BYTES: usize = 512 << 10;

    /// Only a request could tell whether the service works.
    async fn connect(&mut self) -> Result<(), String> {
        Ok(())
    }

    /// During the pause of a `Retry-After`, the client sends nothing and fails at once.
    async fn write(&mut self, batch: &[Mapped<'_>], part: &mut Vec<usize>) -> Result<(), Failure> {
        let documents = part
            .iter()
            .map(|at| Document::of(batch[*at].message, &batch[*at].topic));
        let body = serde_json::to_vec(&documents.collect::<Vec<_>>())
            .expect("they have only texts and numbers");
        let client = self.0.clone();
        let post = move || client.post(&[("content-type", "application/json")], &body);
        let response = match tokio::task::spawn_blocking(post).await {
            Ok(response) => response.map_err(|error| Failure::Later(error.to_string()))?,
            Err(error) => return Err(Failure::Later(error.to_string())),
        };
        let why = || {
            let text = String::from_utf8_lossy(&response.body);
            format!(
                "the service answered {} {:.200}",
                response.status,
                text.trim()
            )
        };
        match response.status {
            200..300 => Ok(()),
            400 | 413 | 422 => Err(Failure::Refused(why())),
            // Among these are 401, 403 and 404, which concern the config and not a message.
            _ => Err(Failure::Later(why())),
        }
    }
}
