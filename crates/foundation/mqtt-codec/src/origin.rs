//! The origin of a message: the user properties that carry it, and the record from which a broker makes them.
//!
//! A message's type has no room for the record, so it stands before the forwarded properties, wherever these are stored
//! or sent between nodes. Its first byte is no property identifier, so no client can send a record.
//!
//! ```text
//! 0xFF | id: 16 bytes | time: 8 bytes | length of the user: 2 bytes | user | forwarded properties
//! ```

use bytes::{BufMut as _, Bytes, BytesMut};

/// The user property by which a SUBSCRIBE asks for origins, and by which CONNACK offers them.
pub const REQUEST: (&str, &str) = ("bifrust-origin", "true");

/// The name of the user property with the message's id: 32 hexadecimal digits.
pub const ID: &str = "bifrust-id";
/// The same for the time at which the broker accepted the message, in RFC 3339.
pub const TIME: &str = "bifrust-time";
/// The same for the publisher's client identifier.
pub const CLIENT_ID: &str = "bifrust-client-id";
/// The same for the publisher's user. It is left out if there is none.
pub const USER: &str = "bifrust-user";
/// All four names.
pub const NAMES: [&str; 4] = [ID, TIME, CLIENT_ID, USER];

const MARK: u8 = 0xFF;
const HEAD_BYTES: usize = 1 + 16 + 8 + 2;

/// What a broker records when it accepts a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Record<'a> {
    /// The message's id.
    pub id: u128,
    /// Milliseconds since 1970.
    pub time_ms: u64,
    /// The publisher's user.
    pub user: Option<&'a str>,
}

impl Record<'_> {
    /// The record, followed by `forward`. A user that is too long for a property is left out.
    pub fn before(&self, forward: &[u8]) -> Bytes {
        let user = self.user.unwrap_or_default();
        let (len, user) = u16::try_from(user.len()).map_or((0, ""), |len| (len, user));
        let mut out = BytesMut::with_capacity(HEAD_BYTES + user.len() + forward.len());
        out.put_u8(MARK);
        out.put_u128(self.id);
        out.put_u64(self.time_ms);
        out.put_u16(len);
        out.put_slice(user.as_bytes());
        out.put_slice(forward);
        out.freeze()
    }
}

/// Divides the properties of a message into its record, if it has a valid one, and the forwarded properties.
#[inline]
pub fn split(properties: &[u8]) -> (Option<Record<'_>>, &[u8]) {
    match properties {
        [MARK, rest @ ..] => read(rest).map_or((None, properties), |(it, rest)| (Some(it), rest)),
        _ => (None, properties),
    }
}

fn read(bytes: &[u8]) -> Option<(Record<'_>, &[u8])> {
    let (id, rest) = bytes.split_first_chunk()?;
    let (time_ms, rest) = rest.split_first_chunk()?;
    let (len, rest) = rest.split_first_chunk()?;
    let (user, forward) = rest.split_at_checked(u16::from_be_bytes(*len).into())?;
    let record = Record {
        id: u128::from_be_bytes(*id),
        time_ms: u64::from_be_bytes(*time_ms),
        user: Some(str::from_utf8(user).ok()?).filter(|user| !user.is_empty()),
    };
    Some((record, forward))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::validate_forward;

    proptest! {
        #[test]
        fn a_record_survives_and_no_client_can_send_one(
            id: u128, time_ms: u64, user in proptest::option::of("\\PC{1,9}"), forward: Vec<u8>,
        ) {
            let record = Record { id, time_ms, user: user.as_deref() };
            let properties = record.before(&forward);
            prop_assert_eq!(split(&properties), (Some(record), &forward[..]));
            prop_assert!(validate_forward(&properties).is_err());
        }

        #[test]
        fn a_cut_record_is_none_and_leaves_invalid_properties(len in 1..HEAD_BYTES + 4) {
            let whole = Record { id: 1, time_ms: 2, user: Some("user") }.before(&[]);
            let (record, forward) = split(&whole[..len]);
            prop_assert!(record.is_none() && validate_forward(forward).is_err());
        }
    }
}
