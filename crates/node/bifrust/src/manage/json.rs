//! Reads JSON in which users have chosen the names of members.
//!
//! `Value`'s own way to deserialize takes an object whose first member is named `$serde_json::private::RawValue` for a
//! message from the library itself. `serde_json::from_value` does so too, where its result contains a `Value`.

use std::fmt;

use serde::de::{Deserialize, Deserializer, MapAccess, SeqAccess, Visitor};
use serde_json::{Map, Value};

/// Parses JSON. No name of a member has a special meaning.
pub(super) fn parse(bytes: &[u8]) -> serde_json::Result<Value> {
    serde_json::from_slice(bytes).map(|Verbatim(value)| value)
}

struct Verbatim(Value);

impl<'de> Deserialize<'de> for Verbatim {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(Builder).map(Self)
    }
}

struct Builder;

impl<'de> Visitor<'de> for Builder {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JSON")
    }

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_bool<E>(self, switch: bool) -> Result<Value, E> {
        Ok(switch.into())
    }

    fn visit_u64<E>(self, number: u64) -> Result<Value, E> {
        Ok(number.into())
    }

    fn visit_i64<E>(self, number: i64) -> Result<Value, E> {
        Ok(number.into())
    }

    fn visit_f64<E>(self, number: f64) -> Result<Value, E> {
        Ok(number.into())
    }

    fn visit_str<E>(self, text: &str) -> Result<Value, E> {
        Ok(text.into())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut array: A) -> Result<Value, A::Error> {
        let mut items = Vec::new();
        while let Some(Verbatim(item)) = array.next_element()? {
            items.push(item);
        }
        Ok(items.into())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut object: A) -> Result<Value, A::Error> {
        let mut members = Map::new();
        while let Some((name, Verbatim(member))) = object.next_entry()? {
            members.insert(name, member);
        }
        Ok(members.into())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Also fails if a dependency turns on `arbitrary_precision`, with which fractions arrive as objects.
    #[test]
    fn every_kind_of_value_is_read() {
        let value = json!({"a": [null, true, u64::MAX, -1, 0.5, "é\n", [], {}]});
        assert_eq!(parse(value.to_string().as_bytes()).unwrap(), value);
        assert!(parse(b"{} x").is_err());
        assert!(parse(&[b'['; 100_000]).is_err());
    }

    #[test]
    fn no_name_is_special() {
        for name in ["RawValue", "Number"].map(|it| format!("$serde_json::private::{it}")) {
            let value = json!([{&name: {}}, {&name: "1"}]);
            assert_eq!(parse(value.to_string().as_bytes()).unwrap(), value);
        }
    }
}
