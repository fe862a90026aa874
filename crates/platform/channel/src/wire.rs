//! The heads of batches and their answers. Both are prost messages, so that later versions can add fields.

use bytes::Bytes;
use prost::Message as _;

/// Maximum number of parcels in a batch, so that the head fits into that of a link's message.
pub(crate) const PARCELS_MAX: usize = 2048;

/// Maximum number of tenants that an answer names.
pub(crate) const NAMED_MAX: usize = 256;

/// The head of a batch. Without parcels it is a question: is the other node there, and what is its token?
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Head {
    /// Number of the channel among those that the sender has opened since its start.
    #[prost(uint64, tag = "1")]
    pub channel: u64,
    /// The receiver's session that the batch is for.
    #[prost(uint64, tag = "2")]
    pub session: u64,
    /// The batch's number, from 1 on; 0 in a question.
    #[prost(uint64, tag = "3")]
    pub sequence: u64,
    /// The sender has given up all unacknowledged batches with lower numbers.
    #[prost(uint64, tag = "4")]
    pub base: u64,
    /// A token of the receiver, which tells it the age of the batch.
    #[prost(uint64, tag = "5")]
    pub token: u64,
    /// The tenant of each parcel.
    #[prost(uint64, repeated, tag = "6")]
    pub tenants: Vec<u64>,
    /// The length in bytes of each parcel; 0 if it has ended and is not sent again. The payload has their bodies, one
    /// after the other.
    #[prost(uint32, repeated, tag = "7")]
    pub lengths: Vec<u32>,
}

/// The answer to a batch or a question.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Answer {
    /// The receiver's session. A higher one means that it has lost the state of earlier ones.
    #[prost(uint64, tag = "1")]
    pub session: u64,
    /// All batches of the session with lower numbers were handled, or given up by the sender.
    #[prost(uint64, tag = "2")]
    pub next: u64,
    /// The receiver's clock in milliseconds. The sender returns it and does not interpret it.
    #[prost(uint64, tag = "3")]
    pub token: u64,
    /// The batch was too old and will never be handled.
    #[prost(bool, tag = "4")]
    pub is_late: bool,
    /// Tenants with too much queued at the receiver.
    #[prost(uint64, repeated, tag = "5")]
    pub crowded: Vec<u64>,
}

/// The head or payload of a batch cannot be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("could not decode a batch of messages from another node")]
pub struct Malformed;

impl Head {
    /// Reads a head.
    pub fn read(bytes: &[u8]) -> Result<Self, Malformed> {
        let head = Self::decode(bytes).map_err(|_| Malformed)?;
        let is_question = head.sequence == 0;
        let parcels = head.tenants.len();
        let is_valid = head.lengths.len() == parcels
            && parcels <= PARCELS_MAX
            && is_question == (parcels == 0)
            && head.base <= head.sequence
            && head.sequence < u64::MAX;
        if is_valid { Ok(head) } else { Err(Malformed) }
    }

    /// The tenants of the parcels with their bodies. Those without a body have ended since their batch was first sent.
    pub fn parcels(&self, payload: &Bytes) -> Result<Vec<(u64, Bytes)>, Malformed> {
        let mut at = 0_usize;
        let mut parcels = Vec::with_capacity(self.tenants.len());
        for (tenant, length) in self.tenants.iter().zip(&self.lengths) {
            let end = at.saturating_add(*length as usize);
            if end > payload.len() {
                return Err(Malformed);
            }
            if end > at {
                parcels.push((*tenant, payload.slice(at..end)));
            }
            at = end;
        }
        if at == payload.len() {
            Ok(parcels)
        } else {
            Err(Malformed)
        }
    }
}

impl Answer {
    /// Reads an answer.
    pub fn read(bytes: &[u8]) -> Result<Self, Malformed> {
        let answer = Self::decode(bytes).map_err(|_| Malformed)?;
        if answer.crowded.len() <= NAMED_MAX {
            Ok(answer)
        } else {
            Err(Malformed)
        }
    }
}
