//! Writes an answer of any size while the caller reads it.

use std::io::{self, BufWriter, Write};

use axum::body::Body;
use axum::http::header;
use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;
use tokio::sync::mpsc;

/// The size of the pieces of an answer, and how many of them wait for the connection.
const PIECE_BYTES: usize = 64 << 10;
const WAITING_MAX: usize = 4;

pub(super) type Writer = serde_json::Serializer<BufWriter<Pipe>>;

/// Waits while the connection has no room, and fails once the connection has ended.
pub(super) struct Pipe(mpsc::Sender<io::Result<Bytes>>);

impl Write for Pipe {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let sent = self.0.blocking_send(Ok(Bytes::copy_from_slice(bytes)));
        sent.map_err(|_| io::Error::from(io::ErrorKind::BrokenPipe))?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The JSON that `write` produces on another thread.
pub(super) fn json(
    write: impl FnOnce(&mut Writer) -> serde_json::Result<()> + Send + 'static,
) -> Response {
    let (send, mut pieces) = mpsc::channel(WAITING_MAX);
    tokio::task::spawn_blocking(move || {
        let mut writer = Writer::new(BufWriter::with_capacity(PIECE_BYTES, Pipe(send.clone())));
        let written = write(&mut writer).map_err(io::Error::from);
        if let Err(error) = written.and_then(|()| writer.into_inner().flush()) {
            let _ = send.blocking_send(Err(error)); // The connection may have ended.
        }
    });
    let pieces = futures_util::stream::poll_fn(move |context| pieces.poll_recv(context));
    let media_type = [(header::CONTENT_TYPE, "application/json")];
    (media_type, Body::from_stream(pieces)).into_response()
}
