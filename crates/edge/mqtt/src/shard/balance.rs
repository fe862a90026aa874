//! Moves clients to other servers, and disconnects all clients when this server stops.

use bifrust_plugin_api::Redirect;

use super::Shard;
use super::timer::STEP_MS;
use crate::connection::Ending;
use crate::drain::Moving;
use crate::mailbox::Seat;

impl Shard {
    /// Asks the balancer about some clients at each tick, and about all of them within
    /// `redirect_check`, so that clients to be moved do not all leave at once.
    pub(super) fn follow_balancer(&mut self) {
        let within = self.edge.config.redirect_check.as_millis();
        let within = usize::try_from(within).unwrap_or(usize::MAX).max(1);
        let slots = self.connections.capacity();
        let count = (slots.saturating_mul(STEP_MS as usize) / within + 1).min(slots);
        for _ in 0..count {
            self.balanced = (self.balanced + 1) % slots;
            let seat = u32::try_from(self.balanced)
                .ok()
                .and_then(|slot| self.seat(slot));
            if let Some(seat) = seat
                && let Some(redirect) = self.redirect(seat)
            {
                self.read_last(seat);
                self.end(seat, Ending::redirected(&redirect));
            }
        }
    }

    /// Disconnects clients at the chosen rate while this node is being drained.
    pub(super) fn follow_drain(&mut self) {
        let Some(per_second) = self.edge.services.drain.clients_per_second() else {
            self.moving_out = None;
            self.edge.mailboxes.set_clients_left(self.id, None);
            return;
        };
        let now_ms = self.now_ms;
        let mut moving = *self.moving_out.get_or_insert_with(|| Moving::new(now_ms));
        let mut due = moving.due(now_ms, per_second, self.edge.mailboxes.shards());
        let slots = self.connections.capacity();
        for _ in 0..slots {
            if due == 0 {
                break;
            }
            self.balanced = (self.balanced + 1) % slots;
            let seat = u32::try_from(self.balanced)
                .ok()
                .and_then(|slot| self.seat(slot));
            let Some(seat) = seat.filter(|seat| self.session(*seat).is_some()) else {
                continue; // A client that still connects is refused.
            };
            let redirect = self.other_server(seat);
            self.read_last(seat);
            self.end(seat, Ending::redirected(&redirect));
            moving.count();
            due -= 1;
        }
        self.moving_out = Some(moving);
        // Only when no client was left to disconnect, because counting visits all connections.
        let left = (due > 0).then(|| {
            let connections = self.connections.iter();
            connections
                .filter(|(_, it)| it.phase.uses_session())
                .count()
        });
        self.edge.mailboxes.set_clients_left(self.id, left);
    }

    fn other_server(&mut self, seat: Seat) -> Redirect {
        let listener = self
            .connection(seat)
            .map_or(0, |connection| connection.listener);
        (self.edge.services).other_server(listener, seat.generation)
    }

    fn redirect(&mut self, seat: Seat) -> Option<Redirect> {
        let client = self.session(seat)?.client.clone();
        self.edge.services.balancer.redirect(&client)
    }

    /// Disconnects all clients. Each is told another server if the balancer or the cluster has one.
    pub(super) fn stop_all(&mut self) {
        self.is_stopping = true;
        self.retry_unreached();
        for seat in self.seats() {
            self.read_last(seat);
            if self.refuse_waiting(seat, "the node is stopping") {
                continue;
            }
            let elsewhere = self.redirect(seat).or_else(|| {
                Some(self.other_server(seat)).filter(|other| other.reference.is_some())
            });
            let ending = match elsewhere {
                Some(redirect) => Ending::redirected(&redirect).for_stop(),
                None => Ending::stopping(),
            };
            self.end(seat, ending);
        }
    }
}
