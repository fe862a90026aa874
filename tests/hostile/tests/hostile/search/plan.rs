//! What a hostile tenant does. All of it is legal, and within the default limits of sizes.

use bifrust_mqtt_codec::Qos;
use fastrand::Rng;

macro_rules! plan {
    ($($(#[doc = $doc:literal])* $field:ident: $kind:ty = $values:expr,)+) => {
        #[derive(Clone, Copy, Debug)]
        pub(super) struct Plan {
            $($(#[doc = $doc])* pub(super) $field: $kind,)+
        }

        impl Plan {
            pub(super) fn random(rng: &mut Rng) -> Self {
                Self { $($field: rng.choice($values).unwrap(),)+ }
            }

            /// Has other random values in about a sixth of the fields.
            pub(super) fn changed(&self, rng: &mut Rng) -> Self {
                let other = Self::random(rng);
                Self { $($field: if rng.u8(..6) == 0 { other.$field } else { self.$field },)+ }
            }
        }
    };
}

/// The form of topic filters.
#[derive(Clone, Copy, Debug)]
pub(super) enum Shape {
    /// Without wildcards. Each matches one topic.
    Exact,
    /// Each has a long row of levels of its own. Only one matches.
    Deep,
    /// They differ in the places of their wildcards, and all match every topic.
    Branching,
}

const BOTH: [bool; 2] = [false, true];
const RARELY: [bool; 4] = [false, false, false, true];

plan! {
    subscribers: usize = [1, 1, 8, 150],
    /// Of each subscriber.
    filters: usize = [1, 1, 40, 4_096],
    shape: Shape = [Shape::Exact, Shape::Deep, Shape::Branching],
    is_shared: bool = BOTH,
    is_persistent: bool = RARELY,
    /// Whether subscribers read. No client ever acknowledges or releases a message.
    reads: bool = [false, true, true],
    /// Whether subscribers come after the messages, and so ask for the retained ones.
    is_late: bool = RARELY,
    /// Whether subscribers lose their connections at the end, all at once.
    leaves: bool = RARELY,
    client_id_bytes: usize = [8, 1_000],
    will_bytes: usize = [0, 0, 60_000],
    /// With 0, the messages come from the API.
    publishers: usize = [0, 1, 1, 30],
    /// Of all publishers together.
    messages: usize = [30, 300, 2_000],
    topics: usize = [1, 2_000],
    /// Added to each topic and filter.
    level_bytes: usize = [0, 0, 3_000],
    payload_bytes: usize = [0, 0, 10_000, 900_000],
    user_properties: usize = [0, 0, 0, 2_000],
    qos: Qos = [Qos::AtMostOnce, Qos::AtLeastOnce, Qos::ExactlyOnce],
    retain: bool = RARELY,
    has_aliases: bool = BOTH,
    /// Each connection ends with this much of a larger packet.
    incomplete_bytes: usize = [0, 0, 60_000, 1_000_000],
    has_traces: bool = RARELY,
    /// Whether the disk stalls when the messages begin.
    is_disk_stalled: bool = RARELY,
}
