//! Posts batches of events to an HTTP endpoint, as JSON arrays.

use std::time::UNIX_EPOCH;

use bifrust_http_client::Client;
use bifrust_model::NodeRef;
use hmac::{Hmac, KeyInit, Mac};
use sha2::Sha256;

use crate::pump::{Failure, Target};
use crate::queue::Queued;
use crate::record::{Record, write_json};
use crate::{Secret, http};

/// Maximum size of the events of one request. Proxies often refuse bodies above 1 MiB.
pub(crate) const BATCH_BYTES_MAX: usize = 512 << 10;

pub(crate) struct Webhook {
    pub(crate) node: NodeRef,
    pub(crate) client: Client,
    pub(crate) secret: Option<Secret>,
}

impl Target<Record> for Webhook {
    fn send(&mut self, batch: &[Queued<Record>]) -> Result<(), Failure> {
        let post = Post::of(
            batch,
            self.node,
            self.secret.as_ref().map(|it| it.0.as_str()),
        );
        http::post(
            &self.client,
            &post.headers(),
            (&post.body, batch.len()),
            is_passing,
        )
        .map(drop)
    }
}

/// Whether a request that got this status is repeated.
pub(crate) fn is_passing(status: u16) -> bool {
    matches!(status, 408 | 429 | 500..)
}

/// The request for a batch.
pub(crate) struct Post {
    pub(crate) body: Vec<u8>,
    signature: Option<String>,
}

impl Post {
    pub(crate) fn of(batch: &[Queued<Record>], node: NodeRef, secret: Option<&str>) -> Self {
        let mut body = Vec::new();
        for event in batch {
            body.push(if body.is_empty() { b'[' } else { b',' });
            write_json(event, node, &mut body);
        }
        body.push(b']');
        let signature = secret.map(|secret| signature(secret, &body));
        Self { body, signature }
    }

    pub(crate) fn headers(&self) -> Vec<(&str, &str)> {
        let signature = self
            .signature
            .as_deref()
            .map(|value| ("bifrust-signature", value));
        [("content-type", "application/json")]
            .into_iter()
            .chain(signature)
            .collect()
    }
}

/// Signs the time together with the body, so that a receiver can refuse a request that is replayed later.
fn signature(secret: &str, body: &[u8]) -> String {
    let seconds = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
    let mac = Hmac::<Sha256>::new_from_slice(secret.as_bytes());
    let mut mac = mac.expect("HMAC takes keys of any length");
    mac.update(format!("{seconds}.").as_bytes());
    mac.update(body);
    let bytes = mac.finalize().into_bytes();
    let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
    format!("t={seconds},v1={hex}")
}
