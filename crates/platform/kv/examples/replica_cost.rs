//! Counts what a command costs the replicas of a range, without disks, links and threads, so that
//! two versions can be compared by their instructions.
//!
//! ```text
//! valgrind --tool=callgrind target/release/examples/replica_cost 3 64000 [in-order]
//! ```
//!
//! The arguments are the number of voters and of commands, 64 to a log entry. With `in-order` the
//! commands come from a sender that keeps their order.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bifrust_kv::sender::{Answer, Command, Effect, Found, Sender};
use bifrust_kv::stream::Span;
use bifrust_kv::testing::inserts::{Insert, Inserts, Place};
use bifrust_kv::{
    Bounds, Config, Coprocessor as _, Core, Disk, ExecuteError, Handle, Message, RangeId,
    Wire as _, keyspaces,
};
use bifrust_model::{NodeId, TenantNumber};
use bifrust_storage::{Engine, Journaled, Read};
use bytes::Bytes;

const RANGE: RangeId = RangeId(1);

/// Commands of a log entry, and the bytes of each.
const ENTRY_COMMANDS: usize = 64;
const COMMAND_BYTES: usize = 256;

struct Rows(Journaled);

impl Disk for Rows {
    fn read(&self) -> &dyn Read {
        &self.0
    }

    fn snapshot(&self) -> Box<dyn Read> {
        self.0.snapshot()
    }
}

/// Nodes whose messages arrive at once.
struct Nodes(BTreeMap<NodeId, (Core, Rows, Handle<Inserts>)>);

impl Nodes {
    fn open(voters: u128) -> Result<Self, Box<dyn std::error::Error>> {
        let ids: Vec<_> = (1..=voters).map(NodeId).collect();
        let mut nodes = BTreeMap::new();
        for id in &ids {
            let disk = Rows(Journaled::new(&[keyspaces(), Inserts::KEYSPACES].concat()));
            disk.0.write(Core::first_rows(RANGE, Inserts::NAME, &ids))?;
            let mut core = Core::new(*id, Config::default(), 1);
            let (tell, told) = std::sync::mpsc::channel();
            let opened = move |_, handle| tell.send(handle).unwrap_or_default();
            core.serve(disk.read(), || Inserts, |_, _| {}, opened)?;
            nodes.insert(*id, (core, disk, told.recv()?));
        }
        Ok(Self(nodes))
    }

    /// Gives turns until no node has work.
    fn settle(&mut self) -> Result<(), Box<dyn std::error::Error>> {
        while let Some((from, (core, disk, _))) =
            self.0.iter_mut().find(|(_, node)| node.0.has_work())
        {
            let from = *from;
            let mut work = core.turn(disk);
            disk.0.write(std::mem::take(&mut work.batch))?;
            if work.needs_sync {
                disk.0.sync()?;
                core.handle_synced(work.number);
            }
            let messages = std::mem::take(&mut work.messages);
            work.finish();
            for (to, message) in messages {
                if let Some(node) = self.0.get_mut(&to) {
                    node.0
                        .handle_message(from, Message::decode(message.encode())?);
                }
            }
        }
        Ok(())
    }

    fn leader(&mut self) -> Result<NodeId, Box<dyn std::error::Error>> {
        loop {
            self.0.values_mut().for_each(|node| node.0.handle_tick());
            self.settle()?;
            let leads = |node: &Core| node.status(RANGE).is_some_and(|one| one.is_leading);
            if let Some((id, _)) = self.0.iter().find(|(_, node)| leads(&node.0)) {
                return Ok(*id);
            }
        }
    }
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let number = |at: usize, default| arguments.get(at).map_or(Ok(default), |text| text.parse());
    let (voters, commands) = (number(0, 3)?, number(1, 64_000)? as usize);
    let is_in_order = arguments.iter().any(|argument| argument == "in-order");
    let mut nodes = Nodes::open(voters as u128)?;
    let leader = nodes.leader()?;
    let mut sender = Sender::new(1, 1_024, 1 << 24);
    let now = Instant::now();
    let mut answered = 0;
    let outcomes = Arc::new(Mutex::new(Vec::new()));
    for first in (0..commands).step_by(ENTRY_COMMANDS) {
        let inserts = (first..first + ENTRY_COMMANDS).map(|n| Insert {
            session: n as u64 % 100,
            body: Bytes::from(vec![b'x'; COMMAND_BYTES]),
        });
        let handle = nodes.0[&leader].2.clone();
        let done = |outcomes: &Arc<Mutex<Vec<_>>>| {
            let outcomes = outcomes.clone();
            Box::new(move |outcome: Result<Place, ExecuteError>| {
                outcomes.lock().expect("no callback panicked").push(outcome);
            })
        };
        let mut frame = None;
        if is_in_order {
            for (token, insert) in inserts.enumerate() {
                sender.submit(Command {
                    token: token as u64,
                    tenant: TenantNumber(1),
                    keys: Span::of(Bytes::copy_from_slice(&insert.session.to_be_bytes())),
                    bytes: insert.encode(),
                    rows: 1,
                    deadline: now + Duration::from_secs(10),
                    chain: None,
                });
            }
            while frame.is_none() {
                for effect in sender.turn(now, &[leader]) {
                    match effect {
                        Effect::Find(node, key) => {
                            let found = Found {
                                range: RANGE,
                                bounds: Bounds::default(),
                                leader: Some(node),
                            };
                            sender.handle_found(node, &key, Some(found));
                        }
                        Effect::Send(_, sent, _) => frame = Some(sent),
                        Effect::Answer(..) => {}
                    }
                }
            }
            let commands = frame.iter().flat_map(|frame| frame.commands.clone());
            let outcomes = outcomes.clone();
            let done = move |answer: Answer<Place>| {
                *outcomes.lock().expect("no callback panicked") = answer.outcomes;
            };
            handle.execute_frame(commands.collect(), false, Box::new(done));
        } else {
            inserts
                .for_each(|insert| handle.execute(TenantNumber(1), b"", insert, done(&outcomes)));
        }
        if let Some(node) = nodes.0.get_mut(&leader) {
            node.0.handle_arrivals(RANGE);
        }
        nodes.settle()?;
        let outcomes = std::mem::take(&mut *outcomes.lock().expect("no callback panicked"));
        answered += outcomes.iter().filter(|outcome| outcome.is_ok()).count();
        if let Some(frame) = frame {
            let answer = Answer {
                outcomes,
                ..Answer::lost()
            };
            sender.handle_answer(leader, &frame, answer);
        }
    }
    println!("{answered} commands were applied by {voters} voters");
    Ok(())
}
