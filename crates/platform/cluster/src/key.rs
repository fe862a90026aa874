//! The secret that the nodes of a cluster share.

use std::fmt;

/// Minimum length of the secret in bytes; shorter ones could be guessed.
const KEY_BYTES_MIN: usize = 16;

/// The cluster key. It is never sent: nodes authenticate messages with keys derived from it.
#[derive(Clone, PartialEq, Eq)]
pub struct ClusterKey {
    own: [u8; 32],
    /// Accepted from other nodes too, so that the key can change on one node after the other.
    second: Option<[u8; 32]>,
}

/// The cluster key is too short.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a cluster key has at least {KEY_BYTES_MIN} bytes")]
pub struct WeakKey;

impl ClusterKey {
    /// Creates the key from the operator's secret: any text of at least 16 bytes, without the white
    /// space around it.
    pub fn new(secret: &str) -> Result<Self, WeakKey> {
        let secret = secret.trim();
        if secret.len() < KEY_BYTES_MIN {
            return Err(WeakKey);
        }
        Ok(Self {
            own: blake3::derive_key("bifrust cluster key v1", secret.as_bytes()),
            second: None,
        })
    }

    /// The same key, for a node that also accepts nodes which prove `second`.
    #[must_use]
    pub fn accepting(self, second: &Self) -> Self {
        Self {
            second: Some(second.own),
            ..self
        }
    }

    /// Derives a key for one purpose. `context` is a constant that names the purpose and is used
    /// nowhere else.
    pub fn derive(&self, context: &'static str) -> [u8; 32] {
        blake3::derive_key(context, &self.own)
    }

    /// Like [`Self::derive`], for each key that other nodes may prove.
    pub fn derive_accepted(&self, context: &'static str) -> impl Iterator<Item = [u8; 32]> {
        let keys = std::iter::once(self.own).chain(self.second);
        keys.map(move |key| blake3::derive_key(context, &key))
    }
}

impl fmt::Debug for ClusterKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ClusterKey(secret)")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn purposes_have_different_keys_and_nothing_is_shown() {
        let key = ClusterKey::new(" a key of sixteen or more \n").unwrap();
        assert_eq!(Ok(key.clone()), ClusterKey::new("a key of sixteen or more"));
        assert_ne!(key.derive("one"), key.derive("two"));
        assert_eq!(format!("{key:?}"), "ClusterKey(secret)");
        assert_eq!(ClusterKey::new("too short"), Err(WeakKey));
    }
}
