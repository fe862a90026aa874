//! Persistent members of groups that stop acknowledging messages or stay away, so that other members get their messages.

use std::time::Duration;

use bifrust_sim_kv::{Broken, World};

use crate::brokers::{Brokers, By, is_transient};
use crate::packet::ToBroker;

/// For how long a client stops acknowledging, in milliseconds.
const STUCK_MS: std::ops::Range<u64> = 1_000..4_000;

/// For how long a client stays away, in milliseconds.
const AWAY_MS: std::ops::Range<u64> = 9_500..12_000;

/// Whether members are slow: in half of the seeds with groups.
fn has_slow_members(seed: u64) -> bool {
    crate::has_groups(seed) && seed % 8 >= 4
}

impl Brokers {
    /// Now and then, lets a connected client stop acknowledging or leave, for a time that ends with the faults. Returns
    /// whether it has left.
    pub(super) fn slow_down(&mut self, world: &mut World, client: u8) -> Result<bool, Broken> {
        let (now, calm) = (world.now(), world.plan().calm);
        if !has_slow_members(self.seed) || is_transient(client) {
            return Ok(false);
        }
        let (chance, found) = (
            world.random().u8(0..150),
            &mut self.clients[usize::from(client)],
        );
        let duration = world
            .random()
            .u64(if chance == 0 { AWAY_MS } else { STUCK_MS });
        let duration = Duration::from_millis(duration);
        if chance > 5 || found.held.is_some() || now + duration > calm {
            return Ok(false);
        }
        if chance == 0 {
            found.absence.until = now + duration;
            return self.vanish(world, client).map(|()| true);
        }
        found.held = Some(Vec::new());
        self.after(world, duration, By::Client, move |brokers, world| {
            let held = brokers.clients[usize::from(client)].held.take();
            for packet in held.into_iter().flatten() {
                brokers.send_to_broker(world, client, packet);
            }
            Ok(())
        });
        Ok(false)
    }

    /// Sends PUBACK or PUBREC, unless the client has stopped acknowledging.
    pub(super) fn acknowledge(&mut self, world: &mut World, client: u8, packet: ToBroker) {
        match &mut self.clients[usize::from(client)].held {
            Some(held) => held.push(packet),
            None => self.send_to_broker(world, client, packet),
        }
    }
}
