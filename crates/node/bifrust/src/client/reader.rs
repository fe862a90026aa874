//! Reads packets from the broker on a separate thread.

use std::io::Read as _;
use std::net::TcpStream;
use std::sync::Arc;
use std::sync::mpsc::SyncSender;

use anyhow::ensure;
use bifrust_client_transport::Transport;
use bifrust_mqtt_codec::{Packet, Version, decode_owned, peek};
use bytes::BytesMut;
use parking_lot::Mutex;

use super::{Input, lock};

/// Maximum size of a packet: the largest that MQTT allows.
const PACKET_BYTES_MAX: usize = 256 << 20;

/// Reads the broker's bytes and decodes its packets.
pub(super) struct Reader {
    pub(super) stream: TcpStream,
    pub(super) transport: Option<Arc<Mutex<Transport>>>,
    pub(super) version: Version,
    pub(super) buffer: BytesMut,
}

impl Reader {
    pub(super) fn run(mut self, packets: &SyncSender<Input>) {
        loop {
            let input = match self.next() {
                Ok(Some(packet)) => Input::Packet(packet),
                Ok(None) => Input::Ended(None),
                Err(error) if error.is::<std::io::Error>() => {
                    Input::Ended(Some(format!("{error:#}")))
                }
                Err(error) => Input::Invalid(format!("{error:#}")),
            };
            let is_end = input.is_end();
            if packets.send(input).is_err() || is_end {
                return;
            }
        }
    }

    /// The next packet; `None` at the end of the stream.
    pub(super) fn next(&mut self) -> anyhow::Result<Option<Packet>> {
        let mut is_over = false;
        loop {
            if let Some(frame) = peek(&self.buffer)? {
                ensure!(
                    frame.total_len() <= PACKET_BYTES_MAX,
                    "the broker sent a packet of more than {PACKET_BYTES_MAX} bytes"
                );
                if self.buffer.len() >= frame.total_len() {
                    let mut packet = self.buffer.split_to(frame.total_len()).freeze();
                    let body = packet.split_off(frame.header_len);
                    return Ok(Some(decode_owned(self.version, frame.first, body)?));
                }
            }
            if is_over {
                return Ok(None);
            }
            is_over = !self.read()?;
        }
    }

    /// Waits for more bytes; `false` at the end of the stream.
    pub(super) fn read(&mut self) -> anyhow::Result<bool> {
        let mut chunk = [0; 16 << 10];
        let read = self.stream.read(&mut chunk)?;
        let chunk = chunk.get(..read).unwrap_or_default();
        let Some(transport) = &self.transport else {
            self.buffer.extend_from_slice(chunk);
            return Ok(read > 0);
        };
        if read == 0 {
            return Ok(false);
        }
        let mut transport = lock(transport);
        transport.feed(chunk, &mut self.buffer)?;
        Ok(!transport.is_closed())
    }
}
