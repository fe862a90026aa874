//! Decoding of frames. Payloads of one-way messages and `Part` frames are slices of the read
//! buffer, because there may be very many of them. So is the first frame of a message in several frames,
//! which the link copies at once. Other messages are copied, because they may live longer than the buffer.

use bytes::{Buf, Bytes, BytesMut};

use super::{
    Answer, Call, CallKind, FIELDS_MAX, FRAME_MAX, FROM_RESPONDER, Frame, FrameError, HEAD, Kind,
    MAY_SKIP, PAYLOAD_MAX, PRIORITY_BITS, Priority, Side,
};

/// The fields after the length that all frames share.
struct Head {
    number: u8,
    kind: Kind,
    flags: u8,
    id: u64,
}

/// Removes the first frame from `buffer`; `None` if it is not complete. Skips frames of unknown
/// kinds that have the [`MAY_SKIP`] bit.
pub fn read(buffer: &mut BytesMut) -> Result<Option<Frame>, FrameError> {
    loop {
        let Some(len) = buffer.first_chunk::<4>().copied().map(u32::from_le_bytes) else {
            return Ok(None);
        };
        let whole = usize::try_from(len).unwrap_or(usize::MAX);
        let whole = whole.saturating_add(4);
        if !(HEAD..=FRAME_MAX).contains(&whole) {
            return Err(FrameError::InvalidLength(len));
        }
        let Some(mut frame) = buffer.get(4..whole) else {
            return Ok(None);
        };
        let Some((head, fixed)) = read_head(&mut frame)? else {
            buffer.advance(whole);
            continue;
        };
        // Only the fields of this version. Fields that a newer version added after them are
        // skipped.
        let mut fields = [0; FIELDS_MAX];
        let fields = &mut fields[..head.kind.fixed()];
        fields.copy_from_slice(&frame[..fields.len()]);
        let is_slice = match head.kind {
            Kind::OneWay | Kind::Part => true,
            // The last field is the length of the whole payload.
            Kind::Request | Kind::Answer => (fields.last_chunk())
                .is_some_and(|total| u32::from_le_bytes(*total) as usize > PAYLOAD_MAX),
            _ => false,
        };
        let rest = if is_slice {
            buffer.advance(HEAD + fixed);
            buffer.split_to(whole - HEAD - fixed).freeze()
        } else {
            let rest = Bytes::copy_from_slice(&frame[fixed..]);
            buffer.advance(whole);
            rest
        };
        let frame = read_body(&head, fields, rest)?;
        check(&head, &frame)?;
        return Ok(Some(frame));
    }
}

/// Reads the common fields. Returns them with the length of the fixed fields, or `None` if the
/// frame is to be skipped.
#[inline]
fn read_head(frame: &mut &[u8]) -> Result<Option<(Head, usize)>, FrameError> {
    let [number, flags, fixed, reserved] = frame.get_u32_le().to_le_bytes();
    let id = frame.get_u64_le();
    let kind = match Kind::of(number) {
        Some(kind) => kind,
        None if number & MAY_SKIP != 0 => return Ok(None),
        None => return Err(FrameError::UnknownKind(number)),
    };
    let head = Head {
        number,
        kind,
        flags,
        id,
    };
    if flags & !(PRIORITY_BITS | FROM_RESPONDER) != 0 || reserved != 0 {
        return Err(FrameError::ReservedFlag(number));
    }
    let fixed = usize::from(fixed);
    if fixed < kind.fixed() || frame.len() < fixed {
        return Err(FrameError::Truncated(number));
    }
    Ok(Some((head, fixed)))
}

fn read_body(head: &Head, mut fields: &[u8], mut rest: Bytes) -> Result<Frame, FrameError> {
    let id = head.id;
    Ok(match head.kind {
        Kind::Request => Frame::Call(read_call(head, CallKind::Request, fields, rest)?),
        Kind::OneWay => Frame::Call(read_call(head, CallKind::OneWay, fields, rest)?),
        Kind::Answer => {
            let status = fields.get_u16_le();
            let header_len = fields.get_u16_le();
            let total = fields.get_u32_le();
            if head.side() != Side::Responder {
                return Err(FrameError::ReservedFlag(head.number));
            }
            Frame::Answer(Answer {
                id,
                priority: head.priority()?,
                status,
                total,
                header: take_header(head, &mut rest, header_len)?,
                payload: rest,
            })
        }
        Kind::Part => Frame::Part {
            id,
            side: head.side_without_priority()?,
            payload: rest,
        },
        Kind::Cancel => {
            head.no_payload(&rest)?;
            head.no_flags()?;
            Frame::Cancel {
                id,
                status: fields.get_u16_le(),
            }
        }
        Kind::Credit => {
            head.no_payload(&rest)?;
            Frame::Credit {
                side: head.side(),
                priority: head.priority()?,
                bytes: fields.get_u32_le(),
            }
        }
        Kind::Ping | Kind::Pong | Kind::Leave | Kind::Clock => {
            head.no_payload(&rest)?;
            head.no_flags()?;
            match head.kind {
                Kind::Ping => Frame::Ping { id },
                Kind::Pong => Frame::Pong { id },
                Kind::Clock => Frame::Clock { stamp: id },
                _ => Frame::Leave,
            }
        }
    })
}

#[inline]
fn read_call(
    head: &Head,
    kind: CallKind,
    mut fields: &[u8],
    mut rest: Bytes,
) -> Result<Call, FrameError> {
    let target = super::Target {
        instance: fields.get_u32_le(),
        service: fields.get_u16_le(),
        method: fields.get_u16_le(),
    };
    let header_len = fields.get_u16_le();
    if head.side() != Side::Requester {
        return Err(FrameError::ReservedFlag(head.number));
    }
    Ok(Call {
        kind,
        id: head.id,
        priority: head.priority()?,
        target,
        timeout_ms: fields.get_u32_le(),
        lane: fields.get_u32_le(),
        total: fields.get_u32_le(),
        header: take_header(head, &mut rest, header_len)?,
        payload: rest,
    })
}

/// Checks rules that concern several fields of a frame.
fn check(head: &Head, frame: &Frame) -> Result<(), FrameError> {
    let payload = frame.payload().map_or(0, Bytes::len);
    if payload > PAYLOAD_MAX {
        return Err(FrameError::PayloadTooLong(payload));
    }
    let total = match frame {
        Frame::Call(call) => Some(call.total),
        Frame::Answer(answer) => Some(answer.total),
        _ => None,
    };
    let missing = match total {
        Some(total) => u64::from(total).checked_sub(payload as u64),
        None => Some(0),
    };
    let Some(missing) = missing else {
        return Err(FrameError::TotalTooSmall(
            payload,
            total.unwrap_or_default(),
        ));
    };
    let has_parts = missing > 0;
    if has_parts && payload < PAYLOAD_MAX {
        return Err(FrameError::NotFull(head.number));
    }
    let is_named = match frame {
        Frame::Call(call) => call.kind != CallKind::OneWay || has_parts,
        Frame::Credit { .. }
        | Frame::Ping { .. }
        | Frame::Pong { .. }
        | Frame::Leave
        | Frame::Clock { .. } => false,
        _ => true,
    };
    if is_named && head.id == 0 {
        return Err(FrameError::InvalidId(head.number));
    }
    match frame {
        Frame::Credit { .. } if head.id != 0 => Err(FrameError::InvalidId(head.number)),
        Frame::Part { payload, .. } if payload.is_empty() => Err(FrameError::Empty(head.number)),
        Frame::Credit { bytes: 0, .. } => Err(FrameError::Empty(head.number)),
        _ => Ok(()),
    }
}

impl Head {
    #[inline]
    fn priority(&self) -> Result<Priority, FrameError> {
        let index = usize::from(self.flags & PRIORITY_BITS);
        Priority::ALL
            .get(index)
            .copied()
            .ok_or(FrameError::UnknownPriority)
    }

    fn side(&self) -> Side {
        match self.flags & FROM_RESPONDER {
            0 => Side::Requester,
            _ => Side::Responder,
        }
    }

    /// The side, for kinds of frames that have no priority.
    fn side_without_priority(&self) -> Result<Side, FrameError> {
        match self.flags & PRIORITY_BITS {
            0 => Ok(self.side()),
            _ => Err(FrameError::ReservedFlag(self.number)),
        }
    }

    fn no_flags(&self) -> Result<(), FrameError> {
        match self.flags {
            0 => Ok(()),
            _ => Err(FrameError::ReservedFlag(self.number)),
        }
    }

    fn no_payload(&self, rest: &Bytes) -> Result<(), FrameError> {
        if rest.is_empty() {
            Ok(())
        } else {
            Err(FrameError::TrailingBytes(self.number))
        }
    }
}

#[inline]
fn take_header(head: &Head, rest: &mut Bytes, len: u16) -> Result<Bytes, FrameError> {
    let len = usize::from(len);
    if rest.len() < len {
        return Err(FrameError::Truncated(head.number));
    }
    if len == 0 {
        return Ok(Bytes::new());
    }
    Ok(rest.split_to(len))
}
