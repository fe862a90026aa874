//! Connects that must be refused, on any node and during faults: another user wants the stored session of a client, or
//! the password is wrong.

use std::time::Duration;

use bifrust_mqtt_codec::ReasonCode;
use bifrust_sim_kv::{Broken, World};

use crate::brokers::{Brokers, By, PERSISTENT};
use crate::client::stored::may_be_ended;
use crate::packet::{Connect, ToClient, User};

/// Time between two attempts.
const TRIES_EVERY: Duration = Duration::from_millis(560);

impl Brokers {
    /// Makes an attempt, and schedules the next one.
    pub(crate) fn intrude(&mut self, world: &mut World) {
        if world.now() >= world.plan().calm {
            return;
        }
        self.after(world, TRIES_EVERY, By::Client, |brokers, world| {
            brokers.intrude(world);
            Ok(())
        });
        let client = world.random().u8(0..PERSISTENT);
        let has_password = world.random().u8(0..5) > 0;
        let connect = Connect {
            user: if has_password {
                User::Stranger
            } else {
                User::Impostor
            },
            clean_start: world.random().bool(),
            will: None,
        };
        if self.clients[usize::from(client)].has_session
            && !may_be_ended(self.seed, client)
            && let Some(running) = self.any_process(world)
        {
            self.open(world, running, client, connect);
        }
    }

    pub(crate) fn take_as_intruder(
        &mut self,
        world: &mut World,
        (client, user): (u8, User),
        number: u32,
        packet: ToClient,
    ) -> Result<(), Broken> {
        world.report(format!("{user:?} on connection {number} gets {packet:?}"));
        match packet {
            ToClient::Closed => self.close(world, number, Duration::ZERO),
            ToClient::NotConnected(reason) => {
                self.record.check_reported(client, number, reason)?;
                let is_for_user = user == User::Stranger && reason == ReasonCode::NOT_AUTHORIZED;
                self.count(|summary| summary.strangers += u64::from(is_for_user));
            }
            _ if user == User::Stranger => {
                let what = format!("another user got the session of client {client}");
                return Err(("sessions belong to their users", what));
            }
            _ => {
                let what = format!("connection {number} got {packet:?} with a wrong password");
                return Err(("only what is permitted happens", what));
            }
        }
        Ok(())
    }
}
