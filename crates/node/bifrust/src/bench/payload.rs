//! Payloads: a head with publisher, message number and time, and the content that follows it.

use std::cell::{Cell, OnceCell};
use std::time::{Duration, Instant};

use bytes::{BufMut, Bytes, BytesMut};
use clap::ValueEnum;

/// Minimum size of a payload in bytes.
pub(super) const BYTES_MIN: usize = 20;

/// Bytes after which generated content repeats. Compression never looks that far back.
const CYCLE_BYTES: usize = 1 << 20;

/// What follows the head of a payload.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Content {
    /// One letter again and again, which compresses to almost nothing.
    Repeated,
    /// Readings in JSON, which compress to about a third.
    Json,
    /// Random bytes, which do not compress, like images or encrypted data.
    Random,
}

/// The source of one kind of content.
struct Cycle {
    bytes: OnceCell<Vec<u8>>,
    position: Cell<usize>,
}

thread_local! {
    static JSON: Cycle = const { Cycle::new() };
    static RANDOM: Cycle = const { Cycle::new() };
}

impl Cycle {
    const fn new() -> Self {
        Self {
            bytes: OnceCell::new(),
            position: Cell::new(0),
        }
    }

    /// Fills `payload` up to `size`, and continues where the previous payload ended.
    fn fill(&self, payload: &mut BytesMut, size: usize, generate: fn() -> Vec<u8>) {
        let bytes = self.bytes.get_or_init(generate);
        while payload.len() < size {
            let start = self.position.get();
            let end = bytes.len().min(start + size - payload.len());
            payload.put_slice(&bytes[start..end]);
            self.position.set(end % bytes.len());
        }
    }
}

fn random_bytes() -> Vec<u8> {
    let mut bytes = vec![0; CYCLE_BYTES];
    fastrand::Rng::with_seed(1).fill(&mut bytes);
    bytes
}

fn readings() -> Vec<u8> {
    let (mut text, mut random) = (String::new(), fastrand::Rng::with_seed(1));
    let mut time = 1_800_000_000_000_u64;
    while text.len() < CYCLE_BYTES {
        time += random.u64(..1000);
        let (sensor, value) = (random.u8(..), random.f32() * 100.0);
        text += &format!(
            r#"{{"time":{time},"sensor":"line-1/{sensor}","value":{value:.2},"unit":"°C"}},"#
        );
    }
    text.into_bytes()
}

/// The head of a payload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Stamp {
    /// Index of the publisher.
    pub(super) publisher: u32,
    /// The publisher's message number, from 0.
    pub(super) sequence: u64,
    /// Nanoseconds since the run began.
    pub(super) sent_ns: u64,
}

impl Stamp {
    /// A payload of `size` bytes that begins with this stamp.
    pub(super) fn payload(self, size: usize, content: Content) -> Bytes {
        let mut bytes = BytesMut::with_capacity(size);
        bytes.put_u32(self.publisher);
        bytes.put_u64(self.sequence);
        bytes.put_u64(self.sent_ns);
        match content {
            Content::Repeated => bytes.resize(size.max(BYTES_MIN), b'x'),
            Content::Json => JSON.with(|it| it.fill(&mut bytes, size, readings)),
            Content::Random => RANDOM.with(|it| it.fill(&mut bytes, size, random_bytes)),
        }
        bytes.freeze()
    }

    /// Reads the stamp at the start of a payload; `None` if the payload is too short for one.
    pub(super) fn of(payload: &[u8]) -> Option<Self> {
        let (publisher, rest) = payload.split_first_chunk::<4>()?;
        let (sequence, rest) = rest.split_first_chunk::<8>()?;
        let (sent_ns, _) = rest.split_first_chunk::<8>()?;
        Some(Self {
            publisher: u32::from_be_bytes(*publisher),
            sequence: u64::from_be_bytes(*sequence),
            sent_ns: u64::from_be_bytes(*sent_ns),
        })
    }

    /// The time since the message was sent.
    pub(super) fn age(self, start: Instant) -> Duration {
        start
            .elapsed()
            .saturating_sub(Duration::from_nanos(self.sent_ns))
    }
}

/// Nanoseconds since `start`.
pub(super) fn nanos_since(start: Instant) -> u64 {
    u64::try_from(start.elapsed().as_nanos()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stamp_survives_its_payload() {
        let stamp = Stamp {
            publisher: 7,
            sequence: 1 << 40,
            sent_ns: 9,
        };
        let payload = stamp.payload(64, Content::Repeated);
        assert_eq!(payload.len(), 64);
        assert_eq!(Stamp::of(&payload), Some(stamp));
        assert_eq!(Stamp::of(&payload[..19]), None);
    }

    #[test]
    fn generated_payloads_have_their_size_and_differ() {
        let stamp = Stamp {
            publisher: 0,
            sequence: 0,
            sent_ns: 0,
        };
        for content in [Content::Json, Content::Random] {
            for size in [64, 3 * CYCLE_BYTES + 1] {
                let [first, second] = [(); 2].map(|()| stamp.payload(size, content));
                assert_eq!((first.len(), Stamp::of(&first)), (size, Some(stamp)));
                assert!(first != second, "{content:?}, {size} bytes");
            }
        }
    }
}
