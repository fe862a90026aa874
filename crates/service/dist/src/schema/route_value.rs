//! What a route's value says about its receiver, for both kinds of rows.

use std::num::NonZeroU32;

use bifrust_model::SubscriptionOptions;
use bifrust_model::record::RecordError;
use bytes::Bytes;

use super::inbox_route::InboxRoute;
use super::live_route::LiveRoute;
use super::route_key;

/// The part of a route's value that matching needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RouteValue {
    /// The connection shards of a node that have sessions for the filter, as a bit mask.
    Shards(u64),
    /// The options of a session's subscription.
    Options(SubscriptionOptions),
}

impl RouteValue {
    /// Decodes a row's value. `end` is the part of the row's key after the filter's levels.
    pub(crate) fn decode(end: &[u8], value: Bytes) -> Result<Self, RecordError> {
        if route_key::is_live(end) {
            Ok(Self::Shards(LiveRoute::decode(value)?.mask()))
        } else {
            Ok(Self::Options(InboxRoute::decode(value)?.options))
        }
    }

    /// The value as a number, which is small for few shards and for options without an identifier.
    pub(crate) fn pack(self) -> u64 {
        match self {
            Self::Shards(mask) => mask,
            Self::Options(options) => pack_options(&options),
        }
    }

    /// Decodes the result of [`Self::pack`].
    pub(crate) fn unpack(end: &[u8], packed: u64) -> Result<Self, RecordError> {
        if route_key::is_live(end) {
            Ok(Self::Shards(packed))
        } else {
            unpack_options(packed).map(Self::Options)
        }
    }
}

/// What a search for one route accepts as its value.
#[derive(Clone, Copy)]
pub(crate) enum Wanted {
    Value(RouteValue),
    Options(fn(&SubscriptionOptions) -> bool),
}

impl Wanted {
    /// `packed` is the result of [`RouteValue::pack`].
    pub(crate) fn accepts(self, packed: u64) -> bool {
        match self {
            Self::Value(value) => value.pack() == packed,
            Self::Options(accepts) => unpack_options(packed).is_ok_and(|it| accepts(&it)),
        }
    }
}

/// Encodes options as a number, which is small for options without an identifier. Answers to other
/// nodes contain this number, so its format must not change.
fn pack_options(options: &SubscriptionOptions) -> u64 {
    let id = options.id.map_or(0, NonZeroU32::get);
    u64::from(id) << 8 | u64::from(options.flags())
}

/// Decodes the result of [`pack_options`].
fn unpack_options(packed: u64) -> Result<SubscriptionOptions, RecordError> {
    let id = u32::try_from(packed >> 8).map(NonZeroU32::new);
    let options = id.ok().and_then(|id| {
        let flags = (packed & 0xFF) as u8;
        SubscriptionOptions::from_flags(flags, id)
    });
    options.ok_or(RecordError::Invalid("subscription options"))
}

#[cfg(test)]
mod tests {
    use bifrust_model::Hlc;
    use proptest::prelude::*;

    use super::super::inbox_route::tests::options;
    use super::*;

    proptest! {
        #[test]
        fn packed_options_read_back(options in options()) {
            let end = [1, 2, b'c'];
            let row = InboxRoute { options, stamp: Hlc(7) }.encode();
            let value = RouteValue::decode(&end, row).unwrap();
            prop_assert_eq!(value, RouteValue::Options(options));
            prop_assert_eq!(RouteValue::unpack(&end, value.pack()).unwrap(), value);
        }

        #[test]
        fn packed_shards_read_back(mask: u64) {
            let value = RouteValue::Shards(mask);
            prop_assert_eq!(RouteValue::unpack(&[1, 1], value.pack()).unwrap(), value);
        }
    }
}
