//! Encoding of frames.

use bytes::{BufMut, Bytes, BytesMut};

use super::{
    Answer, Call, FIELDS_MAX, FROM_RESPONDER, Frame, HEAD, HEADER_MAX, Kind, Priority, Side,
};

impl Call {
    /// Appends the frame without its payload.
    #[inline]
    pub fn write_head(&self, out: &mut BytesMut) {
        let kind = self.kind.frame_kind();
        let rest = self.header.len() + self.payload.len();
        put_head(out, kind, self.priority as u8, self.id, rest, |fields| {
            fields.put_u32_le(self.target.instance);
            fields.put_u16_le(self.target.service);
            fields.put_u16_le(self.target.method);
            fields.put_u16_le(header_len(&self.header));
            fields.put_u32_le(self.timeout_ms);
            fields.put_u32_le(self.lane);
            fields.put_u32_le(self.total);
        });
        out.extend_from_slice(&self.header);
    }
}

impl Answer {
    /// Appends the frame without its payload.
    #[inline]
    pub fn write_head(&self, out: &mut BytesMut) {
        let rest = self.header.len() + self.payload.len();
        let flags = self.priority as u8 | FROM_RESPONDER;
        put_head(out, Kind::Answer, flags, self.id, rest, |fields| {
            fields.put_u16_le(self.status);
            fields.put_u16_le(header_len(&self.header));
            fields.put_u32_le(self.total);
        });
        out.extend_from_slice(&self.header);
    }
}

impl Frame {
    /// Appends the frame without its payload. The header may have at most [`HEADER_MAX`] bytes and
    /// the payload at most [`PAYLOAD_MAX`](super::PAYLOAD_MAX); callers check both.
    pub fn write_head(&self, out: &mut BytesMut) {
        let kind = self.kind();
        match self {
            Self::Call(call) => call.write_head(out),
            Self::Answer(answer) => answer.write_head(out),
            Self::Part { id, side, payload } => {
                put_head(out, kind, side_flag(*side), *id, payload.len(), |_| {});
            }
            Self::Cancel { id, status } => {
                put_head(out, kind, 0, *id, 0, |fields| fields.put_u16_le(*status));
            }
            Self::Credit {
                side,
                priority,
                bytes,
            } => {
                let flags = side_flag(*side) | *priority as u8;
                put_head(out, kind, flags, 0, 0, |fields| fields.put_u32_le(*bytes));
            }
            Self::Ping { id } | Self::Pong { id } => put_head(out, kind, 0, *id, 0, |_| {}),
            Self::Leave => put_head(out, kind, 0, 0, 0, |_| {}),
            Self::Clock { stamp } => put_head(out, kind, 0, *stamp, 0, |_| {}),
        }
    }

    /// Appends the frame with its payload.
    pub fn write(&self, out: &mut BytesMut) {
        self.write_head(out);
        if let Some(payload) = self.payload() {
            out.extend_from_slice(payload);
        }
    }
}

fn side_flag(side: Side) -> u8 {
    match side {
        Side::Requester => Priority::Consensus as u8,
        Side::Responder => FROM_RESPONDER,
    }
}

/// Appends the head and the fixed fields in one write. `rest` is the length of header and payload,
/// which follow.
#[inline]
fn put_head(
    out: &mut BytesMut,
    kind: Kind,
    flags: u8,
    id: u64,
    rest: usize,
    put_fields: impl FnOnce(&mut &mut [u8]),
) {
    let fixed = kind.fixed();
    let len = HEAD - 4 + fixed + rest;
    let mut head = [0; HEAD + FIELDS_MAX];
    let mut left = &mut head[..];
    left.put_u32_le(u32::try_from(len).expect("a frame is shorter than 4 GiB"));
    left.put_slice(&[kind as u8, flags, fixed as u8, 0]);
    left.put_u64_le(id);
    put_fields(&mut left);
    debug_assert_eq!(left.len(), FIELDS_MAX - fixed);
    out.reserve(HEAD + fixed + rest);
    out.extend_from_slice(&head[..HEAD + fixed]);
}

fn header_len(header: &Bytes) -> u16 {
    debug_assert!(header.len() <= HEADER_MAX);
    u16::try_from(header.len()).expect("callers limit the header to HEADER_MAX")
}
