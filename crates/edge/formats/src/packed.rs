//! Values of which a file can have millions.

use std::marker::PhantomData;

use serde::de::{DeserializeOwned, Error as _};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// A value that is read and written like a `T`, and kept as JSON in between, which takes a fraction of the memory.
#[derive(Debug)]
pub struct Packed<T> {
    json: Box<[u8]>,
    kind: PhantomData<fn() -> T>,
}

impl<T: DeserializeOwned> Packed<T> {
    /// The value.
    pub fn unpack(&self) -> T {
        serde_json::from_slice(&self.json).expect("a value of this type has written the JSON")
    }

    /// The size of the JSON in bytes.
    pub fn bytes(&self) -> usize {
        self.json.len()
    }
}

impl<'de, T: Serialize + Deserialize<'de>> Deserialize<'de> for Packed<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let json = serde_json::to_vec(&T::deserialize(deserializer)?).map_err(D::Error::custom)?;
        Ok(Self {
            // A copy, because the allocator keeps the spare capacity of a block that shrinks by less than half.
            json: json.as_slice().into(),
            kind: PhantomData,
        })
    }
}

impl<T: Serialize + DeserializeOwned> Serialize for Packed<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.unpack().serialize(serializer)
    }
}
