//! The encodings that cluster version 7 has added or extended. A value that uses nothing of that version has the same
//! bytes as in version 6, so old rows and log entries still decode.

use bifrust_model::Qos;
use bifrust_model::record::RecordError;
use bytes::BytesMut;

use crate::schema::{Reader, put_byte};
use crate::store::group::{
    Action, Amount, Checkpoint, Declared, EntryNote, GroupCommand, HeadRow, HistoryHead, Import,
    ImportRow, ImportedMessage, KeptPlace, LaneExtension, LaneHistory, LossCount, Losses, Position,
    Returns, RewindProgress, StateExtension, Sweep, SweepPass, Trim,
};
use crate::store::wire::field::{Field, by_kind, in_order};
use crate::{
    AsideNote, AsideReason, Blame, Declaration, Failure, GroupOptions, HistoryCut, Loan,
    PeekPosition, PeekedMessage,
};

/// In the last byte of a declaration: the options follow.
const HAS_OPTIONS: u8 = 2;

/// In the same byte: the declaration is not automatic, and was made or upgraded at cluster version 8 or later.
const IS_UPGRADED: u8 = 4;

/// In a head's number of new publishers, which is much lower: the losses follow. From cluster version 8 on.
const HAS_LOSSES: u32 = 1 << 16;

/// The byte behind the action of a command that tracks origins. It is 1 if the command only has safeguards.
const TRACKS_ORIGINS: u8 = 2;

/// In the QoS of a loan.
const IS_SUSPECT: u8 = 4;

in_order! {
    GroupOptions { drops_oldest, is_paused, sets_aside_refused, ack_timeout_seconds, keep_seconds, keep_bytes; has_old_defaults }
    Losses { counted, marked, last_ms, until_ms, is_draining }
    LossCount { messages, closings }
    Failure { has_timed_out, blame }
    Blame { loan, is_alone }
    AsideNote { reason, member, at_ms }
    Amount { messages, bytes }
    Position { number, offset }
    KeptPlace { offset, at_ms }
    LaneExtension { history, sweep, lasting_from }
    LaneHistory { kept, first_offset, next_offset, newest_ms, rewound_end }
    HistoryHead { kept, rewound, since_ms, cut_by, rewind }
    RewindProgress { stamp, to_ms, next_lane, messages }
    Checkpoint { at_ms, finished_before_ms }
    Trim { before_ms, from_lane, cause, rewind, checkpoints }
    Sweep { expires_ms, paused_until_ms, gaps_end, pass }
    SweepPass { next, stayed }
    Import { source, messages }
    ImportedMessage { entry, hash, aside, message }
    ImportRow { queues, lanes }
    StateExtension { demoted, checkpoints }
    PeekPosition { partition, lane, number }
    PeekedMessage { position, returns, is_withheld, payload_bytes, message }
}

by_kind! {
    EntryNote, "note of an entry" {
        1 => Kept(place)
        2 => Aside(note)
    }
    AsideReason, "reason for setting a message aside" {
        1 => ConnectionEnded
        2 => TimedOut
        3 => Refused(code)
        4 => SessionEnded
    }
    HistoryCut, "cause of a trim" {
        1 => Age
        2 => Size
        3 => Quota
        4 => Disk
        5 => Operator
    }
}

impl Field for Returns {
    fn put(&self, out: &mut BytesMut) {
        self.0.put(out);
    }

    fn take(from: &mut Reader) -> Result<Self, RecordError> {
        u32::take(from).map(Self)
    }
}

/// A command with safeguards has a further byte, and then the fields that its action has gained.
impl Field for GroupCommand {
    fn put(&self, out: &mut BytesMut) {
        self.key.put(out);
        self.now_ms.put(out);
        self.work_max.put(out);
        self.action.put(out);
        if !self.has_safeguards {
            return;
        }
        put_byte(
            out,
            if self.tracks_origins {
                TRACKS_ORIGINS
            } else {
                1
            },
        );
        match &self.action {
            Action::Report { report, .. } => report.outcomes.refused.put(out),
            Action::Leave { leave, .. } => {
                leave.outcomes.refused.put(out);
                leave.failure.put(out);
            }
            Action::Insert(insert) => insert.room.iter().for_each(|room| room.put(out)),
            _ => {}
        }
    }

    fn take(from: &mut Reader) -> Result<Self, RecordError> {
        let (key, now_ms, work_max) = Field::take(from)?;
        let action = Field::take(from)?;
        let rules = if from.is_at_end() { 0 } else { from.u8()? };
        if rules > TRACKS_ORIGINS {
            return Err(RecordError::Invalid("rules of a command"));
        }
        let mut command = Self {
            key,
            now_ms,
            work_max,
            action,
            has_safeguards: rules > 0,
            tracks_origins: rules == TRACKS_ORIGINS,
        };
        match &mut command.action {
            _ if !command.has_safeguards => {}
            Action::Report { report, .. } => report.outcomes.refused = Field::take(from)?,
            Action::Leave { leave, .. } => {
                (leave.outcomes.refused, leave.failure) = Field::take(from)?
            }
            Action::Insert(insert) if !from.is_at_end() => insert.room = Some(Field::take(from)?),
            _ => {}
        }
        Ok(command)
    }
}

impl Field for Declaration {
    fn put(&self, out: &mut BytesMut) {
        self.messages.put(out);
        self.bytes.put(out);
        self.refuses_publishers.put(out);
        self.order.put(out);
        self.partitions.put(out);
        self.max_inflight.put(out);
        self.max_returns.put(out);
        let options = GroupOptions {
            has_old_defaults: false,
            ..self.options
        };
        let flags = match (self.is_automatic, self.options.has_old_defaults) {
            (true, _) => 1,
            (false, true) => 0,
            (false, false) => IS_UPGRADED,
        };
        if options == GroupOptions::NONE {
            return put_byte(out, flags);
        }
        put_byte(out, flags | HAS_OPTIONS);
        options.put(out);
    }

    fn take(from: &mut Reader) -> Result<Self, RecordError> {
        let (messages, bytes, refuses_publishers) = Field::take(from)?;
        let (order, partitions) = Field::take(from)?;
        let (max_inflight, max_returns) = Field::take(from)?;
        let flags = from.u8()?;
        let mut options = match flags & !(1 | IS_UPGRADED) {
            0 => GroupOptions::NONE,
            HAS_OPTIONS => Field::take(from)?,
            _ => return Err(RecordError::Invalid("flags of a declaration")),
        };
        options.has_old_defaults = flags & (1 | IS_UPGRADED) == 0;
        Ok(Self {
            messages,
            bytes,
            refuses_publishers,
            order,
            partitions,
            max_inflight,
            max_returns,
            is_automatic: flags & 1 == 1,
            options,
        })
    }
}

impl Field for HeadRow {
    fn put(&self, out: &mut BytesMut) {
        self.declared.put(out);
        for number in [
            self.messages,
            self.bytes,
            self.lent,
            self.returned,
            self.first_loan,
            self.next_loan,
            self.next_seat,
            self.last_seat,
        ] {
            number.put(out);
        }
        let has_losses = self.losses != Losses::default();
        (self.new_publishers | if has_losses { HAS_LOSSES } else { 0 }).put(out);
        self.kept_limits.put(out);
        self.members.put(out);
        self.restored_from.put(out);
        self.kept_until_ms.put(out);
        if self.declared.declaration.options.keep_seconds > 0 {
            self.history.put(out);
        }
        if has_losses {
            self.losses.put(out);
        }
    }

    fn take(from: &mut Reader) -> Result<Self, RecordError> {
        let declared = Declared::take(from)?;
        let mut head = Self {
            declared,
            messages: Field::take(from)?,
            bytes: Field::take(from)?,
            lent: Field::take(from)?,
            returned: Field::take(from)?,
            first_loan: Field::take(from)?,
            next_loan: Field::take(from)?,
            next_seat: Field::take(from)?,
            last_seat: Field::take(from)?,
            new_publishers: Field::take(from)?,
            kept_limits: Field::take(from)?,
            members: Field::take(from)?,
            restored_from: Field::take(from)?,
            kept_until_ms: Field::take(from)?,
            history: match declared.declaration.options.keep_seconds {
                0 => HistoryHead::default(),
                _ => Field::take(from)?,
            },
            losses: Losses::default(),
        };
        if head.new_publishers & HAS_LOSSES != 0 {
            head.new_publishers &= !HAS_LOSSES;
            head.losses = Field::take(from)?;
        }
        Ok(head)
    }
}

impl Field for Loan {
    fn put(&self, out: &mut BytesMut) {
        self.number.put(out);
        self.previous.put(out);
        self.packet_id.put(out);
        put_byte(
            out,
            self.qos.level() | if self.is_suspect { IS_SUSPECT } else { 0 },
        );
        self.message.put(out);
    }

    fn take(from: &mut Reader) -> Result<Self, RecordError> {
        let (number, previous, packet_id) = Field::take(from)?;
        let flags = from.u8()?;
        let qos = Qos::from_level(flags & !IS_SUSPECT).ok_or(RecordError::Invalid("QoS"))?;
        Ok(Self {
            number,
            previous,
            packet_id,
            qos,
            is_suspect: flags & IS_SUSPECT != 0,
            message: Field::take(from)?,
        })
    }
}
