//! Messages between the replicas of a range, in a format of our own. The `raft` crate never parses
//! bytes that another node sent, and sees only messages whose parts are consistent.

use bifrust_model::record::{self, RecordError};
use bytes::Bytes;
use raft::eraftpb::{Message as RaftMessage, MessageType};

use super::entry::{body, entry, is_change};
use super::range_state::{RangeQuestion, RangeState};
use super::retention::{Copying, Retention};
use crate::check::DigestReport;

const VERSION: u8 = 1;

/// Context that `raft` puts into a vote request if the leader asked for the election.
const TRANSFER: &[u8] = b"CampaignTransfer";

/// Most log entries in one message; a leader sends fewer.
pub(super) const ENTRIES_MAX: usize = 65_536;

/// Highest accepted term and index. Real ones never come near it, and sums of larger ones could
/// overflow.
const NUMBER_MAX: u64 = 1 << 62;

/// A message from one replica to another of the same range.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Message {
    /// Id of the range.
    #[prost(uint64, tag = "1")]
    pub range: u64,
    /// Id of the receiving replica.
    #[prost(uint64, tag = "2")]
    pub to: u64,
    /// Id of the sending replica.
    #[prost(uint64, tag = "3")]
    pub from: u64,
    /// Term of the sender; in a vote request, the term of the election.
    #[prost(uint64, tag = "4")]
    pub term: u64,
    /// Kind and content of the message.
    #[prost(
        oneof = "Body",
        tags = "5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15, 16, 17, 21, 22, 23, 24, 25, 26, 27"
    )]
    pub body: Option<Body>,
}

/// Kinds of messages.
#[derive(Clone, PartialEq, prost::Oneof)]
pub enum Body {
    /// Leader to follower: log entries.
    #[prost(message, tag = "5")]
    Append(Append),
    /// Follower to leader: the entries were added, and the logs match up to an index.
    #[prost(message, tag = "6")]
    AppendAccepted(AppendAccepted),
    /// Follower to leader: the entries do not fit the log.
    #[prost(message, tag = "7")]
    AppendRejected(AppendRejected),
    /// Leader to follower: heartbeat.
    #[prost(message, tag = "8")]
    Heartbeat(Heartbeat),
    /// Follower to leader: answer to a heartbeat.
    #[prost(message, tag = "9")]
    HeartbeatReply(Heartbeat),
    /// Candidate to voter: request for a vote or a pre-vote.
    #[prost(message, tag = "10")]
    RequestVote(RequestVote),
    /// Voter to candidate: the vote.
    #[prost(message, tag = "11")]
    Vote(Vote),
    /// Leader to follower: the entries that you lack were cut; fetch a snapshot.
    #[prost(message, tag = "12")]
    SnapshotNeeded(Position),
    /// Leader to follower: start an election now, to take over leadership.
    #[prost(message, tag = "13")]
    TimeoutNow(TimeoutNow),
    /// Follower to leader: send the next piece of the snapshot.
    #[prost(message, tag = "14")]
    Fetch(Fetch),
    /// Leader to follower: a piece of a snapshot.
    #[prost(message, tag = "15")]
    Piece(Piece),
    /// Replica to node: open a replica of the range.
    #[prost(message, tag = "16")]
    Join(Join),
    /// Voter to former replica: the range no longer includes you.
    #[prost(message, tag = "17")]
    Excluded(Excluded),
    /// Leader to follower: there is no traffic; sleep if your log ends at the same position.
    #[prost(message, tag = "21")]
    Sleep(Position),
    /// Follower to leader: my log ends there, and I sleep.
    #[prost(message, tag = "22")]
    Asleep(Position),
    /// Node to node: heartbeat for all sleeping ranges together.
    #[prost(message, tag = "23")]
    NodeHeartbeat(NodeHeartbeat),
    /// Node to node: what is the state of the range on your node?
    #[prost(message, tag = "24")]
    RangeQuestion(RangeQuestion),
    /// Node to node: the state of the range.
    #[prost(message, tag = "25")]
    RangeState(RangeState),
    /// Node to node: the digest of a replica's rows.
    #[prost(message, tag = "26")]
    DigestReport(DigestReport),
    /// Follower to leader: my copy is under way, and I will need the entries after it.
    #[prost(message, tag = "27")]
    Copying(Copying),
}

/// Position of an entry in a log.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct Position {
    /// Index of the entry; 0: before the first one.
    #[prost(uint64, tag = "1")]
    pub index: u64,
    /// Term of the entry.
    #[prost(uint64, tag = "2")]
    pub term: u64,
}

/// Entries of the leader's log.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Append {
    /// Position of the entry before them.
    #[prost(message, required, tag = "1")]
    pub after: Position,
    /// The leader's commit index.
    #[prost(uint64, tag = "2")]
    pub commit: u64,
    /// Consecutive entries.
    #[prost(message, repeated, tag = "3")]
    pub entries: Vec<Sent>,
}

/// A log entry in a message. Its index follows from its place in the list.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Sent {
    /// Term in which the entry was proposed.
    #[prost(uint64, tag = "1")]
    pub term: u64,
    /// Whether the entry changes the replicas of the range.
    #[prost(bool, tag = "2")]
    pub is_change: bool,
    /// Content of the entry, as the log stores it.
    #[prost(bytes = "bytes", tag = "3")]
    pub body: Bytes,
}

/// Answer to entries that were added to the log.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub struct AppendAccepted {
    /// Last index up to which the logs match.
    #[prost(uint64, tag = "1")]
    pub index: u64,
    /// The sender's commit index.
    #[prost(uint64, tag = "2")]
    pub commit: u64,
}

/// Answer to entries that do not fit the log.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub struct AppendRejected {
    /// Index of the entry that was not found.
    #[prost(uint64, tag = "1")]
    pub index: u64,
    /// Position up to which the logs may match.
    #[prost(message, required, tag = "2")]
    pub hint: Position,
    /// The sender's commit index.
    #[prost(uint64, tag = "3")]
    pub commit: u64,
}

/// A heartbeat, or the answer to it.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub struct Heartbeat {
    /// The leader's commit index, at most the last index that the receiver has.
    #[prost(uint64, tag = "1")]
    pub commit: u64,
    /// Number of the reads that wait for a quorum to confirm the leader; 0: none.
    #[prost(uint64, tag = "2")]
    pub reads: u64,
    /// Which applied entries the receiver should hold.
    #[prost(message, optional, tag = "3")]
    pub retention: Option<Retention>,
}

/// A request for a vote.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub struct RequestVote {
    /// Pre-vote: asks whether the receiver would vote, and changes no term.
    #[prost(bool, tag = "1")]
    pub is_pre_vote: bool,
    /// Whether the leader asked for the election.
    #[prost(bool, tag = "2")]
    pub is_transfer: bool,
    /// Position of the candidate's last log entry.
    #[prost(message, required, tag = "3")]
    pub last: Position,
    /// Position of the last entry that the candidate knows to be committed.
    #[prost(message, required, tag = "4")]
    pub commit: Position,
}

/// A vote.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub struct Vote {
    /// Whether this answers a pre-vote.
    #[prost(bool, tag = "1")]
    pub is_pre_vote: bool,
    /// Whether the vote is granted.
    #[prost(bool, tag = "2")]
    pub is_granted: bool,
    /// Position of the last entry that the voter knows to be committed; set in refusals only.
    #[prost(message, required, tag = "3")]
    pub commit: Position,
}

/// Asks a follower to start an election; has no content.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub struct TimeoutNow {}

/// Asks for a piece of a snapshot.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub struct Fetch {
    /// Id of the snapshot, chosen by the replica that receives it.
    #[prost(uint64, tag = "1")]
    pub snapshot: u64,
    /// Number of the piece, from 0. The last piece may be requested again.
    #[prost(uint64, tag = "2")]
    pub number: u64,
}

/// A piece of a snapshot.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Piece {
    /// The request that this answers.
    #[prost(message, required, tag = "1")]
    pub fetch: Fetch,
    /// Position of the last entry whose changes are in the rows.
    #[prost(message, required, tag = "2")]
    pub applied: Position,
    /// Record of the range's descriptor as of that entry.
    #[prost(bytes = "bytes", tag = "6")]
    pub descriptor: Bytes,
    /// The rows in key order, as an encoded list.
    #[prost(bytes = "bytes", tag = "3")]
    pub rows: Bytes,
    /// Checksum of `rows`.
    #[prost(fixed64, tag = "4")]
    pub checksum: u64,
    /// Whether this is the last piece.
    #[prost(bool, tag = "5")]
    pub is_last: bool,
}

/// Asks a node to open a replica.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Join {
    /// Service of the range.
    #[prost(string, tag = "1")]
    pub service: String,
    /// Record of the range's descriptor, as the sender knows it.
    #[prost(bytes = "bytes", tag = "2")]
    pub descriptor: Bytes,
}

/// Tells a replica that the range no longer includes it. It deletes its rows once a majority of the
/// voters has said so.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Excluded {
    /// Record of the range's descriptor without the replica. It is durable on the sender's node.
    #[prost(bytes = "bytes", tag = "1")]
    pub descriptor: Bytes,
}

/// A heartbeat from node to node.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct NodeHeartbeat {
    /// Hash of the sleeping ranges for which the sender relies on the receiver. The receiver
    /// compares it with its own.
    #[prost(fixed64, tag = "1")]
    pub ranges: u64,
}

impl Message {
    /// A heartbeat from node to node.
    pub(crate) fn node_heartbeat(node_heartbeat: NodeHeartbeat) -> Self {
        Self {
            body: Some(Body::NodeHeartbeat(node_heartbeat)),
            ..Self::default()
        }
    }

    /// Encodes the message.
    pub fn encode(&self) -> Bytes {
        record::encode(VERSION, self)
    }

    /// Decodes a message. Its log entries share the memory of `bytes`.
    pub fn decode(bytes: Bytes) -> Result<Self, RecordError> {
        let message: Self = record::decode(bytes, VERSION)?;
        message.check()?;
        Ok(message)
    }

    /// Checks what can be checked without the receiver's log.
    fn check(&self) -> Result<(), RecordError> {
        let invalid = |what| Err(RecordError::Invalid(what));
        if let Some(Body::NodeHeartbeat(node_heartbeat)) = self.body {
            return if *self == Self::node_heartbeat(node_heartbeat) {
                Ok(())
            } else {
                invalid("node heartbeat that names a range")
            };
        }
        if let Some(Body::RangeQuestion(_) | Body::RangeState(_) | Body::DigestReport(_)) =
            self.body
        {
            return match (self.from, self.to, self.term) {
                (0, 0, 0) => Ok(()),
                _ => invalid("question about a range that names a replica"),
            };
        }
        if self.from == 0 || self.to == 0 || self.from == self.to {
            return invalid("sender or receiver");
        }
        // A replica can learn which replicas the range has before it has a term.
        let needs_term = !matches!(self.body, Some(Body::Join(_) | Body::Excluded(_)));
        if (needs_term && self.term == 0) || self.term.max(self.largest()) > NUMBER_MAX {
            return invalid("term or index");
        }
        match &self.body {
            None => invalid("message of an unknown kind"),
            Some(Body::Append(append)) => append.check(self.term),
            Some(Body::RequestVote(ask)) if !ask.last.is_possible(self.term) => {
                invalid("last entry")
            }
            Some(
                Body::RequestVote(RequestVote { commit, .. }) | Body::Vote(Vote { commit, .. }),
            ) if !commit.is_possible(self.term) => invalid("committed entry"),
            Some(Body::Sleep(last) | Body::Asleep(last)) if !last.is_possible(self.term) => {
                invalid("position of the last log entry")
            }
            Some(Body::SnapshotNeeded(applied) | Body::Piece(Piece { applied, .. }))
                if applied.index == 0 || !applied.is_possible(self.term) =>
            {
                invalid("position of a snapshot")
            }
            Some(_) => Ok(()),
        }
    }
}

impl Message {
    /// The largest index in the message.
    fn largest(&self) -> u64 {
        match self.body.as_ref() {
            Some(Body::Append(append)) => append.after.index.max(append.commit),
            Some(Body::AppendAccepted(appended)) => appended.index.max(appended.commit),
            Some(Body::AppendRejected(differs)) => {
                let index = differs.index.max(differs.hint.index);
                index.max(differs.commit)
            }
            Some(Body::Heartbeat(heartbeat) | Body::HeartbeatReply(heartbeat)) => heartbeat.commit,
            Some(Body::RequestVote(ask)) => ask.last.index.max(ask.commit.index),
            Some(Body::Vote(vote)) => vote.commit.index,
            Some(
                Body::SnapshotNeeded(position) | Body::Sleep(position) | Body::Asleep(position),
            ) => position.index,
            Some(Body::Piece(piece)) => piece.applied.index.max(piece.fetch.number),
            Some(Body::Fetch(fetch)) => fetch.number,
            Some(
                Body::TimeoutNow(_)
                | Body::Copying(_)
                | Body::Join(_)
                | Body::Excluded(_)
                | Body::NodeHeartbeat(_),
            )
            | None => 0,
            Some(Body::RangeQuestion(_) | Body::RangeState(_) | Body::DigestReport(_)) => 0,
        }
    }
}

impl Append {
    fn check(&self, term: u64) -> Result<(), RecordError> {
        if self.entries.len() > ENTRIES_MAX {
            return Err(RecordError::Invalid("too many entries"));
        }
        let terms = self.entries.iter().map(|entry| entry.term);
        let mut before = self.after.term;
        for next in terms.chain([term]) {
            if next < before {
                return Err(RecordError::Invalid("entries whose terms decrease"));
            }
            before = next;
        }
        if self.entries.iter().any(|entry| entry.term == 0) || !self.after.is_possible(term) {
            return Err(RecordError::Invalid("entry without a term"));
        }
        Ok(())
    }
}

impl Position {
    /// Whether a log of this term can contain the position.
    fn is_possible(self, term: u64) -> bool {
        (self.index == 0) == (self.term == 0) && self.term <= term
    }
}

/// Converts a message for the `raft` crate; `None` if it does not concern the crate.
pub(super) fn to_raft(message: Message) -> Option<RaftMessage> {
    let mut raft = RaftMessage {
        to: message.to,
        from: message.from,
        term: message.term,
        ..RaftMessage::default()
    };
    raft.msg_type = match message.body? {
        Body::Append(append) => {
            raft.index = append.after.index;
            raft.log_term = append.after.term;
            raft.commit = append.commit;
            let entries = (append.after.index + 1..).zip(append.entries);
            raft.entries = entries
                .map(|(index, sent)| entry(index, sent.term, sent.is_change, sent.body))
                .collect();
            MessageType::MsgAppend
        }
        Body::AppendAccepted(appended) => {
            raft.index = appended.index;
            raft.commit = appended.commit;
            MessageType::MsgAppendResponse
        }
        Body::AppendRejected(differs) => {
            raft.reject = true;
            raft.index = differs.index;
            raft.reject_hint = differs.hint.index;
            raft.log_term = differs.hint.term;
            raft.commit = differs.commit;
            MessageType::MsgAppendResponse
        }
        Body::Heartbeat(heartbeat) => {
            raft.commit = heartbeat.commit;
            raft.context = context(heartbeat.reads);
            MessageType::MsgHeartbeat
        }
        Body::HeartbeatReply(heartbeat) => {
            raft.commit = heartbeat.commit;
            raft.context = context(heartbeat.reads);
            MessageType::MsgHeartbeatResponse
        }
        Body::RequestVote(ask) => {
            raft.index = ask.last.index;
            raft.log_term = ask.last.term;
            raft.commit = ask.commit.index;
            raft.commit_term = ask.commit.term;
            if ask.is_transfer {
                raft.context = Bytes::from_static(TRANSFER);
            }
            if ask.is_pre_vote {
                MessageType::MsgRequestPreVote
            } else {
                MessageType::MsgRequestVote
            }
        }
        Body::Vote(vote) => {
            raft.reject = !vote.is_granted;
            raft.commit = vote.commit.index;
            raft.commit_term = vote.commit.term;
            if vote.is_pre_vote {
                MessageType::MsgRequestPreVoteResponse
            } else {
                MessageType::MsgRequestVoteResponse
            }
        }
        Body::TimeoutNow(_) => MessageType::MsgTimeoutNow,
        Body::SnapshotNeeded(_)
        | Body::Fetch(_)
        | Body::Piece(_)
        | Body::Copying(_)
        | Body::Join(_)
        | Body::Excluded(_) => {
            return None;
        }
        Body::Sleep(_) | Body::Asleep(_) | Body::NodeHeartbeat(_) => return None,
        Body::RangeQuestion(_) | Body::RangeState(_) | Body::DigestReport(_) => return None,
    };
    Some(raft)
}

/// Whether the entries of a message follow its index without a gap. Our format has no indexes of
/// entries, so the receiver would store any others in the wrong place.
pub(super) fn is_consecutive(raft: &RaftMessage) -> bool {
    let mut expected = (raft.index + 1..).zip(&raft.entries);
    expected.all(|(index, entry)| entry.index == index)
}

/// Converts a message from the `raft` crate; `None` for kinds that replicas do not send each other,
/// since proposals and reads are made at the leader.
pub(super) fn from_raft(range: u64, mut raft: RaftMessage) -> Option<Message> {
    let commit = Position {
        index: raft.commit,
        term: raft.commit_term,
    };
    let log = Position {
        index: raft.index,
        term: raft.log_term,
    };
    let heartbeat = Heartbeat {
        commit: raft.commit,
        reads: reads(&raft.context),
        retention: None,
    };
    let body = match raft.msg_type {
        MessageType::MsgAppend => Body::Append(Append {
            after: log,
            commit: raft.commit,
            entries: raft.take_entries().iter().map(sent).collect(),
        }),
        MessageType::MsgAppendResponse if raft.reject => Body::AppendRejected(AppendRejected {
            index: raft.index,
            hint: Position {
                index: raft.reject_hint,
                term: raft.log_term,
            },
            commit: raft.commit,
        }),
        MessageType::MsgAppendResponse => Body::AppendAccepted(AppendAccepted {
            index: raft.index,
            commit: raft.commit,
        }),
        MessageType::MsgHeartbeat => Body::Heartbeat(heartbeat),
        MessageType::MsgHeartbeatResponse => Body::HeartbeatReply(heartbeat),
        kind @ (MessageType::MsgRequestVote | MessageType::MsgRequestPreVote) => {
            Body::RequestVote(RequestVote {
                is_pre_vote: kind == MessageType::MsgRequestPreVote,
                is_transfer: raft.context == TRANSFER,
                last: log,
                commit,
            })
        }
        kind @ (MessageType::MsgRequestVoteResponse | MessageType::MsgRequestPreVoteResponse) => {
            Body::Vote(Vote {
                is_pre_vote: kind == MessageType::MsgRequestPreVoteResponse,
                is_granted: !raft.reject,
                commit,
            })
        }
        MessageType::MsgSnapshot => {
            let metadata = raft.get_snapshot().get_metadata();
            Body::SnapshotNeeded(Position {
                index: metadata.index,
                term: metadata.term,
            })
        }
        MessageType::MsgTimeoutNow => Body::TimeoutNow(TimeoutNow {}),
        _ => return None,
    };
    Some(Message {
        range,
        to: raft.to,
        from: raft.from,
        term: raft.term,
        body: Some(body),
    })
}

fn sent(entry: &raft::eraftpb::Entry) -> Sent {
    Sent {
        term: entry.term,
        is_change: is_change(entry),
        body: body(entry),
    }
}

/// Reads are numbered; `raft` carries the number as bytes.
pub(super) fn context(reads: u64) -> Bytes {
    match reads {
        0 => Bytes::new(),
        reads => Bytes::copy_from_slice(&reads.to_be_bytes()),
    }
}

pub(super) fn reads(context: &[u8]) -> u64 {
    <[u8; 8]>::try_from(context).map_or(0, u64::from_be_bytes)
}
