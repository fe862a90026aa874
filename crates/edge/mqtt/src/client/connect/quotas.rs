//! The totals that can refuse a CONNECT. They are checked after the claim of the session, so that a client at the
//! limit can still replace its own connection and resume its own session.

use bifrust_inbox::{InboxError, Lookup};
use bifrust_plugin_api::Resource;
use bifrust_registry::Quota;
use bifrust_usage::Level;

use super::judge;
use crate::context::tallies::CONNECTION_BYTES;
use crate::id::Seat;
use crate::mailbox::Completion;
use crate::shard::Shard;

/// What a connection needs.
const PER_CONNECTION: [(Quota, Level, u64); 2] = [
    (Quota::TotalConnections, Level::Connections, 1),
    (
        Quota::TotalSessionMemoryBytes,
        Level::SessionMemoryBytes,
        CONNECTION_BYTES as u64,
    ),
];

const SESSIONS: Quota = Quota::TotalPersistentSessions;

const SPACE: Quota = Quota::TotalPersistentSessionSpaceBytes;

impl Shard {
    /// Counts the client as connected if its tenant has room, and goes on to open its session.
    pub(super) fn admit_client(&mut self, seat: Seat, took_over: bool) {
        let edge = self.edge.clone();
        let usage = &edge.services.usage;
        let Some(connecting) = self.connecting(seat) else {
            return;
        };
        let Some(accepted) = &connecting.accepted else {
            return;
        };
        let (key, is_persistent) = (accepted.key(), accepted.expiry_seconds > 0);
        let connect_len = connecting.packet_len;
        let limits = usage.limits(key.tenant);
        let limit = |quota| limits.as_ref()?.get(quota);
        let mut reserved = Vec::new();
        for (quota, level, amount) in PER_CONNECTION {
            if let Some(limit) = limit(quota).filter(|_| !took_over) {
                match usage.account(key.tenant).reserve(level, amount, limit) {
                    Ok(reservation) => reserved.push(reservation),
                    Err(_) => return self.refuse_for(seat, quota),
                }
            }
        }
        let tally = self.tallies.connect(key.tenant, usage);
        drop(reserved);
        if let Some(connection) = self.connection(seat) {
            connection.tally = tally;
            // These bytes were read before the tenant was known.
            let read = connect_len + connection.tail.len();
            self.tallies.get(tally).traffic.bytes_in += read as u64;
            self.charge(seat, Quota::TotalInboundBytesPerSecond, read);
        }
        if is_persistent
            && (limit(SESSIONS).or_else(|| limit(SPACE)).is_some()
                || self.provider_refuses_session(seat))
        {
            let done = self.reply(seat, Completion::LookedUp);
            return edge.services.inbox.look_up(&key, done);
        }
        self.attach(seat, None);
    }

    /// It is known whether the client has a stored session. Only a new one needs room.
    pub(crate) fn looked_up(&mut self, seat: Seat, result: Result<Lookup, InboxError>) {
        if self.connecting(seat).is_none() {
            return;
        }
        let limited = match result {
            Ok(Lookup::Absent) if self.provider_refuses_session(seat) => {
                return self.refuse_for(seat, SESSIONS);
            }
            Ok(Lookup::Absent) => self.limited(seat.slot),
            Ok(Lookup::Present | Lookup::Unsettled) => None,
            Err(error) => return self.refuse_and_end(seat, &judge::inbox_error(error)),
        };
        let Some(limited) = limited else {
            return self.attach(seat, None);
        };
        let (account, limits) = (&limited.account, &limited.limits);
        if (limits.get(SPACE)).is_some_and(|limit| !account.has_room(Level::QueuedBytes, 1, limit))
        {
            return self.refuse_for(seat, SPACE);
        }
        let limit = limits.get(SESSIONS);
        let reserved = limit.map(|limit| account.reserve(Level::PersistentSessions, 1, limit));
        match reserved.transpose() {
            Ok(reserved) => self.attach(seat, reserved),
            Err(_) => self.refuse_for(seat, SESSIONS),
        }
    }

    fn provider_refuses_session(&mut self, seat: Seat) -> bool {
        let edge = self.edge.clone();
        let accepted = self.connecting(seat).and_then(|it| it.accepted.as_ref());
        accepted.is_some_and(|it| {
            !(edge.services.quotas).has(&it.tenant, Resource::TotalPersistentSessions)
        })
    }

    fn refuse_for(&mut self, seat: Seat, quota: Quota) {
        let refused = judge::out_of(&self.edge.services, quota);
        self.refuse_and_end(seat, &refused);
    }
}
