//! The rules of MQTT for one connection.

pub(crate) mod ack;
mod acl;
mod close;
mod connect;
pub(crate) mod deliver;
mod dispatch;
mod events;
mod explain;
pub(crate) mod input;
mod leave;
mod observe;
mod output;
mod publish;
mod quotas;
pub(crate) mod subscribe;
mod timers;

use crate::connection::Pause;
use crate::id::Seat;
use crate::shard::Shard;

impl Shard {
    pub(crate) fn pause(&mut self, seat: Seat, pause: Pause) {
        let now_ms = self.now_ms;
        if let Some(connection) = self.connection(seat) {
            connection.pause(pause, now_ms);
        }
        if pause == Pause::Unknown {
            self.watch_answers(seat);
        }
    }

    /// Removes one reason for a pause. Reading continues after the last one is removed.
    pub(crate) fn resume(&mut self, seat: Seat, pause: Pause) {
        let now_ms = self.now_ms;
        if (self.connection(seat)).is_some_and(|connection| connection.unpause(pause, now_ms)) {
            self.wake(seat.slot);
        }
    }

    /// Has the connection read, or write what waited for its socket, in this turn or the next.
    pub(crate) fn wake(&mut self, slot: u32) {
        if let Some(connection) = self.connections.get_mut(slot as usize)
            && !std::mem::replace(&mut connection.is_woken, true)
        {
            self.woken.push_back(slot);
        }
    }
}
