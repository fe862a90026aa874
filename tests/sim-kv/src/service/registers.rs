//! A service made for the simulation: registers that count their writes.
//!
//! The reply to a write holds the number of writes to its register and a digest of all of them. So
//! two numbers reveal a lost write, a write that was applied twice and an outdated read. Commands
//! carry their client's number: repeated or late ones change nothing, as in a real service. All
//! rows of a register start with its number, so a range may be split between any two registers.

use std::collections::BTreeMap;

use bifrust_kv::testing::Simulated;
use bifrust_kv::{Bounds, Coprocessor, Rows, Wire};
use bifrust_model::Hlc;
use bifrust_model::record::RecordError;
use bifrust_storage::{Keyspace, Read, StorageError};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use todc_utils::linearizability::WGLChecker;
use todc_utils::linearizability::history::{Action, History};
use todc_utils::specifications::Specification;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::{CLIENTS, Service, Want, readable};
use crate::check::Broken;

/// Number of registers, shared by all clients.
const REGISTERS: u8 = 8;

/// Keyspace of the rows with the values.
const SAYS: Keyspace = Keyspace("registers");
/// Keyspace of rows that are written and removed to cause work.
const DUST: Keyspace = Keyspace("registers_dust");

/// The coprocessor.
pub(super) struct Registers;

/// A client's write to a register.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Write {
    client: u64,
    /// Number of the client's write, in order.
    number: u64,
    register: u8,
    /// Number of extra bytes, which make entries longer.
    padding: u16,
}

/// The value of a register: the number of writes, and their digest.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Value {
    writes: u64,
    digest: u64,
}

impl Wire for Write {
    fn encode(&self) -> Bytes {
        let mut bytes = BytesMut::with_capacity(20 + usize::from(self.padding));
        bytes.put_u8(1);
        bytes.put_u64(self.client);
        bytes.put_u64(self.number);
        bytes.put_u8(self.register);
        bytes.put_u16(self.padding);
        bytes.put_bytes(0, usize::from(self.padding));
        bytes.freeze()
    }

    fn decode(mut bytes: Bytes) -> Result<Self, RecordError> {
        if bytes.len() < 20 || bytes.get_u8() != 1 {
            return Err(RecordError::Invalid("write"));
        }
        Ok(Self {
            client: bytes.get_u64(),
            number: bytes.get_u64(),
            register: bytes.get_u8(),
            padding: bytes.get_u16(),
        })
    }
}

impl Value {
    fn encode(self) -> Vec<u8> {
        [self.writes.to_be_bytes(), self.digest.to_be_bytes()].concat()
    }

    fn decode(mut bytes: Bytes) -> Self {
        Self {
            writes: bytes.get_u64(),
            digest: bytes.get_u64(),
        }
    }
}

impl Coprocessor for Registers {
    type Command = Write;
    /// The register after the write; `None` if the client has sent a later one.
    type Reply = Option<Value>;
    type Effect = u64;
    type Query = u8;
    type Answer = Value;

    const NAME: &'static str = "registers";
    const KEYSPACES: &'static [Keyspace] = &[SAYS, DUST];

    fn apply(
        &mut self,
        rows: &mut Rows<'_>,
        write: Write,
        effects: &mut Vec<u64>,
    ) -> Option<Value> {
        let all = every(write.register);
        let found = rows.get(SAYS, &all).map(Value::decode).unwrap_or_default();
        let bytes = write.encode();
        let found = Value {
            writes: found.writes + 1,
            digest: xxh3_64_with_seed(&bytes, found.digest),
        };
        rows.put(SAYS, all.to_vec(), found.encode());

        let fence = [&[write.register, b'c'][..], &write.client.to_be_bytes()].concat();
        if let Some(mut found) = rows.get(SAYS, &fence) {
            let last = found.get_u64();
            if last >= write.number {
                return (last == write.number).then(|| Value::decode(found));
            }
        }
        let register = row(write.register);
        let value = rows
            .get(SAYS, &register)
            .map(Value::decode)
            .unwrap_or_default();
        let value = Value {
            writes: value.writes + 1,
            digest: xxh3_64_with_seed(&bytes, value.digest),
        };
        rows.put(SAYS, register.to_vec(), value.encode());
        let done = [write.number.to_be_bytes().to_vec(), value.encode()].concat();
        rows.put(SAYS, fence, done);

        let grain = |writes: u64| [&[write.register][..], &writes.to_be_bytes()].concat();
        rows.put_brief(DUST, grain(value.writes), bytes);
        rows.delete(DUST, grain(value.writes.wrapping_sub(5)));
        effects.push(value.writes);
        Some(value)
    }

    fn query(read: &dyn Read, register: u8) -> Result<Value, StorageError> {
        value(read, register)
    }

    fn align_split(key: &[u8]) -> Vec<u8> {
        key[..key.len().min(1)].to_vec()
    }
}

/// The key of a register's value.
fn row(register: u8) -> [u8; 2] {
    [register, b'r']
}

/// The key of a row that all commands for a register change, including repeated ones.
fn every(register: u8) -> [u8; 2] {
    [register, b'a']
}

/// What a register holds.
fn value(read: &dyn Read, register: u8) -> Result<Value, StorageError> {
    let row = read.get(SAYS, &row(register))?;
    Ok(row.map(Value::decode).unwrap_or_default())
}

impl Simulated for Registers {
    fn begin() -> Self {
        Self
    }

    fn reply_numbers(reply: Option<Value>) -> Option<[u64; 2]> {
        reply.map(|value| [value.writes, value.digest])
    }
}

/// What clients know.
#[derive(Default)]
pub(super) struct Clients {
    registers: [Register; REGISTERS as usize],
    doing: [Doing; CLIENTS as usize],
}

/// A client's operation on a register, with the answer once it is known.
#[derive(Clone, Copy, Debug)]
enum Operation {
    Read(Option<Value>),
    Write(Option<Value>),
}

/// The behaviour of a register with one operation at a time.
struct Sequential;

impl Specification for Sequential {
    type State = Value;
    type Operation = Operation;

    fn init() -> Value {
        Value::default()
    }

    fn apply(operation: &Operation, state: &Value) -> (bool, Value) {
        match operation {
            Operation::Read(Some(found)) => (found == state, *state),
            Operation::Write(Some(made)) => (made.writes == state.writes + 1, *made),
            Operation::Read(None) | Operation::Write(None) => (false, *state),
        }
    }
}

/// What clients know of a register.
#[derive(Default)]
struct Register {
    /// All requests and answers in the order of their times.
    history: Vec<(usize, Action<Operation>)>,
    /// The highest number of writes that an answer has shown.
    known: u64,
    /// Digests by number of writes, and whether such a write was acknowledged.
    values: BTreeMap<u64, (u64, bool)>,
}

/// The current operation of a client.
#[derive(Clone, Copy, Default)]
struct Doing {
    /// Number of writes that the client has begun.
    writes: u64,
    register: u8,
    /// Number of writes to the register that any client knew of when this began.
    least: u64,
}

impl Register {
    /// Whether a single order of operations explains all answers.
    fn check_history(&mut self) -> Result<(), Broken> {
        let history = std::mem::take(&mut self.history);
        let count = history.len();
        if count > 0 && !WGLChecker::<Sequential>::is_linearizable(History::from_actions(history)) {
            let what = format!("no order explains {count} calls and answers of a register");
            return Err(("reads and writes are linearizable", what));
        }
        Ok(())
    }

    fn know(&mut self, value: Value) -> Result<(), Broken> {
        self.known = self.known.max(value.writes);
        let digest = self
            .values
            .entry(value.writes)
            .or_insert((value.digest, false))
            .0;
        if digest != value.digest {
            let what = format!("write {} of a register is two different ones", value.writes);
            return Err(("writes are kept", what));
        }
        Ok(())
    }
}

impl Service for Clients {
    fn begin(&mut self, client: u8, _: Hlc, rng: &mut fastrand::Rng) -> Want {
        let register = rng.u8(0..REGISTERS);
        let is_write = rng.u8(0..3) > 0;
        let padding = rng.u16(0..300);
        let doing = &mut self.doing[usize::from(client)];
        *doing = Doing {
            writes: doing.writes + u64::from(is_write),
            register,
            least: self.registers[usize::from(register)].known,
        };
        let call = if is_write {
            Operation::Write(None)
        } else {
            Operation::Read(None)
        };
        let history = &mut self.registers[usize::from(register)].history;
        history.push((client.into(), Action::Call(call)));
        let write = Write {
            client: client.into(),
            number: doing.writes,
            register,
            padding,
        };
        Want {
            key: vec![register].into(),
            command: is_write.then(|| write.encode()),
        }
    }

    fn wrote(&mut self, client: u8, told: Option<[u64; 2]>) -> Result<(), Broken> {
        let Doing {
            register, least, ..
        } = self.doing[usize::from(client)];
        let fenced = || {
            let what = format!("client {client} was fenced by itself");
            ("writes are kept", what)
        };
        let [writes, digest] = told.ok_or_else(fenced)?;
        let value = Value { writes, digest };
        let found = &mut self.registers[usize::from(register)];
        let answer = Action::Response(Operation::Write(Some(value)));
        found.history.push((client.into(), answer));
        found.know(value)?;
        let acknowledged = &mut found.values.entry(writes).or_default().1;
        if std::mem::replace(acknowledged, true) {
            let what = format!("two writes are number {writes} of register {register}");
            return Err(("writes are kept", what));
        }
        if writes <= least {
            let what = format!(
                "a write of register {register} became number {writes}, but {least} were known before it began"
            );
            return Err(("reads and writes are linearizable", what));
        }
        Ok(())
    }

    fn read(&mut self, client: u8, read: &dyn Read) -> Result<(), Broken> {
        let Doing {
            register, least, ..
        } = self.doing[usize::from(client)];
        let value = readable(value(read, register))?;
        if value.writes < least {
            let what = format!(
                "a read of register {register} saw {} writes, but {least} were known before it began",
                value.writes
            );
            return Err(("reads and writes are linearizable", what));
        }
        let found = &mut self.registers[usize::from(register)];
        let answer = Action::Response(Operation::Read(Some(value)));
        found.history.push((client.into(), answer));
        found.know(value)
    }

    fn settled(&mut self, read: &dyn Read, bounds: &Bounds) -> Result<(), Broken> {
        for register in (0..REGISTERS).filter(|register| bounds.contains(&[*register])) {
            let known = self.registers[usize::from(register)].known;
            if readable(value(read, register))?.writes < known {
                let what = format!("register {register} has lost one of {known}");
                return Err(("writes are kept", what));
            }
            self.registers[usize::from(register)].check_history()?;
        }
        Ok(())
    }

    fn somewhere(&self, rng: &mut fastrand::Rng) -> Bytes {
        vec![rng.u8(0..=REGISTERS)].into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_old_value_after_a_newer_one_has_no_order() {
        let value = |writes| {
            let digest = 0;
            Some(Value { writes, digest })
        };
        let history = |reads: [u64; 2]| {
            let write = [
                Action::Call(Operation::Write(None)),
                Action::Response(Operation::Write(value(1))),
            ];
            let reads = reads.map(|found| {
                let answer = Action::Response(Operation::Read(value(found)));
                [Action::Call(Operation::Read(None)), answer]
            });
            let [call, answer] = write.map(|action| (0, action));
            let reads = reads.into_iter().flatten().map(|action| (1, action));
            // The write is under way all the time.
            let history = [call].into_iter().chain(reads).chain([answer]);
            Register {
                history: history.collect(),
                ..Register::default()
            }
            .check_history()
        };
        assert!(history([0, 1]).is_ok());
        assert!(history([1, 0]).is_err());
    }
}
