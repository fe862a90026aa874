//! The passes that measure the sockets for the shard's [ledger](crate::context::buffers), and reset the stalled
//! connections that the memory guard has chosen.

use super::Fanout;
use crate::connection::Phase;
use crate::connection::ending::Ending;
use crate::context::buffers::{Measured, Watched};

/// Maximum number of sockets that one turn measures.
const MEASURED_PER_TURN: usize = 512;

/// Milliseconds after which a closed socket is reset if its last bytes do not move.
const CLOSED_STALL_MS: u64 = 60_000;

impl Fanout<'_> {
    /// Continues the pass, if there is one.
    pub(crate) fn measure_buffers(&mut self) {
        for _ in 0..MEASURED_PER_TURN {
            let Some(mut watched) = self.cx.buffers.next() else {
                return;
            };
            let found = match watched.closed {
                Some(_) => self.measure_closed(&mut watched),
                None => self.measure_open(&mut watched),
            };
            (self.cx.buffers).record(watched, &found.unwrap_or_default(), self.cx.now_ms);
        }
    }

    fn measure_open(&mut self, watched: &mut Watched) -> Option<Measured> {
        let mut client = self.in_flow_at::<Phase>(watched.slot)?;
        let found = client.measure(watched)?;
        let stalled_ms = client.cx.now_ms - watched.moved_ms;
        if !std::mem::take(&mut watched.is_chosen) {
            return Some(found);
        }
        let id = client.id;
        if !client.state.is_closing() {
            client.cx.edge.services.memory.count_reset();
        }
        client.reset_socket();
        self.close(id, &Ending::stalled(stalled_ms));
        None
    }

    fn measure_closed(&self, watched: &mut Watched) -> Option<Measured> {
        let buffers = watched.closed.as_ref()?.buffers()?;
        watched.note_progress(buffers.progress.into(), buffers.output, self.cx.now_ms);
        let is_late = self.cx.now_ms - watched.moved_ms >= CLOSED_STALL_MS;
        if is_late || std::mem::take(&mut watched.is_chosen) {
            watched.closed.as_ref()?.discard_output();
            return None;
        }
        Some(Measured {
            bytes: buffers.output,
            ..Measured::default()
        })
    }
}
