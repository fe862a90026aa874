//! MQTT in WebSocket frames (section 6 of the standard), without the socket.

mod cut;
mod origin;
mod upgrade;

use std::io;
use std::net::{IpAddr, SocketAddr};

use bifrust_model::EventKind;
use bifrust_planted::planted;
use bifrust_planted::protocol::Fault;
use bytes::{Buf, BytesMut};
use tungstenite::protocol::frame::FrameHeader;
use tungstenite::protocol::frame::coding::{Data, OpCode};
use tungstenite::protocol::{CloseFrame, Message, Role, WebSocketConfig};
use tungstenite::{Error, WebSocket};

use self::cut::{Cutter, PIECE};
use self::upgrade::{Status, Upgrade};
use crate::config::TransportConfig;
use crate::out::Out;
use crate::refusal::{Refusal, Refused};

/// Number of bytes copied at once, and the size of the buffer that an idle connection keeps.
const READ_STEP: usize = 256;

/// A WebSocket without its socket.
pub(crate) struct Ws {
    state: State,
    /// Bytes outside the WebSocket library: HTTP responses and the last Close frame.
    answer: BytesMut,
    cutter: Cutter,
    /// Whether the client has shown a certificate in the TLS handshake.
    pub(crate) has_certificate: bool,
}

enum State {
    /// The incomplete HTTP request.
    Request(BytesMut),
    Open(Box<WebSocket<Pipe>>),
    Ended,
}

/// The result of processing received bytes.
pub(crate) enum Fed {
    /// The connection continues. Contains the client's address if a proxy has named it.
    More(Option<SocketAddr>),
    /// The peer has closed the WebSocket.
    Closed,
    Refused(Refusal),
}

/// Both directions of the socket, in memory.
#[derive(Debug, Default)]
struct Pipe {
    input: BytesMut,
    output: BytesMut,
}

impl io::Read for Pipe {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.input.is_empty() {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        let n = buffer.len().min(self.input.len());
        self.input.copy_to_slice(&mut buffer[..n]);
        if self.input.is_empty() {
            self.input = BytesMut::new();
        }
        Ok(n)
    }
}

impl io::Write for Pipe {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.output.extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Ws {
    pub(crate) fn new() -> Self {
        Self {
            state: State::Request(BytesMut::new()),
            answer: BytesMut::new(),
            cutter: Cutter::default(),
            has_certificate: false,
        }
    }

    #[inline]
    pub(crate) fn unwritten(&self) -> usize {
        let framed = match &self.state {
            State::Open(ws) => ws.get_ref().output.len(),
            State::Request(_) | State::Ended => 0,
        };
        self.answer.len() + framed
    }

    /// The next bytes to write.
    pub(crate) fn output(&mut self) -> &mut BytesMut {
        match &mut self.state {
            State::Open(ws) if self.answer.is_empty() => &mut ws.get_mut().output,
            _ => &mut self.answer,
        }
    }

    /// Processes received bytes and adds the MQTT bytes to `decoded`.
    pub(crate) fn feed(
        &mut self,
        bytes: &[u8],
        decoded: &mut BytesMut,
        config: &TransportConfig,
        peer: IpAddr,
    ) -> Fed {
        match &mut self.state {
            State::Request(request) => {
                request.extend_from_slice(bytes);
                match upgrade::judge(request, config, peer, self.has_certificate) {
                    Upgrade::Partial => Fed::More(None),
                    Upgrade::Refused(status) => self.refuse(status),
                    Upgrade::Accepted {
                        len,
                        answer,
                        source,
                    } => {
                        let mut input = std::mem::take(request);
                        input.advance(len);
                        self.answer.extend_from_slice(answer.as_bytes());
                        self.open();
                        match self.read_frames(&input, decoded) {
                            Fed::More(_) => Fed::More(source),
                            fed => fed,
                        }
                    }
                }
            }
            State::Open(_) => self.read_frames(bytes, decoded),
            State::Ended => Fed::Closed,
        }
    }

    fn open(&mut self) {
        let config = WebSocketConfig::default()
            .read_buffer_size(READ_STEP)
            .write_buffer_size(0)
            .max_message_size(Some(PIECE))
            .max_frame_size(Some(PIECE));
        let socket = WebSocket::from_raw_socket(Pipe::default(), Role::Server, Some(config));
        self.state = State::Open(Box::new(socket));
    }

    fn refuse(&mut self, status: Status) -> Fed {
        self.answer.extend_from_slice(status.answer().as_bytes());
        self.state = State::Ended;
        let (why, event) = match status {
            Status::Forbidden(_) | Status::ForeignPage(_) => {
                (Refused::Forbidden, EventKind::NotAuthorizedClient)
            }
            _ => (Refused::Http, EventKind::ProtocolError),
        };
        Fed::Refused(Refusal {
            why,
            event,
            detail: status.detail(),
        })
    }

    fn read_frames(&mut self, bytes: &[u8], decoded: &mut BytesMut) -> Fed {
        let State::Open(ws) = &mut self.state else {
            return Fed::Closed;
        };
        let mut cut = self.cutter.cut(bytes, &mut ws.get_mut().input);
        // RFC 6455, 7.4.1.
        let (code, detail) = loop {
            let read = match ws.read() {
                // All complete messages have been read.
                Err(Error::Io(error)) if error.kind() == io::ErrorKind::WouldBlock => {
                    match std::mem::replace(&mut cut, Ok(())) {
                        Ok(()) => return Fed::More(None),
                        Err(error) => Err(error),
                    }
                }
                read => read,
            };
            match read {
                Ok(Message::Binary(bytes)) => decoded.extend_from_slice(&bytes),
                Ok(Message::Ping(_) | Message::Pong(_) | Message::Frame(_)) => {}
                Ok(Message::Close(_)) | Err(Error::ConnectionClosed | Error::AlreadyClosed) => {
                    // The response to the peer's Close frame is in memory now, or was sent before.
                    let _ = ws.flush();
                    self.answer
                        .unsplit(std::mem::take(&mut ws.get_mut().output));
                    self.state = State::Ended;
                    return Fed::Closed;
                }
                Ok(Message::Text(text)) if planted(Fault::TextFrameTaken) => {
                    decoded.extend_from_slice(text.as_bytes());
                }
                // MQTT-6.0.0-1.
                Ok(Message::Text(_)) | Err(Error::Utf8(_)) => {
                    break (1003_u16, "a WebSocket text frame".to_owned());
                }
                Err(Error::Capacity(error)) => break (1009, error.to_string()),
                Err(error) => break (1002, error.to_string()),
            }
        };
        self.answer
            .unsplit(std::mem::take(&mut ws.get_mut().output));
        let [high, low] = code.to_be_bytes();
        self.answer.extend_from_slice(&[0x88, 2, high, low]);
        self.state = State::Ended;
        Fed::Refused(Refusal {
            why: Refused::WebSocket,
            event: EventKind::ProtocolViolation,
            detail: format!("WebSocket {code}: {detail}").into(),
        })
    }

    /// Moves up to `max` bytes of `out` into a frame. A large payload stays shared with its other receivers meanwhile.
    pub(crate) fn frame(&mut self, out: &mut Out, max: usize) -> io::Result<()> {
        match &mut self.state {
            // Not through the library, which would keep a second buffer of this size for ever.
            State::Open(ws) if ws.can_write() => {
                let (len, pipe) = (out.len().min(max), ws.get_mut());
                let header = FrameHeader {
                    opcode: OpCode::Data(Data::Binary),
                    ..FrameHeader::default()
                };
                pipe.output.reserve(header.len(len as u64) + len);
                header.format(len as u64, pipe).map_err(io::Error::other)?;
                out.move_to(&mut pipe.output, len);
            }
            // No data may follow a Close frame (RFC 6455, 5.5.1) or precede the handshake. The
            // remaining bytes can never be sent, so they are dropped.
            _ => out.drain().for_each(drop),
        }
        Ok(())
    }

    /// Closes the WebSocket with a status code (RFC 6455, 7.4.1).
    pub(crate) fn close(&mut self, code: u16) {
        if let State::Open(ws) = &mut self.state {
            let frame = CloseFrame {
                code: code.into(),
                reason: "".into(),
            };
            let _ = ws.close(Some(frame)); // the socket closes in any case
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::ListenerKind;

    const REQUEST: &[u8] = b"GET /mqtt HTTP/1.1\r\nHost: h\r\nConnection: Upgrade\r\n\
        Upgrade: websocket\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Protocol: mqtt\r\n\
        Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n";

    fn fed(ws: &mut Ws, bytes: &[u8]) -> Fed {
        let peer = IpAddr::from([127, 0, 0, 1]);
        let config = TransportConfig::new(ListenerKind::Ws);
        ws.feed(bytes, &mut BytesMut::new(), &config, peer)
    }

    #[test]
    fn what_is_no_data_is_not_waited_for_if_it_is_large() {
        let mut ws = Ws::new();
        assert!(matches!(fed(&mut ws, REQUEST), Fed::More(_)));
        let text = [0x81, 0xFF, 0, 0, 0, 0, 0, 1, 0, 0, 1, 2, 3, 4];
        assert!(matches!(fed(&mut ws, &text), Fed::Refused(_)));
    }

    #[test]
    fn a_large_payload_is_copied_frame_by_frame() {
        let mut ws = Ws::new();
        fed(&mut ws, REQUEST);
        ws.output().clear();
        let mut out = Out::default();
        out.tail.extend_from_slice(b"ab");
        out.push(vec![b'c'; 1 << 20].into());
        ws.frame(&mut out, 4).unwrap();
        assert_eq!(&ws.output()[..], b"\x82\x04abcc");
        assert_eq!(out.len(), (1 << 20) - 2);
    }

    #[test]
    fn a_close_right_behind_the_request_is_answered_behind_the_handshake() {
        let mut bytes = REQUEST.to_vec();
        bytes.extend([0x88, 0x80, 1, 2, 3, 4]);
        let mut ws = Ws::new();
        assert!(matches!(fed(&mut ws, &bytes), Fed::Closed));
        let answer = ws.output();
        assert!(answer.starts_with(b"HTTP/1.1 101 ") && answer.ends_with(&[0x88, 0]));
    }
}
