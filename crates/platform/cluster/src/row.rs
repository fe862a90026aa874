//! Rows: what a host reports about itself. Only that host writes them.

use std::{fmt, sync::Arc};

use bifrust_model::NodeRef;
use bytes::Bytes;

/// Maximum length of a row's name in bytes.
pub const ROW_NAME_BYTES_MAX: usize = 128;

/// Maximum size of a row's value in bytes.
pub const ROW_VALUE_BYTES_MAX: usize = 64 * 1024;

/// The subject of a row. Load rows are sent and watched separately, so that they do not wake
/// readers that wait for changes of the topology.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum RowKind {
    /// Placement: ranges, roles, weights.
    Topology,
    /// Current load; useful only while it is fresh.
    Load,
}

/// A row's name within its owner and kind: 1 to 128 bytes of UTF-8.
#[derive(Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct RowName(Arc<str>);

/// The text is not a valid row name.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the name of a value that a node announces to the cluster has 1 to {ROW_NAME_BYTES_MAX} bytes"
)]
pub struct InvalidRowName;

impl RowName {
    /// Checks the text and creates a name.
    pub fn new(name: &str) -> Result<Self, InvalidRowName> {
        if !(1..=ROW_NAME_BYTES_MAX).contains(&name.len()) {
            return Err(InvalidRowName);
        }
        Ok(Self(name.into()))
    }

    /// The name as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for RowName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Identifies one of its owner's rows.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct RowKey {
    /// The row's subject.
    pub kind: RowKind,
    /// The row's name within its kind.
    pub name: RowName,
}

/// The last written state of a row.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Row {
    /// The node and incarnation that wrote the row; the row ends with that incarnation.
    pub owner: NodeRef,
    /// The row's key.
    pub key: RowKey,
    /// The owner's write counter at this write; later writes have higher numbers.
    pub sequence: u64,
    /// The value, up to 64 KiB.
    pub value: Bytes,
}
