//! Tenants, which are completely separate from each other.

use std::cmp::Ordering;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use arc_swap::ArcSwap;

use crate::Settings;

/// The tenant of clients that do not name one.
pub const DEFAULT_TENANT: &str = "default";

/// A valid tenant name: `[A-Za-z0-9][A-Za-z0-9._-]{0,63}`.
///
/// Names are compared by their text. The name of a [`Tenant`], and each clone of it, also knows that tenant's
/// [number](Self::number), which tells a deleted tenant from a later one of the same name.
#[derive(Clone)]
pub struct TenantName(Arc<Name>);

struct Name {
    text: Box<str>,
    number: Option<TenantNumber>,
}

/// Why a text is not a valid tenant name.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "{0:?} is not a tenant name: use 1 to 64 characters of A-Z a-z 0-9 . _ -, and begin with a \
     letter or digit"
)]
pub struct TenantNameError(String);

impl TenantName {
    /// Checks `name`.
    pub fn new(name: &str) -> Result<Self, TenantNameError> {
        let mut bytes = name.bytes();
        let first_is_fine = bytes.next().is_some_and(|b| b.is_ascii_alphanumeric());
        let rest_is_fine =
            bytes.all(|b| b.is_ascii_alphanumeric() || matches!(b, b'.' | b'_' | b'-'));
        if first_is_fine && rest_is_fine && name.len() <= 64 {
            let (text, number) = (name.into(), None);
            Ok(Self(Arc::new(Name { text, number })))
        } else {
            Err(TenantNameError(name.chars().take(80).collect()))
        }
    }

    /// The name as text.
    pub fn as_str(&self) -> &str {
        &self.0.text
    }

    /// The same name as that of the tenant with this number.
    #[must_use]
    pub fn with_number(&self, number: TenantNumber) -> Self {
        let (text, number) = (self.0.text.clone(), Some(number));
        Self(Arc::new(Name { text, number }))
    }

    /// The number of the tenant that this name was taken from; `None` if it was made from text.
    pub fn number(&self) -> Option<TenantNumber> {
        self.0.number
    }
}

impl PartialEq for TenantName {
    fn eq(&self, other: &Self) -> bool {
        self.as_str() == other.as_str()
    }
}

impl Eq for TenantName {}

impl Hash for TenantName {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.as_str().hash(state);
    }
}

impl PartialOrd for TenantName {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for TenantName {
    fn cmp(&self, other: &Self) -> Ordering {
        self.as_str().cmp(other.as_str())
    }
}

impl fmt::Display for TenantName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl fmt::Debug for TenantName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.as_str())
    }
}

/// The number of a tenant. The registry assigns it when the tenant first appears and never reuses
/// it. All keys of the tenant begin with it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct TenantNumber(pub u64);

impl TenantNumber {
    /// The first eight bytes of every key of this tenant.
    pub fn key(self) -> [u8; 8] {
        self.0.to_be_bytes()
    }
}

/// A tenant in the running node. It is looked up once per connection and then shared.
#[derive(Debug)]
pub struct Tenant {
    /// The tenant's number.
    pub number: TenantNumber,
    /// The tenant's name.
    pub name: TenantName,
    /// The current settings, replaced as a whole.
    pub settings: ArcSwap<Settings>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_follow_the_pattern() {
        for good in ["a", "A9", "acme.eu-west_1", &"x".repeat(64)] {
            assert_eq!(TenantName::new(good).unwrap().as_str(), good);
        }
        for bad in ["", ".a", "-", "a/b", "a b", "ä", "a\0", &"x".repeat(65)] {
            assert!(TenantName::new(bad).is_err(), "{bad:?}");
        }
    }
}
