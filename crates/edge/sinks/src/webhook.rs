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
        let mut body = Vec::new();
        for event in batch {
            body.push(if body.is_empty() { b'[' } else { b',' });
            write_json(event, self.node, &mut body);
        }
        body.push(b']');
        let signature = (self.secret.as_ref()).map(|secret| signature(secret, &body));
        let mut headers = vec![("content-type", "application/json")];
        headers.extend(
            signature
                .as_deref()
                .map(|value| ("bifrust-signature", value)),
        );
        let is_passing = |status| matches!(status, 408 | 429 | 500..);
        http::post(&self.client, &headers, (&body, batch.len()), is_passing).map(drop)
    }
}

/// Signs the time together with the body, so that a receiver can refuse a request that is replayed later.
fn signature(secret: &Secret, body: &[u8]) -> String {
    let seconds = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
    let mac = Hmac::<Sha256>::new_from_slice(secret.0.as_bytes());
    let mut mac = mac.expect("HMAC takes keys of any length");
    mac.update(format!("{seconds}.").as_bytes());
    mac.update(body);
    let bytes = mac.finalize().into_bytes();
    let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
    format!("t={seconds},v1={hex}")
}
