//! Frames of commands and their answers on the wire.

#[cfg(feature = "testing")]
use bifrust_model::fuzz::check_record;
use bifrust_model::record::{self, RecordError};
use bytes::Bytes;

use crate::sender::{Frame, WINDOW_COMMANDS};
use crate::stream::{Mark, Span, StreamId};
use crate::{ExecuteError, RangeId, Wire};

const VERSION: u8 = 1;

#[derive(Clone, PartialEq, prost::Message)]
struct FrameRecord {
    #[prost(uint64, tag = "1")]
    range: u64,
    #[prost(fixed64, tag = "2")]
    stream: u64,
    #[prost(message, repeated, tag = "3")]
    commands: Vec<CommandRecord>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct CommandRecord {
    #[prost(uint64, tag = "1")]
    number: u64,
    #[prost(uint64, tag = "2")]
    after: u64,
    #[prost(bytes = "bytes", tag = "3")]
    first_key: Bytes,
    /// Missing if the command touches one key.
    #[prost(bytes = "bytes", optional, tag = "4")]
    last_key: Option<Bytes>,
    #[prost(bytes = "bytes", tag = "5")]
    command: Bytes,
}

#[derive(Clone, PartialEq, prost::Message)]
struct AnswerRecord {
    #[prost(message, repeated, tag = "1")]
    outcomes: Vec<OutcomeRecord>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct OutcomeRecord {
    /// 0: the command was applied, and this is its reply.
    #[prost(uint32, tag = "1")]
    refusal: u32,
    #[prost(bytes = "bytes", tag = "2")]
    reply: Bytes,
}

/// Numbers on the wire; they must not change.
const REFUSALS: [(ExecuteError, u32); 9] = [
    (ExecuteError::Busy, 1),
    (ExecuteError::Full, 2),
    (ExecuteError::TooLarge, 3),
    (ExecuteError::NotLeader, 4),
    (ExecuteError::Elsewhere, 5),
    (ExecuteError::Stopping, 6),
    (ExecuteError::OutOfOrder, 7),
    (ExecuteError::AppliedBefore, 8),
    (ExecuteError::Unknown, 9),
];

/// The commands of a frame, as a node receives them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Received {
    pub(crate) range: RangeId,
    pub(crate) commands: Vec<(Mark, Span, Bytes)>,
}

pub(super) fn encode(frame: &Frame) -> Bytes {
    encode_commands(frame.range, &frame.commands)
}

fn encode_commands(range: RangeId, commands: &[(Mark, Span, Bytes)]) -> Bytes {
    let command = |(mark, keys, command): &(Mark, Span, Bytes)| CommandRecord {
        number: mark.number,
        after: mark.after,
        first_key: keys.first.clone(),
        last_key: (keys.last != keys.first).then(|| keys.last.clone()),
        command: command.clone(),
    };
    let record = FrameRecord {
        range: range.0,
        stream: commands.first().map_or(0, |(mark, ..)| mark.stream.0),
        commands: commands.iter().map(command).collect(),
    };
    record::encode(VERSION, &record)
}

pub(crate) fn decode(bytes: Bytes) -> Result<Received, RecordError> {
    let record: FrameRecord = record::decode(bytes, VERSION)?;
    if record.commands.len() > WINDOW_COMMANDS {
        return Err(RecordError::Invalid("frame with too many commands"));
    }
    let stream = StreamId(record.stream);
    let command = |one: CommandRecord| {
        let mark = Mark {
            stream,
            number: one.number,
            after: one.after,
        };
        let keys = Span {
            last: one.last_key.unwrap_or_else(|| one.first_key.clone()),
            first: one.first_key,
        };
        // A slice would keep the whole frame, and the link's read buffer, in memory for as long as
        // the log or a connection keeps the command.
        (mark, keys, Bytes::copy_from_slice(&one.command))
    };
    Ok(Received {
        range: RangeId(record.range),
        commands: record.commands.into_iter().map(command).collect(),
    })
}

pub(crate) fn encode_outcomes<R: Wire>(outcomes: &[Result<R, ExecuteError>]) -> Bytes {
    let outcome = |outcome: &Result<R, ExecuteError>| match outcome {
        Ok(reply) => OutcomeRecord {
            refusal: 0,
            reply: reply.encode(),
        },
        Err(why) => OutcomeRecord {
            refusal: (REFUSALS.iter().find(|one| one.0 == *why)).map_or(9, |one| one.1),
            reply: Bytes::new(),
        },
    };
    let outcomes = outcomes.iter().map(outcome).collect();
    record::encode(VERSION, &AnswerRecord { outcomes })
}

pub(super) fn decode_outcomes<R: Wire>(
    bytes: Bytes,
) -> Result<Vec<Result<R, ExecuteError>>, RecordError> {
    let record: AnswerRecord = record::decode(bytes, VERSION)?;
    let outcome = |one: OutcomeRecord| match one.refusal {
        // The command was applied. Only its reply, from a newer version, cannot be read.
        0 => R::decode(one.reply).map_err(|_| ExecuteError::AppliedBefore),
        refusal => {
            let known = REFUSALS.iter().find(|one| one.1 == refusal);
            Err(known.map_or(ExecuteError::Unknown, |one| one.0))
        }
    };
    Ok(record.outcomes.into_iter().map(outcome).collect())
}

/// Fuzz check of frames and answers.
#[cfg(feature = "testing")]
pub(crate) fn check(bytes: &Bytes) {
    check_record(
        bytes,
        |bytes| record::decode::<FrameRecord>(bytes, VERSION),
        |frame| record::encode(VERSION, frame),
    );
    check_record(
        bytes,
        |bytes| record::decode::<AnswerRecord>(bytes, VERSION),
        |answer| record::encode(VERSION, answer),
    );
    if let Ok(received) = decode(bytes.clone()) {
        let again = encode_commands(received.range, &received.commands);
        assert_eq!(decode(again).ok(), Some(received));
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::testing::toy::Text;

    proptest! {
        #[test]
        fn frames_round_trip(
            range: u64, stream: u64,
            commands in proptest::collection::vec(any::<(u64, u64, Vec<u8>, Vec<u8>, Vec<u8>)>(), 1..5),
        ) {
            let command = |(number, after, first, last, command): (u64, u64, Vec<u8>, Vec<u8>, Vec<u8>)| {
                let mark = Mark { stream: StreamId(stream), number, after };
                let keys = Span { first: first.into(), last: last.into() };
                (mark, keys, Bytes::from(command))
            };
            let commands: Vec<_> = commands.into_iter().map(command).collect();
            let received = decode(encode_commands(RangeId(range), &commands)).unwrap();
            prop_assert_eq!(received, Received { range: RangeId(range), commands });
        }

        #[test]
        fn any_bytes_decode_or_give_an_error(bytes: Vec<u8>) {
            check(&Bytes::from([&[VERSION], &bytes[..]].concat()));
        }
    }

    #[test]
    fn outcomes_round_trip() {
        let refused = REFUSALS.iter().map(|one| Err(one.0));
        let outcomes: Vec<_> = refused.chain([Ok(Text("+a".to_owned()))]).collect();
        assert_eq!(
            decode_outcomes(encode_outcomes(&outcomes)).unwrap(),
            outcomes
        );
    }
}
