//! The requests to BifRust's API that manage sessions.

use std::path::Path;

use anyhow::Context as _;
use bifrust_http_client::{Client, Config, RequestError, Response};
use bifrust_text::text_file::{decode_text, read_small};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;

use crate::config::Source;

pub(super) struct Api {
    /// The request for the tenant's list of clients.
    clients: Config,
}

fn encoded(text: &str) -> String {
    utf8_percent_encode(text, NON_ALPHANUMERIC).to_string()
}

impl Api {
    pub(super) fn new(source: &Source, key_file: Option<&Path>) -> anyhow::Result<Self> {
        let mut clients = source.api().context(
            "this command needs the API of BifRust; add api = \"http://HOST:8091\" to [source] in the config",
        )?;
        if let Some(file) = key_file {
            let key = std::fs::File::open(file)
                .and_then(read_small)
                .with_context(|| format!("cannot read {}", file.display()))?;
            let key = decode_text(key)
                .map_err(|error| anyhow::anyhow!("{}: {}", file.display(), error.message))?;
            clients.headers = vec![("authorization".to_owned(), format!("Bearer {}", key.trim()))];
        }
        Ok(Self { clients })
    }

    pub(super) fn tenant(&self) -> &str {
        self.clients.url.rsplit('/').nth(1).unwrap_or_default()
    }

    /// The body of the response, or the explanation of the status 404. Any other failure is an error.
    fn request(
        &self,
        suffix: &str,
        send: impl FnOnce(&Client) -> Result<Response, RequestError>,
    ) -> anyhow::Result<Result<Value, String>> {
        let mut config = self.clients.clone();
        config.url += suffix;
        let response =
            send(&Client::for_any_address(&config)?).context("cannot reach source.api")?;
        let body: Value = serde_json::from_slice(&response.body).unwrap_or_default();
        let detail = format!("{:.300}", body["detail"].as_str().unwrap_or_default());
        let advice = match response.status {
            200..300 => return Ok(Ok(body)),
            404 => return Ok(Err(detail)),
            401 => "; give --api-key-file a key from `bifrust key create NAME --role admin`",
            403 => "; use --api-key-file, or lower --max-messages and --max-bytes",
            _ => "",
        };
        anyhow::bail!("the API answered {}: {detail}{advice}", response.status)
    }

    /// The details of a client; `None` if it has neither a session nor a connection.
    pub(super) fn client(&self, id: &str) -> anyhow::Result<Option<Value>> {
        Ok(self
            .request(&format!("/{}", encoded(id)), Client::get)?
            .ok())
    }

    /// The clients whose ids begin with this text.
    pub(super) fn clients(&self, prefix: &str) -> anyhow::Result<Vec<Value>> {
        let (mut all, mut cursor) = (Vec::new(), String::new());
        loop {
            let query = format!("?prefix={}{cursor}", encoded(prefix));
            let mut page = self.request(&query, Client::get)?.unwrap_or_default();
            all.append(page["items"].as_array_mut().unwrap_or(&mut Vec::new()));
            match page["next"].as_str() {
                Some(next) => cursor = format!("&after={}", encoded(next)),
                None => return Ok(all),
            }
        }
    }

    pub(super) fn put_session(&self, id: &str, session: &Value) -> anyhow::Result<()> {
        let body = session.to_string();
        let put =
            |client: &Client| client.put(&[("content-type", "application/json")], body.as_bytes());
        let answer = self.request(&format!("/{}/session", encoded(id)), put)?;
        answer.map(drop).map_err(|why| {
            anyhow::anyhow!("the API answered 404: {why}; check source.api and source.tenant")
        })
    }

    /// A subscription that is gone already is no error.
    pub(super) fn remove_subscription(&self, id: &str, filter: &str) -> anyhow::Result<()> {
        let suffix = format!("/{}/subscriptions?filter={}", encoded(id), encoded(filter));
        self.request(&suffix, Client::delete).map(drop)
    }
}
