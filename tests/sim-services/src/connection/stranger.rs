//! Another user tries to take over the stored sessions of the clients, on any node and during faults.

use std::sync::Arc;
use std::time::Duration;

use bifrust_inbox::{InboxError, Open, Opened};
use bifrust_model::{ClientInfo, Protocol};
use bifrust_session_dict::Claim;
use bifrust_sim_kv::{Running, World};

use super::{RECEIVE_MAX, connection_ref, name, reply};
use crate::brokers::{Brokers, By, PERSISTENT};

const USER: &str = "stranger";

/// Time between two attempts.
const TRIES_EVERY: Duration = Duration::from_millis(700);

impl Brokers {
    /// Makes an attempt, and schedules the next one. `number` is that of the connection; attempts count down from the
    /// highest one, which no client reaches.
    pub(crate) fn intrude(&mut self, world: &mut World, number: u32) {
        if world.now() >= world.plan().calm {
            return;
        }
        self.after(world, TRIES_EVERY, By::Client, move |brokers, world| {
            brokers.intrude(world, number - 1);
            Ok(())
        });
        let client = world.random().u8(0..PERSISTENT);
        let nodes = world.node_ids().len();
        let node = world.random().usize(0..nodes);
        if self.clients[usize::from(client)].has_session {
            self.after(world, Duration::ZERO, By::Node(node), move |brokers, _| {
                brokers.claim_as_stranger(node, client, number);
                Ok(())
            });
        }
    }

    fn claim_as_stranger(&mut self, node: usize, client: u8, number: u32) {
        let Some(running) = self.program_on(node).map(|program| program.running) else {
            return;
        };
        let done = reply(self, running, number, move |brokers, _, claim| {
            match claim {
                // The client is away, or a new leader has not heard of its connection yet.
                Claim::Granted { .. } => brokers.attach_as_stranger(running, client, number),
                Claim::OtherUser => brokers.end_stranger(running, client, number, true),
                Claim::Superseded | Claim::Undecided => {
                    brokers.end_stranger(running, client, number, false);
                }
            }
            Ok(())
        });
        let key = self.session_key(client);
        if let Some(program) = self.program(running) {
            let owner = connection_ref(running, client, number);
            let stamp = program.clock.stamp();
            (program.dict).claim(key, Some(USER.into()), owner, stamp, done);
        }
    }

    fn attach_as_stranger(&mut self, running: Running, client: u8, number: u32) {
        let done = reply(
            self,
            running,
            number,
            move |brokers, _, opened: Result<Opened, InboxError>| {
                let Err(error) = opened else {
                    let what = format!("another user got the session of client {client}");
                    return Err(("sessions belong to their users", what));
                };
                brokers.end_stranger(running, client, number, error == InboxError::OtherUser);
                Ok(())
            },
        );
        let open = Open {
            tenant: self.tenant.clone(),
            client: Arc::new(ClientInfo {
                tenant: self.tenant.name.clone(),
                user: Some(USER.into()),
                client: name(client),
                peer: None,
                protocol: Protocol::V5,
            }),
            owner: connection_ref(running, client, number),
            clean_start: number.is_multiple_of(2),
            expiry_seconds: u32::MAX,
            window: RECEIVE_MAX,
            will: None,
        };
        if let Some(program) = self.program(running) {
            program.inbox().attach(open, done);
        }
    }

    /// An attempt has failed: because of its user, or of a fault.
    fn end_stranger(&mut self, running: Running, client: u8, number: u32, is_refused: bool) {
        self.count(|tally| tally.strangers += u64::from(is_refused));
        let key = self.session_key(client);
        if let Some(program) = self.program(running) {
            (program.dict).release(&key, connection_ref(running, client, number));
        }
    }
}
