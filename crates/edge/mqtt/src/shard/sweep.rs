//! Applies what has changed outside the shard to its connections: settings, rules, quotas, a drain or a stop.

use bifrust_model::EventKind;
use bifrust_mqtt_codec::ReasonCode;
use bifrust_plugin_api::Redirect;

use super::read::Reader;
use crate::client::Connected;
use crate::connection::connecting::Connecting;
use crate::connection::ending::Ending;
use crate::connection::{Pause, Phase};
use crate::context::timer::STEP_MS;
use crate::drain::Moving;
use crate::fanout::Fanout;
use crate::id::ConnectionId;
use crate::mailbox::{Completion, PublishStep};
use crate::services::Services;

/// Maximum number of clients and filters that are checked against new rules per tick, so that other work is not delayed.
const REVIEWS_PER_TICK: usize = 8192;

/// Maximum number of slots that are checked against changed tenants in one turn.
const SLOTS_PER_TURN: usize = 4096;

/// Maximum number of clients that a sweep disconnects in one turn.
const CLOSES_PER_TURN: usize = 128;

/// What a shard has applied so far.
#[derive(Default)]
pub(super) struct Sweeps {
    /// Applies the settings and statuses of tenants.
    tenants: Pass,
    /// Applies users, rules, chains and bans.
    rules: Pass,
    /// The version of the join rules that all clients were checked against.
    join_version: u64,
    /// The last slot for which the balancer was asked.
    balanced: usize,
    /// While this node is being drained, or has a surplus of clients.
    moving_out: Option<Moving>,
    /// Whether the drain has to disconnect more clients before the next tick.
    is_drain_behind: bool,
}

impl Sweeps {
    /// Whether [`Sweeper::go_on`] has work.
    pub(super) fn is_unfinished(&self) -> bool {
        self.tenants.left > 0 || self.is_drain_behind
    }
}

/// Visits each slot once after a version has changed. After another change it goes on from where it is, so that
/// frequent changes do not keep it from the last slots.
#[derive(Default)]
struct Pass {
    version: u64,
    /// The number of slots at the last change. Later connections have the new version from their beginning.
    slots: usize,
    last: usize,
    left: usize,
}

impl Pass {
    fn follow(&mut self, version: u64, slots: usize) {
        if std::mem::replace(&mut self.version, version) != version {
            (self.slots, self.left) = (slots, slots);
        }
    }

    fn next_slot(&mut self) -> Option<usize> {
        self.left = self.left.checked_sub(1)?;
        self.last = (self.last + 1) % self.slots;
        Some(self.last)
    }
}

/// Goes through the connections of a shard.
pub(super) struct Sweeper<'a> {
    pub(super) fanout: Fanout<'a>,
    pub(super) sweeps: &'a mut Sweeps,
}

impl Sweeper<'_> {
    /// Runs at each tick.
    pub(super) fn follow_changes(&mut self) {
        let cx = &self.fanout.cx;
        if !cx.edge.services.lease.is_held() && !cx.is_stopping {
            self.end_without_lease();
        }
        let registry = &self.services().registry;
        let version = (registry.settings_version()).wrapping_add(registry.statuses_version());
        (self.sweeps.tenants).follow(version, self.fanout.connections.slots());
        self.follow_tenants();
        self.follow_limits();
        self.follow_auth();
        self.follow_balancer();
        self.follow_drain();
    }

    /// Runs in the turns between ticks, while a sweep is unfinished.
    pub(super) fn go_on(&mut self) {
        self.follow_tenants();
        if self.sweeps.is_drain_behind {
            self.follow_drain();
        }
    }

    fn services(&self) -> &Services {
        &self.fanout.cx.edge.services
    }

    fn read_last(&mut self, id: ConnectionId) {
        let Fanout {
            connections,
            cx,
            transit,
        } = &mut self.fanout;
        let fanout = Fanout {
            connections,
            cx,
            transit,
        };
        Reader { fanout }.read_last(id);
    }

    /// Closes all clients of a node without its lease.
    pub(super) fn end_without_lease(&mut self) {
        let why = self.services().why_not_serving();
        for id in self.fanout.connections.ids() {
            self.read_last(id);
            // A client that is still in its handshake gets a reason code when its CONNECT arrives.
            let entry = self.fanout.connections.get(id);
            if entry.is_some_and(|it| matches!(it.phase, Phase::Fresh(_))) {
                continue;
            }
            let waiting = self.fanout.client::<Connecting>(id);
            let refused = waiting.map(|mut client| client.refuse_waiting(why));
            let busy = || Ending::of(EventKind::ServerBusy, ReasonCode::SERVER_BUSY, why);
            self.fanout.close(id, &refused.unwrap_or_else(busy));
        }
    }

    /// Applies changed rate limits, beats and `MessageOrigin` to some clients, and disconnects those of tenants that were
    /// suspended or deleted.
    fn follow_tenants(&mut self) {
        let mut work = 0;
        while work < SLOTS_PER_TURN
            && let Some(slot) = self.sweeps.tenants.next_slot()
        {
            work += 1;
            if let Some(id) = self.fanout.connections.id_at(slot) {
                self.fanout.serve::<Connected>(id, |client| {
                    client.follow_rate();
                    client.follow_origin();
                    client.follow_beat();
                    let status = client.check_tenant_status();
                    status.inspect_err(|_| work += SLOTS_PER_TURN / CLOSES_PER_TURN)
                });
            }
        }
    }

    /// Applies changed quotas, and reads from the paused clients of their tenants again.
    fn follow_limits(&mut self) {
        let Fanout {
            connections, cx, ..
        } = &mut self.fanout;
        let changed = cx.usage_counters.follow_limits(&cx.edge.services.usage);
        if changed.is_empty() {
            return;
        }
        let is_changed = |id| {
            connections
                .get(id)
                .is_some_and(|it| changed.contains(&it.connection.counter))
        };
        for id in cx.rates.end_pauses(is_changed) {
            if let Some(mut client) = self.fanout.client::<Connected>(id) {
                client.resume(Pause::Quota);
            }
        }
    }

    /// Checks connected clients again after users, rules, bans or settings have changed.
    fn follow_auth(&mut self) {
        let listeners = self.fanout.cx.edge.listeners.iter();
        let chains = listeners.filter_map(|listener| listener.chain.as_ref());
        let version = chains.fold(self.services().auth.version(), |sum, chain| {
            sum.wrapping_add(chain.version())
        });
        let bans = self.services().bans.as_ref().map_or(0, |it| it.version());
        let settings = self.services().registry.settings_version();
        let join_version = self.services().join_rules.version();
        let of_listeners = self
            .fanout
            .cx
            .edge
            .listeners
            .iter()
            .filter_map(|it| it.tls.as_ref());
        let revocations: u64 = of_listeners
            .map(|it| u64::from(it.revocations_version()))
            .sum();
        let version = version
            .wrapping_add(bans)
            .wrapping_add(revocations)
            .wrapping_add(settings)
            .wrapping_add(join_version);
        (self.sweeps.rules).follow(version, self.fanout.connections.slots());
        let (mut work, since) = (0, self.sweeps.join_version);
        while work < REVIEWS_PER_TICK
            && let Some(slot) = self.sweeps.rules.next_slot()
        {
            work += 1;
            if let Some(id) = self.fanout.connections.id_at(slot) {
                self.fanout.serve::<Connected>(id, |client| {
                    client.check_bans()?;
                    client.note_acl();
                    client.count_for_user();
                    work += client.review_since(since)?;
                    // After the review, which brings the roles of a grant up to date.
                    client.check_client_id()
                });
            }
        }
        if self.sweeps.rules.left == 0 {
            self.sweeps.join_version = join_version;
        }
    }

    /// The connection in the slot after the one that was last offered another server.
    fn next_to_move(&mut self, slots: usize) -> Option<ConnectionId> {
        self.sweeps.balanced = (self.sweeps.balanced + 1) % slots;
        self.fanout.connections.id_at(self.sweeps.balanced)
    }

    /// Asks the balancer about some clients at each tick, and about all of them within
    /// `redirect_check`, so that clients to be moved do not all leave at once.
    fn follow_balancer(&mut self) {
        let within = self.fanout.cx.edge.config.redirect_check.as_millis();
        let within = usize::try_from(within).unwrap_or(usize::MAX).max(1);
        let slots = self.fanout.connections.slots();
        let count = (slots.saturating_mul(STEP_MS as usize) / within + 1).min(slots);
        for _ in 0..count {
            if let Some(id) = self.next_to_move(slots)
                && let Some(redirect) = self.redirect(id)
            {
                self.read_last(id);
                self.fanout.close(id, &Ending::redirected(&redirect));
            }
        }
    }

    /// Disconnects clients at the chosen rate while this node is being drained, or has a surplus.
    fn follow_drain(&mut self) {
        let cx = &self.fanout.cx;
        let (mailboxes, shard, now_ms) = (cx.edge.mailboxes.clone(), cx.shard, cx.now_ms);
        self.sweeps.is_drain_behind = false;
        let drain = self.services().drain.clone();
        let of_drain = drain.rate_in_force();
        let Some(per_second) = of_drain.or_else(|| drain.surplus_per_second()) else {
            self.sweeps.moving_out = None;
            return mailboxes.set_clients_left(shard, None);
        };
        let mut moving = (self.sweeps.moving_out).unwrap_or_else(|| Moving::new(now_ms));
        let owed = moving.due(now_ms, per_second, mailboxes.shards());
        let mut due = owed.min(CLOSES_PER_TURN as u64);
        let slots = self.fanout.connections.slots();
        for _ in 0..slots {
            if due == 0 {
                break;
            }
            let id = self.next_to_move(slots);
            let Some(id) = id.filter(|id| self.fanout.connections.session(*id).is_some()) else {
                continue; // A client that still connects is refused.
            };
            if of_drain.is_none() && !drain.take_surplus() {
                break;
            }
            let redirect = self.other_server(id);
            self.read_last(id);
            self.fanout.close(id, &Ending::redirected(&redirect));
            moving.count();
            due -= 1;
        }
        self.sweeps.moving_out = Some(moving);
        self.sweeps.is_drain_behind = due == 0 && owed > CLOSES_PER_TURN as u64;
        // Only when no client was left to disconnect, because counting visits all connections.
        let connections = self.fanout.connections.iter();
        let is_done = of_drain.is_some() && due > 0;
        let left = is_done.then(|| connections.filter(|it| it.phase.uses_session()).count());
        mailboxes.set_clients_left(shard, left);
    }

    fn other_server(&mut self, id: ConnectionId) -> Redirect {
        let listener = self
            .fanout
            .connections
            .get(id)
            .map_or(0, |it| it.connection.listener);
        self.services().other_server(listener, id.generation)
    }

    fn redirect(&mut self, id: ConnectionId) -> Option<Redirect> {
        let session = self.fanout.connections.session(id)?;
        self.fanout
            .cx
            .edge
            .services
            .balancer
            .redirect(&session.client)
    }

    /// Disconnects all clients. Each is told another server if the balancer or the cluster has one.
    pub(super) fn stop_all(&mut self) {
        self.fanout.cx.is_stopping = true;
        self.fanout.retry_unreached();
        for id in self.fanout.connections.ids() {
            self.read_last(id);
            let waiting = self.fanout.client::<Connecting>(id);
            let refused = waiting.map(|mut client| client.refuse_waiting("the node is stopping"));
            let ending = refused.unwrap_or_else(|| {
                let elsewhere = self.redirect(id).or_else(|| {
                    Some(self.other_server(id)).filter(|other| other.reference.is_some())
                });
                match elsewhere {
                    Some(redirect) => Ending::redirected(&redirect).for_stop(),
                    None => Ending::stopping(),
                }
            });
            self.fanout.close(id, &ending);
        }
    }

    /// Lets publishers continue when the stores and the other shards have caught up. Between ticks, it looks at them only
    /// if the stores have more room.
    pub(super) fn resume_publishers(&mut self, is_tick: bool) {
        while let Some(id) = self.fanout.cx.stores.backlogs.next_turn() {
            (self.fanout).complete(id, Completion::Step(0, PublishStep::Turn));
        }
        while let Some(id) = self.fanout.cx.stores.retained_inserts.next_turn() {
            if let Some(mut client) = self.fanout.client::<Connected>(id) {
                client.insert_in_turn();
            }
        }
        let cx = &mut *self.fanout.cx;
        if cx.agenda.waiting_for_stores.is_empty() || !(cx.stores.take_relief() || is_tick) {
            return;
        }
        for id in std::mem::take(&mut cx.agenda.waiting_for_stores) {
            // A connection that has ended is not read any more.
            let Some(mut client) = self.fanout.in_flow::<Connected>(id) else {
                continue;
            };
            let (cx, tenant) = (&mut *client.cx, client.state.tenant.number);
            let must_wait = cx.stores.must_stay(tenant)
                || !cx.has_input_room(id, client.connection, client.state)
                || (0..cx.edge.mailboxes.shards())
                    .any(|at| cx.edge.mailboxes.must_wait(at, tenant, cx.shard.into()))
                || (cx.edge.services.others.as_ref())
                    .is_some_and(|it| it.must_wait_for_any(tenant));
            if must_wait {
                client.cx.agenda.waiting_for_stores.push(id);
            } else {
                client.resume(Pause::Store);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pass_visits_all_slots_of_the_last_change_although_more_are_added() {
        let mut pass = Pass::default();
        pass.follow(1, 4);
        assert_eq!([pass.next_slot(), pass.next_slot()], [Some(1), Some(2)]);
        pass.follow(2, 4);
        pass.follow(2, 8);
        let rest = Vec::from_iter(std::iter::from_fn(|| pass.next_slot()));
        assert_eq!(rest, [3, 0, 1, 2]);
    }
}
