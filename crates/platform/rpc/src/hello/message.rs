//! Messages of the handshake. Their format never changes, so that nodes of any two versions can
//! read them and report why they cannot connect.

use bifrust_cluster::{ClusterId, Incarnation, NodeId, NodeRef};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use prost::Message as _;

use super::{Identity, NONCE_BYTES, Versions};
use crate::link::Limits;

/// The first bytes of each message.
const MAGIC: [u8; 4] = *b"bfRL";

/// Largest length of a message body in bytes.
const MESSAGE_MAX: usize = 4096;

/// Characters of a refusal's text that are kept.
const TEXT_MAX: usize = 400;

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Message {
    Hello(Hello),
    Proof(Proof),
    Refuse(Refuse),
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Hello {
    #[prost(uint32, tag = "1")]
    version_min: u32,
    #[prost(uint32, tag = "2")]
    version_max: u32,
    /// 16 bytes; empty before the node has joined a cluster.
    #[prost(bytes = "vec", tag = "3")]
    cluster: Vec<u8>,
    #[prost(bytes = "vec", tag = "4")]
    node: Vec<u8>,
    #[prost(uint64, tag = "5")]
    incarnation: u64,
    #[prost(bytes = "vec", tag = "6")]
    nonce: Vec<u8>,
    #[prost(uint32, repeated, tag = "7")]
    windows: Vec<u32>,
    #[prost(uint32, tag = "8")]
    requests: u32,
    // Tags 9 and 10 are taken: 0.5.0 sends numbers there that no node reads.
    /// The node that the dialler expects at this address; empty if it does not know.
    #[prost(bytes = "vec", tag = "11")]
    wanted: Vec<u8>,
    #[prost(uint64, tag = "12")]
    wanted_incarnation: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Proof {
    #[prost(bytes = "vec", tag = "1")]
    pub(super) proof: Vec<u8>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Refuse {
    #[prost(uint32, tag = "1")]
    pub(super) reason: u32,
    #[prost(string, tag = "2")]
    pub(super) text: String,
}

/// The fields of a hello, decoded and checked.
pub(super) struct HelloFields {
    pub(super) node: NodeRef,
    pub(super) cluster: Option<ClusterId>,
    pub(super) limits: Limits,
    pub(super) wanted: Option<NodeRef>,
}

impl Hello {
    pub(super) fn new(
        identity: &Identity,
        nonce: &[u8; NONCE_BYTES],
        wanted: Option<NodeRef>,
    ) -> Self {
        let cluster = identity.cluster;
        let limits = &identity.limits;
        Self {
            version_min: identity.versions.min.into(),
            version_max: identity.versions.max.into(),
            cluster: cluster.map_or_else(Vec::new, |id| id.number().to_be_bytes().into()),
            node: identity.node.id.0.to_be_bytes().into(),
            incarnation: identity.node.incarnation.0,
            nonce: nonce.to_vec(),
            windows: limits.windows.into(),
            requests: limits.requests,
            wanted: wanted.map_or_else(Vec::new, |node| node.id.0.to_be_bytes().into()),
            wanted_incarnation: wanted.map_or(0, |node| node.incarnation.0),
        }
    }

    pub(super) fn versions(&self) -> Versions {
        let bound = |version| u16::try_from(version).unwrap_or(u16::MAX);
        Versions {
            min: bound(self.version_min),
            max: bound(self.version_max),
        }
    }

    pub(super) fn read(&self) -> Result<HelloFields, &'static str> {
        let cluster = if self.cluster.is_empty() {
            None
        } else {
            Some(
                number(&self.cluster)
                    .and_then(ClusterId::new)
                    .ok_or("the cluster id in the hello is invalid")?,
            )
        };
        let node = number(&self.node).ok_or("the node id in the hello is invalid")?;
        if self.nonce.len() != NONCE_BYTES {
            return Err("the nonce in the hello has the wrong length");
        }
        let limits = Limits {
            windows: self.windows[..]
                .try_into()
                .map_err(|_| "the hello does not have a window for each priority")?,
            requests: self.requests,
        };
        if !limits.are_usable() {
            return Err("the limits in the hello are too small for a frame");
        }
        let wanted = if self.wanted.is_empty() {
            None
        } else {
            Some(node_ref(
                number(&self.wanted).ok_or("the expected node id in the hello is invalid")?,
                self.wanted_incarnation,
            ))
        };
        Ok(HelloFields {
            node: node_ref(node, self.incarnation),
            cluster,
            limits,
            wanted,
        })
    }
}

fn number(bytes: &[u8]) -> Option<u128> {
    bytes.try_into().ok().map(u128::from_be_bytes)
}

fn node_ref(id: u128, incarnation: u64) -> NodeRef {
    NodeRef {
        id: NodeId(id),
        incarnation: Incarnation(incarnation),
    }
}

/// Appends a message to `out` and returns the bytes of its body, which the proof covers.
pub(super) fn write(message: &Message, out: &mut BytesMut) -> Bytes {
    let (kind, body) = match message {
        Message::Hello(hello) => (1, hello.encode_to_vec()),
        Message::Proof(proof) => (2, proof.encode_to_vec()),
        Message::Refuse(refuse) => (3, refuse.encode_to_vec()),
    };
    let len = u16::try_from(body.len()).expect("handshake messages are shorter than 64 KiB");
    out.extend_from_slice(&MAGIC);
    out.put_u8(kind);
    out.put_u8(0);
    out.put_u16_le(len);
    out.extend_from_slice(&body);
    body.into()
}

/// Removes the first message from `input` and returns it with its body; `None` if it is not
/// complete.
pub(super) fn read(input: &mut BytesMut) -> Result<Option<(Bytes, Message)>, &'static str> {
    let known = input.len().min(MAGIC.len());
    if input[..known] != MAGIC[..known] {
        return Err(if input.starts_with(&[0x16, 3]) {
            "the peer speaks TLS, but its address requires a plain connection"
        } else {
            "the peer does not use the protocol between nodes; it may require TLS while this node \
             does not"
        });
    }
    let Some(head) = input.first_chunk::<8>() else {
        return Ok(None);
    };
    let kind = head[4];
    let len = usize::from(u16::from_le_bytes([head[6], head[7]]));
    if len > MESSAGE_MAX {
        return Err("the handshake message is too long");
    }
    if input.len() < 8 + len {
        return Ok(None);
    }
    input.advance(8);
    let body = input.split_to(len).freeze();
    let message = match kind {
        1 => Hello::decode(&body[..]).map(Message::Hello),
        2 => Proof::decode(&body[..]).map(Message::Proof),
        3 => Refuse::decode(&body[..]).map(Message::Refuse),
        _ => return Err("the kind of the handshake message is unknown"),
    };
    let message = message.map_err(|_| "the handshake message cannot be decoded")?;
    Ok(Some((body, message)))
}

/// Shortens a text of the peer and replaces control characters, so that it is safe to log.
pub(super) fn readable(text: &str) -> String {
    let short = text.chars().take(TEXT_MAX);
    short
        .map(|c| if c.is_control() { ' ' } else { c })
        .collect()
}
