//! The simulated services: their coprocessors on the nodes, and what their clients check.
//!
//! | service | what must hold beside the promises of all ranges |
//! |---|---|
//! | registers | every write counts once, and an operation sees everything that was known when it began |
//! | registry | a name has the number that it was first given, and no other name has it |
//! | dist | a route is found after its acknowledgement, and gone after that of its removal |
//! | retain | a topic has the message that was retained last, or none after a later clear |
//! | inbox | a queue's numbers have no gap, and an acknowledged message is in it until it is dealt with, at QoS 2 once |

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use bifrust_kv::sender::Answer;
use bifrust_kv::stream::{Mark, Span};
use bifrust_kv::testing::Simulated;
use bifrust_kv::testing::inserts::Inserts;
use bifrust_kv::{Bounds, Core, ExecuteError, Handle, OpenError, RangeId, Then};
use bifrust_model::{Hlc, TenantNumber};
use bifrust_storage::{Direction, Keyspace, Read, StorageError};
use bytes::Bytes;
use parking_lot::Mutex;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::check::Broken;
use crate::publisher::Reply;

mod inbox;
mod inserts;
mod latest;
mod registers;
mod registry;

/// Number of simulated clients.
pub(crate) const CLIENTS: u8 = 8;

/// The simulated services.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// Registers that count their writes; made for the simulation.
    Registers,
    /// Tenants and their numbers.
    Registry,
    /// Routes of persistent sessions.
    Dist,
    /// Queues of persistent sessions.
    Inbox,
    /// Retained messages.
    Retain,
    /// Queues that only the publisher writes; made for benchmarks and the simulation.
    Inserts,
}

/// A client's request to a service.
#[derive(Clone, Debug)]
pub(crate) struct Want {
    /// The key that determines the range.
    pub(crate) key: Bytes,
    /// The command to apply; `None` for a read.
    pub(crate) command: Option<Bytes>,
}

/// A service from the clients' point of view, with everything they know of it.
pub(crate) trait Service {
    /// Begins an operation of an idle client. Stamps only rise.
    fn begin(&mut self, client: u8, stamp: Hlc, rng: &mut fastrand::Rng) -> Want;

    /// Checks the reply to the client's command.
    fn wrote(&mut self, client: u8, told: Option<[u64; 2]>) -> Result<(), Broken>;

    /// Checks the rows that the client may read now.
    fn read(&mut self, client: u8, read: &dyn Read) -> Result<(), Broken>;

    /// Checks, after all operations have ended, that the rows of a range include everything that
    /// was ever acknowledged.
    fn settled(&mut self, read: &dyn Read, bounds: &Bounds) -> Result<(), Broken>;

    /// A key at which a range may be split.
    fn somewhere(&self, rng: &mut fastrand::Rng) -> Bytes;
}

impl Kind {
    /// The real services.
    pub(crate) const REAL: [Self; 4] = [Self::Registry, Self::Dist, Self::Inbox, Self::Retain];

    /// The state of the service's clients at the beginning.
    pub(crate) fn clients(self) -> Box<dyn Service> {
        match self {
            Self::Registers => Box::new(registers::Clients::default()),
            Self::Registry => Box::new(registry::Clients::default()),
            Self::Dist => Box::new(latest::Clients::of(latest::ROUTES)),
            Self::Inbox => Box::new(inbox::Clients::default()),
            Self::Retain => Box::new(latest::Clients::of(latest::MESSAGES)),
            Self::Inserts => Box::new(inserts::Clients),
        }
    }

    /// The name of the service on disks.
    pub(crate) fn name(self) -> &'static str {
        self.hosted().name
    }

    /// The keyspaces with its rows.
    pub fn keyspaces(self) -> &'static [Keyspace] {
        self.hosted().keyspaces
    }

    /// Opens the service's replicas on a node.
    pub(crate) fn serve(
        self,
        core: &mut Core,
        read: &dyn Read,
        doors: &Doors,
    ) -> Result<(), OpenError> {
        (self.hosted().serve)(core, read, doors)
    }

    /// Whether a client may repeat the command if its outcome is unknown.
    pub(crate) fn may_repeat(self, command: &Bytes) -> bool {
        (self.hosted().may_repeat)(command.clone())
    }

    fn hosted(self) -> Hosted {
        match self {
            Self::Registers => Hosted::of(registers::Registers::begin),
            Self::Registry => Hosted::of(bifrust_registry::sim::coprocessor),
            Self::Dist => Hosted::of(bifrust_dist::sim::coprocessor),
            Self::Inbox => Hosted::of(bifrust_inbox::sim::coprocessor),
            Self::Retain => Hosted::of(bifrust_retain::sim::coprocessor),
            Self::Inserts => Hosted::of(Inserts::begin),
        }
    }
}

/// A coprocessor without its type.
struct Hosted {
    name: &'static str,
    keyspaces: &'static [Keyspace],
    serve: fn(&mut Core, &dyn Read, &Doors) -> Result<(), OpenError>,
    may_repeat: fn(Bytes) -> bool,
}

impl Hosted {
    /// Created from the function that returns the coprocessor, because its type cannot be named
    /// here.
    fn of<C: Simulated>(_: fn() -> C) -> Self {
        Self {
            name: C::NAME,
            keyspaces: C::KEYSPACES,
            serve: |core, read, doors| {
                let doors = doors.clone();
                let opened = move |range, handle: Handle<C>| {
                    let mut doors = doors.lock();
                    doors.insert(range, Box::new(handle));
                };
                core.serve(read, C::begin, |_, _| {}, opened)
            },
            may_repeat: |command| {
                let command = bifrust_kv::Wire::decode(command).expect("a client wrote it");
                C::may_repeat(&command)
            },
        }
    }
}

/// Access for clients to the ranges that have a replica on a node.
pub(crate) type Doors = Arc<Mutex<BTreeMap<RangeId, Box<dyn Door>>>>;

/// Access for clients to a range on a node, for any service.
pub(crate) trait Door: Send {
    /// Whether the range has this key of the service.
    fn has(&self, service: Kind, key: &[u8]) -> bool;

    /// Applies a command for a key of the range.
    fn write(
        &self,
        lane: TenantNumber,
        key: &[u8],
        command: Bytes,
        done: Then<Result<Option<[u64; 2]>, ExecuteError>>,
    );

    /// Applies the next commands of a stream.
    fn write_frame(&self, commands: Vec<(Mark, Span, Bytes)>, done: Then<Answer<Reply>>);

    /// Calls `done` when the rows of a key may be read.
    fn read(&self, key: &[u8], done: Then<Result<(), ExecuteError>>);
}

impl<C: Simulated> Door for Handle<C> {
    fn has(&self, service: Kind, key: &[u8]) -> bool {
        service.name() == C::NAME && Self::has(self, key)
    }

    fn write(
        &self,
        lane: TenantNumber,
        key: &[u8],
        command: Bytes,
        done: Then<Result<Option<[u64; 2]>, ExecuteError>>,
    ) {
        let command = bifrust_kv::Wire::decode(command).expect("a client wrote it");
        let done = move |reply: Result<C::Reply, _>| done(reply.map(C::reply_numbers));
        self.execute(lane, key, command, Box::new(done));
    }

    fn write_frame(&self, commands: Vec<(Mark, Span, Bytes)>, done: Then<Answer<Reply>>) {
        let done = move |answer: Answer<C::Reply>| {
            let outcomes = answer.outcomes.into_iter();
            done(Answer {
                outcomes: outcomes.map(|one| one.map(C::reply_numbers)).collect(),
                bounds: answer.bounds,
                leader: answer.leader,
            });
        };
        self.execute_frame(commands, false, Box::new(done));
    }

    fn read(&self, key: &[u8], done: Then<Result<(), ExecuteError>>) {
        Self::read(self, key, done);
    }
}

/// All rows of a service between two keys, by keyspace.
fn rows(
    read: &dyn Read,
    service: Kind,
    bounds: &Bounds,
) -> impl Iterator<Item = Result<(Bytes, Bytes), StorageError>> {
    let (start, end) = (bounds.start.clone(), bounds.end.clone());
    service.keyspaces().iter().flat_map(move |ks| {
        let end = end.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
        read.range(*ks, Bound::Included(&start), end, Direction::Forward)
    })
}

/// A hash of every row of a range.
pub(crate) fn fingerprint(read: &dyn Read, service: Kind, bounds: &Bounds) -> u64 {
    rows(read, service, bounds)
        .flatten()
        .fold(0, |hash, (key, value)| {
            xxh3_64_with_seed(&value, xxh3_64_with_seed(&key, hash))
        })
}

/// The key of a row that belongs to none of these ranges.
pub(crate) fn stray(read: &dyn Read, service: Kind, ranges: &[Bounds]) -> Option<Bytes> {
    let is_stray = |key: &Bytes| ranges.iter().all(|bounds| !bounds.contains(key));
    let all = Bounds::default();
    let mut keys = rows(read, service, &all).flatten().map(|row| row.0);
    keys.find(is_stray)
}

/// A failed read is an error of the simulator: reads from memory cannot fail.
fn readable<T>(read: Result<T, StorageError>) -> Result<T, Broken> {
    read.map_err(|error| ("the simulator", error.to_string()))
}
