//! The bytes of one connection to a broker: TCP, with TLS and WebSocket if its URL says so.

use std::io;
use std::time::{Duration, Instant};

use bifrust_client_transport::Transport;
use bytes::{Buf as _, BytesMut};
use tokio::io::{AsyncWriteExt as _, Interest};
use tokio::net::TcpStream;

use super::failure::Failure;
use crate::config::Endpoint;

/// Maximum time for finding and reaching the broker, and the same again for the handshakes of TLS and WebSocket.
const OPEN_WITHIN: Duration = Duration::from_secs(10);

const READ_BYTES: usize = 64 << 10;

pub(super) struct Socket {
    stream: TcpStream,
    transport: Transport,
    /// Received bytes of MQTT.
    pub(super) input: BytesMut,
    /// Bytes that the kernel has not taken yet.
    unsent: BytesMut,
    chunk: Box<[u8]>,
}

#[derive(Default)]
pub(super) struct Moved {
    pub(super) has_read: bool,
    pub(super) has_written: bool,
}

fn of_transport(error: anyhow::Error) -> Failure {
    Failure::new(format!("{error:#}"))
}

fn of_stream(error: &io::Error) -> Failure {
    match error.kind() {
        io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe => Failure::closed(),
        _ => Failure::new(error.to_string()),
    }
}

impl Socket {
    pub(super) async fn open(endpoint: &Endpoint) -> Result<Self, Failure> {
        let server = endpoint.server.clone();
        let connect = move || {
            let stream = server.connect(Instant::now() + OPEN_WITHIN)?;
            stream.set_nodelay(true)?;
            stream.set_nonblocking(true)?;
            Ok(stream)
        };
        let stream = tokio::task::spawn_blocking(connect)
            .await
            .unwrap_or_else(|error| Err(error.into()));
        let stream = stream.and_then(TcpStream::from_std);
        let mut socket = Self {
            stream: stream.map_err(|error| Failure::new(format!("cannot connect: {error}")))?,
            transport: endpoint.transport().map_err(of_transport)?,
            input: BytesMut::new(),
            unsent: BytesMut::new(),
            chunk: vec![0; READ_BYTES].into(),
        };
        let Ok(shaken) = tokio::time::timeout(OPEN_WITHIN, socket.shake_hands()).await else {
            socket
                .stream
                .peer_addr()
                .map(|it| endpoint.server.note_silence(it))
                .ok();
            return Err(Failure::new(
                "no answer to the handshake of TLS or WebSocket; check scheme and port",
            ));
        };
        shaken.map(|()| socket)
    }

    async fn shake_hands(&mut self) -> Result<(), Failure> {
        self.transport
            .output(&mut self.unsent)
            .map_err(of_transport)?;
        while !self.transport.is_open() {
            self.exchange(true).await?;
        }
        Ok(())
    }

    pub(super) fn is_flushed(&self) -> bool {
        self.unsent.is_empty()
    }

    /// Takes bytes of MQTT, which [`Self::exchange`] writes.
    pub(super) fn send(&mut self, packets: BytesMut) -> Result<(), Failure> {
        if packets.is_empty() {
            return Ok(());
        }
        if self.transport.is_plain() {
            self.unsent.unsplit(packets);
            return Ok(());
        }
        self.transport.send(&packets).map_err(of_transport)?;
        self.transport
            .output(&mut self.unsent)
            .map_err(of_transport)
    }

    /// Waits until it can read or write, and does so once. Cancelling it loses nothing.
    pub(super) async fn exchange(&mut self, may_read: bool) -> Result<Moved, Failure> {
        let interest = match (may_read, !self.is_flushed()) {
            (true, true) => Interest::READABLE | Interest::WRITABLE,
            (true, false) => Interest::READABLE,
            (false, true) => Interest::WRITABLE,
            (false, false) => return std::future::pending().await,
        };
        let ready = self
            .stream
            .ready(interest)
            .await
            .map_err(|it| of_stream(&it))?;
        let mut moved = Moved::default();
        if may_read && ready.is_readable() {
            moved.has_read = self.read()?;
        }
        if !self.is_flushed() {
            match self.stream.try_write(&self.unsent) {
                Ok(written) => {
                    self.unsent.advance(written);
                    moved.has_written = true;
                }
                // What was read may say why the broker has closed the connection.
                Err(error) if error.kind() == io::ErrorKind::WouldBlock || moved.has_read => {}
                Err(error) => return Err(of_stream(&error)),
            }
        }
        Ok(moved)
    }

    fn read(&mut self) -> Result<bool, Failure> {
        if self.input.is_empty() && self.input.try_reclaim(16 * READ_BYTES) {
            self.input = BytesMut::new(); // It has grown for a large packet.
        }
        let read = match self.stream.try_read(&mut self.chunk) {
            Ok(0) => return Err(Failure::closed()),
            Ok(read) => &self.chunk[..read],
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(false),
            Err(error) => return Err(of_stream(&error)),
        };
        self.transport
            .feed(read, &mut self.input)
            .map_err(of_transport)?;
        self.transport
            .output(&mut self.unsent)
            .map_err(of_transport)?;
        Ok(true)
    }

    /// Writes the last bytes, and waits until the broker closes. Closing first, with unread bytes, could discard them.
    pub(super) async fn finish(mut self, packets: BytesMut) -> Result<(), Failure> {
        self.send(packets)?;
        while !self.is_flushed() {
            self.exchange(false).await?;
        }
        self.stream.shutdown().await.map_err(|it| of_stream(&it))?;
        loop {
            self.exchange(true).await?;
            self.input.clear();
        }
    }
}
