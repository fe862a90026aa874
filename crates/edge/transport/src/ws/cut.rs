//! Splits WebSocket data into small messages as it arrives. MQTT ignores message boundaries
//! (MQTT-6.0.0-2), and some clients put everything they publish at once into a single large
//! message.

use std::io::Cursor;

use bytes::{BufMut as _, BytesMut};
use tungstenite::error::{CapacityError, Error, ProtocolError};
use tungstenite::protocol::frame::FrameHeader;
use tungstenite::protocol::frame::coding::{Data, OpCode};

/// Maximum size of the resulting messages in bytes.
pub(super) const PIECE: usize = 4 << 10;

/// Maximum frame size in bytes, which is that of the largest MQTT packet.
const FRAME_MAX: usize = 256 << 20;

/// Maximum header length in bytes: with a 64-bit length and a mask.
const HEADER_MAX: usize = 14;

/// The position of the stream within a frame.
#[derive(Debug, Default)]
pub(super) struct Cutter {
    /// An incomplete frame header.
    header: BytesMut,
    /// Remaining payload bytes of the current frame.
    left: u64,
    /// The mask for the next data bytes. Control frames pass unchanged, with `None`.
    mask: Option<[u8; 4]>,
    /// Whether the message continues after this frame.
    is_open: bool,
}

impl Cutter {
    /// Splits received bytes and appends complete messages to `frames`.
    pub(super) fn cut(&mut self, mut bytes: &[u8], frames: &mut BytesMut) -> Result<(), Error> {
        while !bytes.is_empty() {
            if self.left == 0 {
                bytes = self.read_header(bytes, frames)?;
                continue;
            }
            let left = usize::try_from(self.left).unwrap_or(usize::MAX);
            let (piece, rest) = bytes.split_at(bytes.len().min(left).min(PIECE));
            if let Some(mask) = &mut self.mask {
                let header = FrameHeader {
                    opcode: OpCode::Data(Data::Binary),
                    mask: Some(*mask),
                    ..FrameHeader::default()
                };
                header.format(piece.len() as u64, &mut frames.writer())?;
                mask.rotate_left(piece.len() % 4);
            }
            frames.extend_from_slice(piece);
            self.left -= piece.len() as u64;
            bytes = rest;
        }
        Ok(())
    }

    /// Reads a frame header and returns the bytes behind it, if it is complete.
    fn read_header<'b>(
        &mut self,
        bytes: &'b [u8],
        frames: &mut BytesMut,
    ) -> Result<&'b [u8], Error> {
        let before = self.header.len();
        let more = bytes.len().min(HEADER_MAX - before);
        self.header.extend_from_slice(&bytes[..more]);
        let mut cursor = Cursor::new(&self.header[..]);
        let Some((mut header, len)) = FrameHeader::parse(&mut cursor)? else {
            return Ok(&[]);
        };
        let used = usize::try_from(cursor.position()).unwrap_or(HEADER_MAX);
        self.header = BytesMut::new();
        if len > FRAME_MAX as u64 {
            return Err(Error::Capacity(CapacityError::MessageTooLong {
                size: usize::try_from(len).unwrap_or(usize::MAX),
                max_size: FRAME_MAX,
            }));
        }
        self.left = len;
        self.mask = None;
        if let OpCode::Data(data) = header.opcode {
            let is_next = data == Data::Continue;
            if is_next != self.is_open {
                return Err(Error::Protocol(if is_next {
                    ProtocolError::UnexpectedContinueFrame
                } else {
                    ProtocolError::ExpectedFragment(data)
                }));
            }
            self.is_open = !header.is_final;
            let is_plain = !(header.rsv1 || header.rsv2 || header.rsv3);
            if data != Data::Text && is_plain {
                self.mask = header.mask;
            }
            header.is_final = true;
        }
        if self.mask.is_none() {
            header.format(len, &mut frames.writer())?;
        }
        Ok(&bytes[used - before..])
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use tungstenite::WebSocket;
    use tungstenite::protocol::{Message, Role};

    use super::*;

    fn frame(first: u8, payload: &[u8]) -> Vec<u8> {
        let mask = [1, 2, 3, 4];
        let mut frame = vec![first, 0x80 | 127];
        frame.extend((payload.len() as u64).to_be_bytes());
        frame.extend(mask);
        frame.extend(payload.iter().zip(mask.iter().cycle()).map(|(a, b)| a ^ b));
        frame
    }

    /// The data of all messages in `frames`. Checks that none is larger than `PIECE`.
    fn data(frames: &[u8]) -> Vec<u8> {
        let stream = Cursor::new(frames.to_vec());
        let mut socket = WebSocket::from_raw_socket(stream, Role::Server, None);
        let mut data = Vec::new();
        while let Ok(Message::Binary(message)) = socket.read() {
            assert!(message.len() <= PIECE);
            data.extend_from_slice(&message);
        }
        data
    }

    proptest! {
        #[test]
        fn all_data_comes_out_however_it_is_framed_and_cut(
            payloads in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..10_000), 1..5),
            step in 1_usize..9_000,
        ) {
            let last = payloads.len() - 1;
            let frames = payloads.iter().enumerate().map(|(at, payload)| {
                frame(if at == 0 { 0x02 } else { 0 } | if at == last { 0x80 } else { 0 }, payload)
            });
            let stream = frames.collect::<Vec<_>>().concat();
            let (mut cutter, mut out) = (Cutter::default(), BytesMut::new());
            for bytes in stream.chunks(step) {
                cutter.cut(bytes, &mut out).unwrap();
            }
            prop_assert_eq!(data(&out), payloads.concat());
        }
    }

    #[test]
    fn a_message_within_another_and_the_end_of_none_are_refused() {
        for (frames, is_taken) in [
            (&[0x02, 0x00, 0x80][..], true),
            (&[0x02, 0x89, 0x80], true),
            (&[0x82, 0x82], true),
            (&[0x02, 0x82], false),
            (&[0x02, 0x81], false),
            (&[0x80], false),
            (&[0x82, 0x00], false),
        ] {
            let stream: Vec<u8> = frames
                .iter()
                .flat_map(|first| frame(*first, b"x"))
                .collect();
            let cut = Cutter::default().cut(&stream, &mut BytesMut::new());
            assert_eq!(cut.is_ok(), is_taken, "{frames:02x?}");
        }
    }
}
