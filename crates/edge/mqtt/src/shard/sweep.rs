//! Applies what has changed outside the shard to its connections: settings, rules, quotas, a drain or a stop.

use bifrust_model::EventKind;
use bifrust_plugin_api::Redirect;
use bifrust_usage::Level;

use super::Shard;
use crate::connection::Pause;
use crate::connection::ending::Ending;
use crate::context::tallies::MEASURED_PER_TICK;
use crate::context::timer::STEP_MS;
use crate::drain::Moving;
use crate::id::{Seat, TallyId};
use crate::session::rate::Rate;

/// Maximum number of clients and filters checked per tick, so that other work is not delayed.
const PER_TICK: usize = 8192;

/// Progress of a shard's review of its clients.
#[derive(Default)]
pub(crate) struct Reviews {
    /// The sum of the versions of users, rules and chains at the last tick.
    version: u64,
    /// The slot that was checked last.
    slot: usize,
    slots_left: usize,
}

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

    pub(crate) fn other_server(&mut self, seat: Seat) -> Redirect {
        let listener = self
            .connection(seat)
            .map_or(0, |connection| connection.listener);
        (self.edge.services).other_server(listener, seat.generation)
    }

    pub(crate) fn redirect(&mut self, seat: Seat) -> Option<Redirect> {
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

    /// Applies changed rate limits to connected clients.
    pub(super) fn follow_settings(&mut self) {
        let version = self.edge.services.registry.settings_version();
        if std::mem::replace(&mut self.settings_version, version) == version {
            return;
        }
        for seat in self.seats() {
            let Some(session) = self.session(seat) else {
                continue;
            };
            let rate = Rate::of(&session.tenant.settings.load()).map(Box::new);
            let Some(connection) = self.connection(seat) else {
                continue;
            };
            // A change for another tenant must not give this connection a new budget.
            if connection.rate.as_deref().map(Rate::limits) == rate.as_deref().map(Rate::limits) {
                continue;
            }
            connection.rate = rate;
            self.resume(seat, Pause::Rate);
            self.mark_dirty(seat.slot);
        }
    }

    pub(super) fn end_cut_off(&mut self) {
        const WHY: &str = "this node closes its clients, because it was cut off or stood still";
        for seat in self.seats() {
            self.read_last(seat);
            if !self.refuse_waiting(seat, WHY) {
                let reason = bifrust_mqtt_codec::ReasonCode::SERVER_BUSY;
                self.end(seat, Ending::of(EventKind::ServerBusy, reason, WHY));
            }
        }
    }

    /// Reads from the clients of tenants whose limits have changed.
    fn end_pauses(&mut self, changed: &[TallyId]) {
        let connections = &self.connections;
        let is_changed = |seat: &Seat, _: &mut u64| {
            (connections.get(seat.slot as usize)).is_some_and(|it| changed.contains(&it.tally))
        };
        let mut ended: Vec<_> = self.paused_by_quota.extract_if(is_changed).collect();
        ended.sort_unstable_by_key(|(seat, _)| seat.slot); // The order of the map is random.
        for (seat, _) in ended {
            self.resume(seat, Pause::Quota);
        }
    }

    /// Lets publishers continue when the stores and the other shards have caught up.
    pub(super) fn resume_publishers(&mut self) {
        if self.waiting_for_stores.is_empty()
            || !self.stores.has_room()
            || self.lookups > self.lookups_max() / 2
        {
            return;
        }
        let (edge, from) = (self.edge.clone(), usize::from(self.id));
        for seat in std::mem::take(&mut self.waiting_for_stores) {
            let tenant = self.publisher(seat).map(|session| session.tenant.number);
            let others = edge.services.others.as_ref();
            let must_wait = tenant.is_some_and(|tenant| {
                (0..edge.mailboxes.shards()).any(|at| edge.mailboxes.must_wait(at, tenant, from))
                    || others.is_some_and(|others| others.must_wait_for_any(tenant))
            });
            if must_wait {
                self.waiting_for_stores.push(seat)
            } else {
                self.resume(seat, Pause::Store)
            }
        }
    }

    /// Applies changed quotas to connected clients.
    pub(super) fn follow_limits(&mut self) {
        let usage = &self.edge.services.usage;
        let (tallies, version) = (&mut self.tallies, usage.limits_version());
        if std::mem::replace(&mut tallies.limits_version, version) == version {
            return;
        }
        let mut changed = Vec::new();
        for (tenant, id) in &tallies.by_tenant {
            let (tally, limits) = (&mut tallies.all[id.0 as usize], usage.limits(*tenant));
            if tally.limits != limits {
                tallies.limited -= usize::from(tally.limits.is_some());
                tallies.limited += usize::from(limits.is_some());
                tally.set_limits(limits);
                changed.push(*id);
            }
        }
        self.end_pauses(&changed);
    }

    /// Measures the messages in the memory of some sessions. Counting them one by one would slow down each message.
    pub(super) fn measure_queues(&mut self) {
        let tallies = &mut self.tallies;
        if self.room.used() == 0 && !tallies.has_queued && tallies.measured == 0 {
            return;
        }
        let (from, slots) = (tallies.measured, self.connections.capacity());
        tallies.measured = slots.min(from + MEASURED_PER_TICK);
        for slot in from..tallies.measured {
            if let Some(connection) = self.connections.get_mut(slot) {
                let id = connection.tally;
                let bytes = connection.session().map_or(0, |it| it.queued_bytes());
                tallies.get(id).queued.1 += i64::try_from(bytes).unwrap_or(0);
            }
        }
        if tallies.measured < slots {
            return;
        }
        (tallies.measured, tallies.has_queued) = (0, false);
        for tally in &mut tallies.all {
            let (before, now) = tally.queued;
            if before != now {
                tally.change([(Level::SessionMemoryBytes, now - before)].into());
            }
            tally.queued = (now, 0);
            tallies.has_queued |= now > 0;
        }
    }

    /// Checks connected clients again after users or rules have changed.
    pub(super) fn follow_auth(&mut self) {
        let chains = (self.edge.listeners.iter()).filter_map(|listener| listener.chain.as_ref());
        let version = chains.fold(self.edge.services.auth.version(), |sum, chain| {
            sum.wrapping_add(chain.version())
        });
        let slots = self.connections.capacity();
        if std::mem::replace(&mut self.reviews.version, version) != version {
            self.reviews.slots_left = slots;
        }
        let mut work = 0;
        while self.reviews.slots_left > 0 && work < PER_TICK {
            self.reviews.slots_left -= 1;
            self.reviews.slot = (self.reviews.slot + 1) % slots;
            let slot = u32::try_from(self.reviews.slot).ok();
            work += 1;
            if let Some(seat) = slot.and_then(|slot| self.seat(slot)) {
                self.note_acl(seat.slot);
                work += self.review(seat);
            }
        }
    }

    /// Disconnects the clients of tenants that were suspended or deleted since the last tick.
    pub(super) fn follow_standings(&mut self) {
        let version = self.edge.services.registry.standings_version();
        if std::mem::replace(&mut self.standings_version, version) != version {
            for seat in self.seats() {
                self.check_standing(seat);
            }
        }
    }
}
