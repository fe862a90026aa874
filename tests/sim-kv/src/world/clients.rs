//! The operations of clients, and checks of the answers.

use std::time::Duration;

use bifrust_kv::{Disk, ExecuteError};
use bifrust_model::{Hlc, TenantNumber};

use super::{Event, HEALED_WITHIN, World};
use crate::check::Broken;
use crate::client::{Answer, Doing, Home, Outcome};
use crate::node::range;
use crate::report::WRITES_MIN;
use crate::service::{Kind, Want};

impl World {
    /// A client begins an operation or repeats it.
    pub(super) fn go_on(&mut self, client: usize) -> Result<(), Broken> {
        self.clients[client].doing.take_if(|doing| doing.is_lost());
        if let Some(doing) = &self.clients[client].doing {
            let since = doing.since.max(self.plan.calm);
            if self.now > since + HEALED_WITHIN {
                let what = format!("client {client} waits since {:.3?}", doing.since);
                return Err(("healing", what));
            }
            self.attempt(client, None);
            return Ok(());
        }
        if self.now >= self.plan.quiet {
            return Ok(());
        }
        if let Some(end) = self.plan.naps.end(self.now) {
            let late = Duration::from_millis(self.rng.u64(1..300));
            self.after(end + late - self.now, Event::Client { client });
            return Ok(());
        }
        let service = self.plan.services[self.rng.usize(0..self.plan.services.len())];
        self.stamp = Hlc::from_millis(self.now.as_millis() as u64).max(Hlc(self.stamp.0 + 1));
        let clients = self
            .services
            .get_mut(&service)
            .expect("it is one of the plan");
        let want = clients.begin(client as u8, self.stamp, &mut self.rng);
        let found = &mut self.clients[client];
        let home = found.homes.get(&(service, want.key.clone()));
        let leader = home.map_or(0, |home| home.leader);
        let command = want.command.as_ref();
        found.doing = Some(Doing {
            service,
            may_repeat: command.is_none_or(|command| service.may_repeat(command)),
            is_in_doubt: false,
            want,
            since: self.now,
        });
        self.attempt(client, Some(leader));
        Ok(())
    }

    /// Sends the client's request to a node, or to a random one.
    pub(super) fn attempt(&mut self, client: usize, node: Option<usize>) {
        let node = node.unwrap_or_else(|| self.rng.usize(0..self.nodes.len()));
        let found = &mut self.clients[client];
        found.attempt += 1;
        let attempt = found.attempt;
        if let Some(doing) = &mut found.doing {
            doing.is_in_doubt = true;
        }
        let patience = Duration::from_millis(self.rng.u64(300..3_000));
        self.after(patience, Event::Timeout { client, attempt });
        let way = Duration::from_micros(self.rng.u64(50..1_000));
        self.after(
            way,
            Event::Ask {
                client,
                attempt,
                node,
            },
        );
    }

    /// The request of a client has reached a node.
    pub(super) fn ask(&mut self, client: usize, attempt: u64, node: usize) -> Result<(), Broken> {
        let Some(doing) = self.clients[client].doing.clone() else {
            return Ok(());
        };
        let is_copy = self.clients[client].attempt != attempt;
        if is_copy && (doing.want.command.is_none() || !doing.may_repeat) {
            return Ok(());
        }
        let Some(life) = self.nodes[node].life.as_mut() else {
            self.turned_away(client, attempt);
            return Ok(());
        };
        let Want { key, command } = doing.want;
        let home = self.clients[client]
            .homes
            .get(&(doing.service, key.clone()));
        let home = home.map_or_else(|| Some(range(doing.service)), |home| home.range);
        let doors = life.doors();
        // The client's knowledge may be outdated; then the node tells it.
        let remembered = home.filter(|range| doors.contains_key(range));
        let found = || {
            let mut doors = doors.iter();
            let found = doors.find(|(_, door)| door.has(doing.service, &key));
            found.map(|(range, _)| *range)
        };
        let range = remembered.or_else(found);
        let Some((range, door)) = range.and_then(|range| doors.get_key_value(&range)) else {
            drop(doors);
            self.turned_away(client, attempt);
            return Ok(());
        };
        let range = *range;
        let answers = self.answers.clone();
        let answer = move |outcome| {
            let mut answers = answers.lock();
            answers.push(Answer {
                client,
                attempt,
                node,
                range,
                outcome,
            });
        };
        match command {
            Some(command) => {
                let done = Box::new(move |done| answer(Outcome::Written(done)));
                door.write(lane(client), &key, command, done);
            }
            None => door.read(&key, Box::new(move |done| answer(Outcome::MayRead(done)))),
        }
        drop(doors);
        life.core.handle_arrivals(range);
        self.turns(node)
    }

    /// The node did not accept the request: the client tries another one soon.
    fn turned_away(&mut self, client: usize, attempt: u64) {
        let found = &mut self.clients[client];
        if let Some(doing) = found.doing.as_mut().filter(|_| found.attempt == attempt) {
            doing.is_in_doubt = false;
        }
        let soon = Duration::from_millis(self.rng.u64(10..100));
        self.after(soon, Event::Timeout { client, attempt });
    }

    /// Delivers a copy of a command that was acknowledged long ago.
    pub(super) fn copy(&mut self, node: usize, service: Kind, want: Want) -> Result<(), Broken> {
        let Some(life) = self.nodes[node].life.as_mut() else {
            return Ok(());
        };
        let doors = life.doors();
        let door = doors.iter().find(|(_, door)| door.has(service, &want.key));
        let (Some((range, door)), Some(command)) = (door, want.command) else {
            return Ok(());
        };
        let range = *range;
        door.write(lane(0), &want.key, command, Box::new(|_| {}));
        drop(doors);
        life.core.handle_arrivals(range);
        self.turns(node)
    }

    pub(super) fn take_answers(&mut self) -> Result<(), Broken> {
        self.take_frames();
        let answers = std::mem::take(&mut *self.answers.lock());
        for answer in answers {
            let client = answer.client;
            if self.clients[client].attempt != answer.attempt {
                continue;
            }
            if let Some(doing) = self.clients[client].doing.take() {
                let rest = self.take_answer(answer, doing)?;
                self.clients[client].attempt += 1;
                let soon = Duration::from_millis(self.rng.u64(1..rest));
                self.after(soon, Event::Client { client });
            }
        }
        Ok(())
    }

    /// Handles an answer; returns the maximum number of milliseconds until the client goes on.
    fn take_answer(&mut self, answer: Answer, doing: Doing) -> Result<u64, Broken> {
        let (client, service) = (answer.client, doing.service);
        let clients = self
            .services
            .get_mut(&service)
            .expect("it is one of the plan");
        let key = doing.want.key.clone();
        let error = match answer.outcome {
            Outcome::Written(Ok(told)) => {
                clients.wrote(client as u8, told)?;
                self.report.writes += 1;
                if doing.may_repeat {
                    self.repeat_late(answer.node, service, doing.want);
                }
                None
            }
            Outcome::MayRead(Ok(())) => {
                clients.read(client as u8, self.nodes[answer.node].disk.read())?;
                self.report.reads += 1;
                None
            }
            Outcome::Written(Err(error)) | Outcome::MayRead(Err(error)) => {
                let is_in_doubt = !error.is_known_not_applied();
                self.clients[client].doing = Some(Doing {
                    is_in_doubt,
                    ..doing
                });
                Some(error)
            }
        };
        let home = Home {
            range: (error != Some(ExecuteError::Elsewhere)).then_some(answer.range),
            leader: answer.node,
        };
        if home.range.is_none() || error.is_none() {
            self.clients[client].homes.insert((service, key), home);
        }
        let hurries = self.now >= self.plan.calm && self.report.writes < WRITES_MIN;
        Ok(match error {
            None if hurries => 30,
            None => 300,
            Some(ExecuteError::Elsewhere | ExecuteError::NotLeader) => 30,
            Some(_) => 100,
        })
    }

    /// Sends some commands to the node once more after they were answered.
    fn repeat_late(&mut self, node: usize, service: Kind, want: Want) {
        let has_faults = self.now < self.plan.calm;
        if has_faults && self.rng.u8(0..16) == 0 {
            let late = Duration::from_millis(self.rng.u64(1..5_000));
            let copy = Event::Copy {
                node,
                service,
                want,
            };
            self.after(late, copy);
        }
    }
}

/// Distributes the clients over three tenants.
fn lane(client: usize) -> TenantNumber {
    TenantNumber(client as u64 % 3)
}
