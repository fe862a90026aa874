//! The handshake at the start of a connection: protocol versions, node identities, and proof that
//! both nodes have the same cluster key. This module has no clock, socket or random source.
//!
//! ```text
//! dialler --Hello--> listener --Hello--> dialler --Proof--> listener --Proof--> dialler
//! ```
//!
//! A proof is a keyed hash over both hellos, each with a random nonce, and over keying material
//! exported from the TLS session. It is therefore invalid in any other session, which defeats a man
//! in the middle. Without TLS, the nonces still prevent a replay.
//!
//! The side that refuses a connection sends the reason before it closes.

mod message;
#[cfg(test)]
mod tests;

use std::fmt;
use std::sync::Arc;

use bifrust_cluster::{ClusterId, ClusterKey, NodeRef};
use bytes::{Bytes, BytesMut};

use crate::link::Limits;
use message::{Hello, Message, Proof, Refuse};

/// Bytes of the keying material that TLS exports for the proof.
pub const BINDING_BYTES: usize = 32;

/// Bytes of the random nonce of each hello.
pub const NONCE_BYTES: usize = 32;

/// Context string for deriving the proof key from the cluster key.
const PROOF_CONTEXT: &str = "bifrust rpc hello v1";

/// Range of frame protocol versions that a node supports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Versions {
    /// The oldest supported version.
    pub min: u16,
    /// The newest supported version.
    pub max: u16,
}

impl Versions {
    /// The versions that this program supports.
    pub const OWN: Self = Self {
        min: 1,
        max: crate::frame::VERSION,
    };

    /// The newest version that both nodes support.
    pub fn common(self, other: Self) -> Option<u16> {
        let newest = self.max.min(other.max);
        (newest >= self.min.max(other.min)).then_some(newest)
    }
}

impl fmt::Display for Versions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} to {}", self.min, self.max)
    }
}

/// What a node sends about itself in the hello, and the cluster key.
#[derive(Clone, Debug)]
pub struct Identity {
    /// Node id and incarnation.
    pub node: NodeRef,
    /// The id of the node's cluster; `None` before it has joined one, when it accepts any cluster
    /// with the same key.
    pub cluster: Option<ClusterId>,
    /// Supported frame protocol versions.
    pub versions: Versions,
    /// What this node accepts on each link.
    pub limits: Limits,
    /// The cluster key. It is never sent; the proof shows that the node has it.
    pub key: ClusterKey,
}

/// The node at the other end, after its proof was checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Peer {
    /// Node id and incarnation.
    pub node: NodeRef,
    /// The id of its cluster, if it has joined one.
    pub cluster: Option<ClusterId>,
    /// The frame protocol version for this connection.
    pub version: u16,
    /// What the peer accepts on this link.
    pub limits: Limits,
}

/// Why a connection was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
#[repr(u8)]
pub enum Reason {
    /// The peer does not speak this protocol, or violated it.
    Malformed = 1,
    /// The nodes support no common version.
    Version = 2,
    /// The nodes belong to different clusters.
    Cluster = 3,
    /// The nodes have different cluster keys.
    Key = 4,
    /// The node connected to itself.
    SameNode = 5,
    /// Another node, or another incarnation of it, answers at this address.
    Node = 6,
    /// A limit on connections is reached.
    Full = 7,
    /// The handshake took too long.
    Timeout = 8,
    /// TLS failed.
    Tls = 9,
}

impl Reason {
    /// All reasons, in the order of their numbers.
    pub const ALL: [Self; 9] = [
        Self::Malformed,
        Self::Version,
        Self::Cluster,
        Self::Key,
        Self::SameNode,
        Self::Node,
        Self::Full,
        Self::Timeout,
        Self::Tls,
    ];

    /// The value of the `reason` label of metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::Malformed => "malformed",
            Self::Version => "version",
            Self::Cluster => "cluster",
            Self::Key => "key",
            Self::SameNode => "self",
            Self::Node => "node",
            Self::Full => "full",
            Self::Timeout => "timeout",
            Self::Tls => "tls",
        }
    }

    fn of(code: u32) -> Self {
        let index = usize::try_from(code)
            .ok()
            .and_then(|code| code.checked_sub(1));
        let known = index.and_then(|index| Self::ALL.get(index));
        known.copied().unwrap_or(Self::Malformed)
    }
}

/// A refused connection: which side refused it, and why.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// This node refused the connection, or gave up waiting for it.
    #[error("{}: {text}", if *.reason == Reason::Timeout { "failed" } else { "refused by this node" })]
    Own {
        /// The reason.
        reason: Reason,
        /// Explanation for operators.
        text: String,
    },
    /// The peer refused the connection. Its text is not trusted.
    #[error("refused by the other node: {text}")]
    Theirs {
        /// The reason.
        reason: Reason,
        /// Explanation from the peer, without control characters.
        text: String,
    },
}

impl Refusal {
    /// A refusal by this node.
    pub fn own(reason: Reason, text: impl Into<String>) -> Self {
        let text = text.into();
        Self::Own { reason, text }
    }

    /// The reason, whichever side refused.
    pub fn reason(&self) -> Reason {
        match self {
            Self::Own { reason, .. } | Self::Theirs { reason, .. } => *reason,
        }
    }
}

/// Which end of a connection this node is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// This node made the connection, to the given node if it is known.
    Dialler(Option<NodeRef>),
    /// This node accepted the connection.
    Listener,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Awaits {
    Hello,
    Proof,
    Nothing,
}

/// Nodes whose program is too old for the cluster, each with the explanation that it gets.
pub(crate) type TooOld = Arc<Vec<(NodeRef, String)>>;

/// The state of one end of the handshake.
#[derive(Debug)]
pub struct Handshake {
    role: Role,
    identity: Identity,
    nonce: [u8; NONCE_BYTES],
    /// Keying material exported from the TLS session; empty without TLS.
    binding: Vec<u8>,
    awaits: Awaits,
    own_hello: Bytes,
    peer_hello: Bytes,
    peer: Option<Peer>,
    too_old: TooOld,
}

impl Handshake {
    /// Starts a handshake. `nonce` must be random and used for this connection alone.
    pub fn new(
        role: Role,
        identity: Identity,
        nonce: [u8; NONCE_BYTES],
        binding: Option<[u8; BINDING_BYTES]>,
    ) -> Self {
        Self {
            role,
            identity,
            nonce,
            binding: binding.map_or_else(Vec::new, Vec::from),
            awaits: Awaits::Hello,
            own_hello: Bytes::new(),
            peer_hello: Bytes::new(),
            peer: None,
            too_old: TooOld::default(),
        }
    }

    /// Makes the handshake refuse these nodes.
    pub(crate) fn refusing(self, too_old: TooOld) -> Self {
        Self { too_old, ..self }
    }

    /// Writes the first message if this node is the dialler. The listener waits for it.
    pub fn start(&mut self, out: &mut BytesMut) {
        if matches!(self.role, Role::Dialler(_)) {
            self.send_hello(out);
        }
    }

    /// Handles received messages. Returns the peer once its proof is checked; what then remains in
    /// `input` are frames. After an error, `out` still has to be sent, because it tells the peer
    /// the reason.
    pub fn handle(
        &mut self,
        input: &mut BytesMut,
        out: &mut BytesMut,
    ) -> Result<Option<Peer>, Refusal> {
        let handled = self.handle_all(input, out);
        if let Err(Refusal::Own { reason, text }) = &handled {
            refuse(*reason, text, out);
        }
        handled
    }

    fn handle_all(
        &mut self,
        input: &mut BytesMut,
        out: &mut BytesMut,
    ) -> Result<Option<Peer>, Refusal> {
        while self.awaits != Awaits::Nothing {
            let read = message::read(input);
            let read = read.map_err(|text| Refusal::own(Reason::Malformed, text))?;
            let Some((bytes, message)) = read else {
                return Ok(None);
            };
            match (message, self.awaits) {
                (Message::Refuse(refuse), _) => {
                    return Err(Refusal::Theirs {
                        reason: Reason::of(refuse.reason),
                        text: message::readable(&refuse.text),
                    });
                }
                (Message::Hello(hello), Awaits::Hello) => {
                    self.peer_hello = bytes;
                    self.handle_hello(&hello, out)?;
                }
                (Message::Proof(proof), Awaits::Proof) => self.handle_proof(&proof, out)?,
                _ => {
                    return Err(Refusal::own(
                        Reason::Malformed,
                        "the peer sent handshake messages in the wrong order",
                    ));
                }
            }
        }
        Ok(self.peer)
    }

    fn handle_hello(&mut self, hello: &Hello, out: &mut BytesMut) -> Result<(), Refusal> {
        let peer = self.check_hello(hello)?;
        self.peer = Some(peer);
        match self.role {
            Role::Dialler(_) => self.send_proof(out),
            Role::Listener => self.send_hello(out),
        }
        self.awaits = Awaits::Proof;
        Ok(())
    }

    fn handle_proof(&mut self, proof: &Proof, out: &mut BytesMut) -> Result<(), Refusal> {
        let theirs = match self.role {
            Role::Dialler(_) => Role::Listener,
            Role::Listener => Role::Dialler(None),
        };
        // `blake3::Hash` compares in constant time.
        let is_made_with = |key| self.proof(theirs, &key) == proof.proof[..];
        if !(self.identity.key.derive_accepted(PROOF_CONTEXT)).any(is_made_with) {
            let text = format!(
                "node {} and node {} have different cluster keys",
                self.identity.node.id,
                self.peer
                    .map_or_else(String::new, |peer| peer.node.id.to_string()),
            );
            return Err(Refusal::own(Reason::Key, text));
        }
        if self.role == Role::Listener {
            self.send_proof(out);
        }
        self.awaits = Awaits::Nothing;
        Ok(())
    }

    fn send_proof(&self, out: &mut BytesMut) {
        let key = self.identity.key.derive(PROOF_CONTEXT);
        let proof = self.proof(self.role, &key).as_bytes().to_vec();
        message::write(&Message::Proof(Proof { proof }), out);
    }

    fn send_hello(&mut self, out: &mut BytesMut) {
        let wanted = match self.role {
            Role::Dialler(wanted) => wanted,
            Role::Listener => None,
        };
        let hello = Hello::new(&self.identity, &self.nonce, wanted);
        self.own_hello = message::write(&Message::Hello(hello), out);
    }

    /// Checks the peer's hello; an error says why the connection is refused.
    fn check_hello(&self, hello: &Hello) -> Result<Peer, Refusal> {
        let own = &self.identity;
        // The version is checked first, because other fields may have another meaning in other
        // versions.
        let versions = hello.versions();
        let Some(version) = own.versions.common(versions) else {
            let text = format!(
                "this node supports protocol versions {} and the peer {versions}",
                own.versions
            );
            return Err(Refusal::own(Reason::Version, text));
        };
        let malformed = |text| Refusal::own(Reason::Malformed, text);
        let fields = hello.read().map_err(malformed)?;
        if let (Some(ours), Some(theirs)) = (own.cluster, fields.cluster)
            && ours != theirs
        {
            let text =
                format!("this node belongs to cluster {ours} and the peer to cluster {theirs}");
            return Err(Refusal::own(Reason::Cluster, text));
        }
        if let Some((_, text)) = self.too_old.iter().find(|(node, _)| *node == fields.node) {
            return Err(Refusal::own(Reason::Version, text));
        }
        if fields.node.id == own.node.id {
            let text = format!("node {} connected to itself", own.node.id);
            return Err(Refusal::own(Reason::SameNode, text));
        }
        let (wanted, found) = match self.role {
            Role::Dialler(wanted) => (wanted, fields.node),
            Role::Listener => (fields.wanted, own.node),
        };
        if let Some(wanted) = wanted
            && wanted != found
        {
            let text = format!(
                "expected node {}, incarnation {}, but this is node {}, incarnation {}",
                wanted.id, wanted.incarnation.0, found.id, found.incarnation.0
            );
            return Err(Refusal::own(Reason::Node, text));
        }
        Ok(Peer {
            node: fields.node,
            cluster: fields.cluster,
            version,
            limits: fields.limits,
        })
    }

    /// The proof that the end with this role makes with `key`.
    fn proof(&self, role: Role, key: &[u8; 32]) -> blake3::Hash {
        let (dialler, listener) = match self.role {
            Role::Dialler(_) => (&self.own_hello, &self.peer_hello),
            Role::Listener => (&self.peer_hello, &self.own_hello),
        };
        let role: &[u8] = match role {
            Role::Dialler(_) => b"dialler",
            Role::Listener => b"listener",
        };
        let mut hasher = blake3::Hasher::new_keyed(key);
        for field in [role, &self.binding, dialler, listener] {
            hasher.update(&(field.len() as u64).to_le_bytes());
            hasher.update(field);
        }
        hasher.finalize()
    }
}

/// Writes the message that tells the peer why it is refused.
pub fn refuse(reason: Reason, text: &str, out: &mut BytesMut) {
    let refuse = Refuse {
        reason: reason as u32,
        text: message::readable(text),
    };
    message::write(&Message::Refuse(refuse), out);
}

/// Runs a handshake over arbitrary bytes, for the fuzz target.
#[cfg(feature = "testing")]
pub(crate) fn check(bytes: &[u8], mut handshake: Handshake) {
    let (mut input, mut out) = (BytesMut::from(bytes), BytesMut::new());
    let handled = handshake.handle(&mut input, &mut out);
    // No input can prove a key that only this node knows.
    assert!(!matches!(handled, Ok(Some(_))));
    assert!(input.len() <= bytes.len());
}
