//! How commands, queries and their answers are encoded.

use bifrust_model::record::RecordError;
use bytes::Bytes;

/// A type with a versioned encoding, which begins with the version (see `bifrust_model::record`).
pub trait Wire: Sized + Send + 'static {
    /// Encodes the value.
    fn encode(&self) -> Bytes;

    /// About the length of the encoding, in bytes. A node without a cluster needs no more of a command than this.
    fn size(&self) -> usize {
        self.encode().len()
    }

    /// Decodes a value. A newer version and damaged bytes are errors.
    fn decode(bytes: Bytes) -> Result<Self, RecordError>;

    /// For a reply: combines the replies to two parts of a [divided](crate::Coprocessor::divide) command.
    #[must_use]
    fn merge(self, other: Self) -> Self {
        other
    }
}

/// A reply without content.
impl Wire for () {
    fn encode(&self) -> Bytes {
        Bytes::from_static(&[1])
    }

    fn decode(bytes: Bytes) -> Result<Self, RecordError> {
        bifrust_model::record::open(bytes, 1).map(|_| ())
    }
}
