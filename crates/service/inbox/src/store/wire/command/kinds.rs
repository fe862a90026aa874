//! The number that each command has in the log and between nodes.
//!
//! A number never changes its fields or its effect, because replicas of different releases apply the same log. So a
//! command that has gained an option has a further number, and its earlier number stays readable.
//!
//! | Cluster version | Added the numbers |
//! |---|---|
//! | up to 2 | 1 to 18 |
//! | 3 | 19 to 21 |
//! | 4 | 22 to 26 |
//! | 5 | 27 to 31 |
//! | 6 | 32 to 43 |
//! | 8 | from 44 |
//!
//! Only old log entries have the numbers 9, 13, 29 and 31.

use bifrust_model::record::RecordError;
use bytes::BytesMut;

use crate::schema::{Reader, put_byte};
use crate::store::command::{
    Attach, AttachMode, BeginInbound, ClaimWill, Command, Settle, SettleMode, Subscribe, Sweep,
    Unsubscribe,
};
use crate::store::wire::field::Field;

impl Field for Command {
    fn put(&self, out: &mut BytesMut) {
        match self {
            Self::Attach(it) => match it.mode {
                AttachMode::Plain => put(out, 1, it),
                AttachMode::TakeOver => put(out, 22, it),
                AttachMode::Repeat => put(out, 24, it),
                AttachMode::Resume => put(out, 43, it),
            },
            Self::Settle(it) => match &it.mode {
                SettleMode::Connected { expired } if expired.is_empty() => put(out, 8, it),
                SettleMode::Stored => put(out, 30, it),
                SettleMode::Connected { expired } => {
                    put(out, 32, it);
                    expired.put(out);
                }
            },
            Self::BeginInbound(it) => match it.content {
                None => put(out, 9, it),
                Some(content) => {
                    put(out, 27, it);
                    content.put(out);
                }
            },
            Self::Subscribe(it) => put(out, if it.is_connected { 3 } else { 19 }, it),
            Self::Unsubscribe(it) => put(out, if it.is_connected { 4 } else { 20 }, it),
            Self::Sweep(it) => put(out, if it.resumes { 38 } else { 13 }, it),
            Self::ClaimWill(it) => put(out, if it.is_lasting { 23 } else { 17 }, it),
            Self::Detach(it) => put(out, 2, it),
            Self::ConfirmRoutes(it) => put(out, 5, it),
            Self::Insert(it) => put(out, 6, it),
            Self::InsertRetained(it) => put(out, 7, it),
            Self::ReleaseInbound(it) => put(out, 10, it),
            Self::Expire(it) => put(out, 11, it),
            Self::WillSent(it) => put(out, 12, it),
            Self::Tidy(it) => put(out, 14, it),
            Self::StorePicks(it) => put(out, 15, it),
            Self::EndRetained(it) => put(out, 16, it),
            Self::ReleaseWill(it) => put(out, 18, it),
            Self::End(it) => put(out, 21, it),
            Self::EndMarked(it) => put(out, 46, it),
            Self::SetLimits(it) => put(out, 25, it),
            Self::CheckRoom(it) => put(out, 26, it),
            Self::Reconcile(it) => put(out, 28, it),
            Self::InsertMoved(it) => put(out, 29, it),
            Self::Purge(it) => put(out, 33, it),
            Self::SetDormant(it) => put(out, 34, it),
            Self::Hold(it) => put(out, 35, it),
            Self::Forget(it) => put(out, 36, it),
            Self::IndexQueue(it) => put(out, 37, it),
            Self::Group(it) => put(out, 39, it),
            Self::MarkSeated(it) => put(out, 40, it),
            Self::Extend(it) => put(out, 41, it),
            Self::MarkMember(it) => put(out, 42, it),
            Self::MarkLoss(it) => put(out, 45, it),
            Self::Told(it) => put(out, 44, it),
            Self::ReserveId(it) => put(out, 47, it),
        }
    }

    fn take(from: &mut Reader) -> Result<Self, RecordError> {
        Ok(match from.u8()? {
            1 => attach(from, AttachMode::Plain)?,
            22 => attach(from, AttachMode::TakeOver)?,
            24 => attach(from, AttachMode::Repeat)?,
            43 => attach(from, AttachMode::Resume)?,
            kind @ (8 | 30 | 32) => {
                let mut settle = Settle::take(from)?;
                if kind == 30 {
                    settle.mode = SettleMode::Stored;
                } else if kind == 32 {
                    let expired = Field::take(from)?;
                    settle.mode = SettleMode::Connected { expired };
                }
                Self::Settle(settle)
            }
            kind @ (9 | 27) => {
                let mut begin = BeginInbound::take(from)?;
                begin.content = (kind == 27).then(|| Field::take(from)).transpose()?;
                Self::BeginInbound(begin)
            }
            kind @ (3 | 19) => Self::Subscribe(Subscribe {
                is_connected: kind == 3,
                ..Subscribe::take(from)?
            }),
            kind @ (4 | 20) => Self::Unsubscribe(Unsubscribe {
                is_connected: kind == 4,
                ..Unsubscribe::take(from)?
            }),
            kind @ (13 | 38) => Self::Sweep(Sweep {
                resumes: kind == 38,
                ..Sweep::take(from)?
            }),
            kind @ (17 | 23) => Self::ClaimWill(ClaimWill {
                is_lasting: kind == 23,
                ..ClaimWill::take(from)?
            }),
            // Number 31 differed only in its reply, for which no node waits when an old entry is applied.
            26 | 31 => Self::CheckRoom(Field::take(from)?),
            2 => Self::Detach(Field::take(from)?),
            5 => Self::ConfirmRoutes(Field::take(from)?),
            6 => Self::Insert(Field::take(from)?),
            7 => Self::InsertRetained(Field::take(from)?),
            10 => Self::ReleaseInbound(Field::take(from)?),
            11 => Self::Expire(Field::take(from)?),
            12 => Self::WillSent(Field::take(from)?),
            14 => Self::Tidy(Field::take(from)?),
            15 => Self::StorePicks(Field::take(from)?),
            16 => Self::EndRetained(Field::take(from)?),
            18 => Self::ReleaseWill(Field::take(from)?),
            21 => Self::End(Field::take(from)?),
            46 => Self::EndMarked(Field::take(from)?),
            25 => Self::SetLimits(Field::take(from)?),
            28 => Self::Reconcile(Field::take(from)?),
            29 => Self::InsertMoved(Field::take(from)?),
            33 => Self::Purge(Field::take(from)?),
            34 => Self::SetDormant(Field::take(from)?),
            35 => Self::Hold(Field::take(from)?),
            36 => Self::Forget(Field::take(from)?),
            37 => Self::IndexQueue(Field::take(from)?),
            39 => Self::Group(Field::take(from)?),
            40 => Self::MarkSeated(Field::take(from)?),
            41 => Self::Extend(Field::take(from)?),
            42 => Self::MarkMember(Field::take(from)?),
            45 => Self::MarkLoss(Field::take(from)?),
            44 => Self::Told(Field::take(from)?),
            47 => Self::ReserveId(Field::take(from)?),
            _ => return Err(RecordError::Invalid("kind of command")),
        })
    }
}

fn put(out: &mut BytesMut, kind: u8, fields: &impl Field) {
    put_byte(out, kind);
    fields.put(out);
}

fn attach(from: &mut Reader, mode: AttachMode) -> Result<Command, RecordError> {
    let attach = Attach::take(from)?;
    Ok(Command::Attach(Box::new(Attach { mode, ..attach })))
}

#[cfg(test)]
mod tests;
