//! Config values by key, merged from all sources.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};

use crate::problem::Place;

/// A value that was checked against its key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Value {
    Switch(bool),
    Number(u64),
    Text(String),
    /// `None` means "off".
    Address(Option<SocketAddr>),
    /// `localhost:PORT`: this port of 127.0.0.1 and of ::1.
    Localhost(u16),
}

impl Value {
    /// The address to listen on; `None` for "off", and for values of other kinds.
    pub(crate) fn address(&self) -> Option<SocketAddr> {
        match self {
            Self::Address(address) => *address,
            Self::Localhost(port) => Some((Ipv4Addr::LOCALHOST, *port).into()),
            _ => None,
        }
    }
}

/// The merged values of all sources; a later source overrides earlier ones, key by key. Keys are
/// full paths: `listeners.0.address`, `tenants.acme.settings.MaxInflight`.
#[derive(Debug, Default)]
pub(crate) struct Values {
    given: BTreeMap<String, (Value, Place)>,
    /// The defaults of keys that were read but not set.
    defaults: RefCell<BTreeMap<String, Value>>,
}

impl Values {
    pub(crate) fn set(&mut self, key: &str, value: Value, place: Place) {
        self.given.insert(key.to_owned(), (value, place));
    }

    pub(crate) fn remove(&mut self, key: &str) -> Option<(Value, Place)> {
        self.given.remove(key)
    }

    pub(crate) fn place(&self, key: &str) -> Place {
        self.given
            .get(key)
            .map_or(Place::Default, |(_, place)| place.clone())
    }

    pub(crate) fn get(&self, key: &str) -> Option<&Value> {
        self.given.get(key).map(|(value, _)| value)
    }

    pub(crate) fn text(&self, key: &str) -> Option<&str> {
        match self.get(key)? {
            Value::Text(text) => Some(text),
            _ => None,
        }
    }

    pub(crate) fn number(&self, key: &str, default: u64) -> u64 {
        match self.get(key) {
            Some(Value::Number(number)) => *number,
            _ => {
                self.fall_back(key, Value::Number(default));
                default
            }
        }
    }

    pub(crate) fn number_if_given(&self, key: &str) -> Option<u64> {
        match self.get(key)? {
            Value::Number(number) => Some(*number),
            _ => None,
        }
    }

    pub(crate) fn text_or(&self, key: &str, default: impl FnOnce() -> String) -> String {
        match self.text(key) {
            Some(text) => text.to_owned(),
            None => {
                let default = default();
                self.fall_back(key, Value::Text(default.clone()));
                default
            }
        }
    }

    /// The switch; off unless set.
    pub(crate) fn switch(&self, key: &str) -> bool {
        self.switch_or(key, false)
    }

    pub(crate) fn switch_or(&self, key: &str, default: bool) -> bool {
        match self.get(key) {
            Some(value) => *value == Value::Switch(true),
            None => {
                self.fall_back(key, Value::Switch(default));
                default
            }
        }
    }

    /// The address, or this port of `localhost` if none was set; `None` means "off".
    pub(crate) fn address_or_localhost(&self, key: &str, port: u16) -> Option<SocketAddr> {
        self.address_or(key, Value::Localhost(port))
    }

    /// The address; "off" unless set.
    pub(crate) fn address_if_given(&self, key: &str) -> Option<SocketAddr> {
        self.address_or(key, Value::Address(None))
    }

    fn address_or(&self, key: &str, default: Value) -> Option<SocketAddr> {
        if let Some(value) = self.get(key) {
            return value.address();
        }
        let address = default.address();
        self.fall_back(key, default);
        address
    }

    /// Records the default of a key that was not set.
    pub(crate) fn fall_back(&self, key: &str, default: Value) {
        self.defaults.borrow_mut().insert(key.to_owned(), default);
    }

    /// All values that were set, and the defaults of keys that were read but not set.
    pub(crate) fn all(&self) -> Vec<(String, Value, Place)> {
        let given = self.given.iter();
        let given = given.map(|(key, (value, place))| (key.clone(), value.clone(), place.clone()));
        let defaults = self.defaults.borrow();
        let defaults = defaults
            .iter()
            .filter(|(key, _)| !self.given.contains_key(*key))
            .map(|(key, value)| (key.clone(), value.clone(), Place::Default));
        given.chain(defaults).collect()
    }

    /// The rest of each key that starts with `prefix`, with its value.
    pub(crate) fn under<'a>(
        &'a self,
        prefix: &'a str,
    ) -> impl Iterator<Item = (&'a str, &'a Value)> {
        self.given
            .range(prefix.to_owned()..)
            .map_while(move |(key, (value, _))| Some((key.strip_prefix(prefix)?, value)))
    }
}
