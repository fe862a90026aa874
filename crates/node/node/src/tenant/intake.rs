//! Stores the rows of a tenant that come from a backup.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use bifrust_api::{IntakeError, Restored, TenantIntake};
use bifrust_inbox::Inbox;
use bifrust_inbox::saved::{
    SavedGroupMessage, SavedMessage, SavedPartition, SavedSession, SavedSubscription,
};
use bifrust_kv::{COMMAND_BYTES_MAX, Clock};
use bifrust_model::record::RecordError;
use bifrust_model::{ClientId, Message, NodeRef, Tenant, TenantName};
use bifrust_registry::Registry;
use bifrust_retain::{Retain, RetainError};
use bifrust_session_dict::Dict;
use bytes::Bytes;
use parking_lot::Mutex;
use prost::Message as _;

use super::automatic_group::RestoringQueue;
use super::group::RestoringGroup;
use super::session::{Begun, wait};
use super::{Kind, Piece, Row, SET_ASIDE};

/// Number of sessions that are restored at the same time. Each waits for syncs most of the time.
const THREADS: usize = 32;

/// How long the node tries to store retained messages before the restore ends with an error.
const TRY_FOR: Duration = Duration::from_secs(20);

const AGAIN_AFTER: Duration = Duration::from_millis(100);

/// Size from which a cluster does not store a message, in bytes. The rest of a command is for its other fields.
const REPLICATED_BYTES_MAX: usize = COMMAND_BYTES_MAX - 256 * 1024;

/// The services that store a tenant's data.
pub(crate) struct Services {
    pub(crate) registry: Registry,
    pub(crate) retain: Retain,
    pub(crate) dict: Dict,
    pub(crate) inbox: Inbox,
    pub(crate) clock: Clock,
    pub(crate) node: NodeRef,
}

/// Takes over a tenant from a backup.
pub(crate) struct Intake {
    services: Arc<Services>,
    tenant: Arc<Tenant>,
    /// The last session, whose rows can continue in the next piece.
    open: Option<Begun>,
    /// The last group.
    group: Option<Group>,
    restored: Restored,
}

enum Group {
    Declared(RestoringGroup),
    Automatic(RestoringQueue),
}

impl Group {
    fn complete(self) -> Result<(), IntakeError> {
        match self {
            Self::Declared(group) => group.complete(),
            Self::Automatic(queue) => queue.complete(),
        }
    }
}

/// A session and its rows in one piece.
struct Part {
    session: Beginning,
    rows: Vec<Row>,
}

enum Beginning {
    Continues(Begun),
    Begins(SavedSession),
}

impl Intake {
    /// Finds the tenant, or creates it, also if it was deleted.
    pub(crate) fn begin(services: &Arc<Services>, name: &TenantName) -> Result<Self, IntakeError> {
        let find = || wait(|done| services.registry.tenant(name, done));
        let mut tenant = find()?;
        if matches!(tenant, Err(bifrust_registry::RegistryError::Deleted)) {
            let creation = vec![bifrust_registry::Change::new_tenant(name)];
            wait(|done| services.registry.change(creation, done))?
                .map_err(IntakeError::unavailable)?;
            tenant = find()?;
        }
        Ok(Self {
            services: services.clone(),
            tenant: tenant.map_err(IntakeError::unavailable)?,
            open: None,
            group: None,
            restored: Restored::default(),
        })
    }

    /// Stores retained messages, except where a newer one is stored.
    fn retain(&mut self, rows: Vec<Row>) -> Result<(), IntakeError> {
        let now_ms = self.services.clock.now_ms();
        let mut messages: Vec<Message> = Vec::with_capacity(rows.len());
        for row in rows {
            let message = bifrust_retain::message_of_row(row.value).map_err(unreadable)?;
            if self.is_too_large(message.weight()) {
                self.restored.too_large += 1;
            } else if message.expires_ms().is_none_or(|at_ms| at_ms > now_ms) {
                messages.push(message);
            }
        }
        let until = Instant::now() + TRY_FOR;
        while !messages.is_empty() {
            let (tell, told) = mpsc::channel();
            for (index, message) in messages.iter().enumerate() {
                let tell = tell.clone();
                let done = Box::new(move |result| {
                    let _ = tell.send((index, result)); // Nobody waits after a failure.
                });
                self.services.retain.store(&self.tenant, message, done);
            }
            drop(tell);
            let mut again = vec![true; messages.len()];
            for (index, result) in told {
                match result {
                    Ok(newer) => {
                        again[index] = false;
                        self.restored.retained += u64::from(newer.is_none());
                        self.restored.retained_newer += u64::from(newer.is_some());
                    }
                    Err(RetainError::Refused(_) | RetainError::Unknown)
                        if Instant::now() < until => {}
                    Err(error) => return Err(IntakeError::unavailable(error)),
                }
            }
            let mut again = again.into_iter();
            messages.retain(|_| again.next() == Some(true));
            if !messages.is_empty() {
                thread::sleep(AGAIN_AFTER);
            }
        }
        Ok(())
    }

    fn is_too_large(&self, bytes: usize) -> bool {
        bytes > REPLICATED_BYTES_MAX && self.services.retain.is_replicated()
    }

    /// Restores sessions, several at the same time. The last one stays open.
    fn restore_sessions(&mut self, mut parts: Vec<Part>) -> Result<(), IntakeError> {
        let Some(last) = parts.pop() else {
            return Ok(());
        };
        let threads = THREADS.min(parts.len());
        let (parts, total) = (Mutex::new(parts.into_iter()), Mutex::new(self.restored));
        let (failure, has_failed) = (Mutex::new(None), AtomicBool::new(false));
        let fail = |error| {
            has_failed.store(true, Ordering::Relaxed);
            *failure.lock() = Some(error);
        };
        let work = || {
            let next = || parts.lock().next();
            let mut restored = Restored::default();
            while !has_failed.load(Ordering::Relaxed)
                && let Some(part) = next()
            {
                let stored = self.add(part, &mut restored);
                let stored = stored.and_then(|open| complete(open, &mut restored));
                stored.unwrap_or_else(fail);
            }
            total.lock().add(&restored);
        };
        thread::scope(|scope| {
            for _ in 0..threads {
                if let Err(error) = bifrust_threads::scoped(scope, "restore", work) {
                    fail(IntakeError::unavailable(error));
                }
            }
        });
        let mut restored = total.into_inner();
        let failure = failure.into_inner();
        let open = failure.map_or_else(|| self.add(last, &mut restored), Err);
        self.restored = restored;
        self.open = Some(open?);
        Ok(())
    }

    /// Restores partitions with their messages. The last group stays open.
    fn restore_groups(&mut self, rows: &[Row]) -> Result<(), IntakeError> {
        for rows in rows.chunk_by(|one, next| {
            one.kind() == Kind::GroupMessage && next.kind() == Kind::GroupMessage
        }) {
            if rows[0].kind() == Kind::GroupMessage {
                self.queue_in_group(rows)?;
                continue;
            }
            let partition =
                SavedPartition::decode(&rows[0].name, rows[0].value.clone()).map_err(unreadable)?;
            let partition =
                partition.ok_or_else(|| unreadable(RecordError::Invalid("partition")))?;
            if partition.key.number == 0 {
                self.group.take().map_or(Ok(()), Group::complete)?;
                let (services, tenant) = (&self.services, self.tenant.number);
                self.group = Some(match partition.declaration.is_automatic {
                    true => Group::Automatic(RestoringQueue::begin(services, tenant, partition)?),
                    false => Group::Declared(RestoringGroup::begin(services, tenant, partition)?),
                });
                continue;
            }
            match &mut self.group {
                Some(Group::Declared(group)) => group.continue_with(&partition),
                Some(Group::Automatic(queue)) => queue.continue_with(&partition),
                None => {}
            }
        }
        Ok(())
    }

    fn queue_in_group(&mut self, rows: &[Row]) -> Result<(), IntakeError> {
        let (mut messages, now_ms) = (Vec::new(), self.services.clock.now_ms());
        for row in rows {
            let saved =
                SavedGroupMessage::decode(&row.entry, row.value.clone(), row.name == SET_ASIDE)
                    .map_err(unreadable)?;
            if self.is_too_large(saved.message.weight()) {
                self.restored.too_large += 1;
            } else if saved
                .message
                .expires_ms()
                .is_none_or(|at_ms| at_ms > now_ms)
            {
                messages.push(saved);
            }
        }
        match &self.group {
            Some(Group::Declared(group)) => group.queue(&messages, &mut self.restored),
            Some(Group::Automatic(queue)) => queue.queue(&messages, &mut self.restored),
            None => Ok(()),
        }
    }

    /// Adds rows to a session.
    fn add(&self, part: Part, restored: &mut Restored) -> Result<Begun, IntakeError> {
        let mut begun = match part.session {
            Beginning::Continues(begun) => begun,
            Beginning::Begins(saved) => Begun::of(&self.services, &self.tenant, saved, restored)?,
        };
        let Begun::Restoring(session) = &mut begun else {
            return Ok(begun);
        };
        let now_ms = self.services.clock.now_ms();
        let (mut messages, mut subscriptions, mut late) = (Vec::new(), Vec::new(), Vec::new());
        for row in part.rows {
            if row.kind() == Kind::Subscription {
                let saved = SavedSubscription::decode(&row.name, row.value).map_err(unreadable)?;
                subscriptions.extend(saved);
                continue;
            }
            let list = if SavedMessage::is_qos0(&row.value) {
                &mut late
            } else {
                &mut messages
            };
            let message = SavedMessage::decode(row.value).map_err(unreadable)?;
            if self.is_too_large(message.weight()) {
                restored.too_large += 1;
            } else if !message.has_expired(now_ms) {
                list.push(message);
            }
        }
        session.queue(messages, restored)?;
        session.subscribe(&subscriptions, restored)?;
        session.queue_qos0(late, restored)?;
        Ok(begun)
    }
}

impl TenantIntake for Intake {
    fn store(&mut self, piece: Bytes) -> Result<(), IntakeError> {
        if bifrust_kv::backup::fields::are_too_many(&piece, None) {
            let why = "this piece of the backup has too many rows";
            return Err(IntakeError::Invalid(why.to_owned()));
        }
        let piece = Piece::decode(piece).map_err(|error| unreadable(error.into()))?;
        let open = self.open.take().map(Beginning::Continues);
        let (mut retained, mut parts, mut groups) = (Vec::new(), Vec::new(), Vec::new());
        parts.extend(open.map(|session| Part {
            session,
            rows: Vec::new(),
        }));
        for row in piece.rows {
            match (row.kind(), parts.last_mut()) {
                (Kind::Retained, _) => retained.push(row),
                (Kind::Partition | Kind::GroupMessage, _) => groups.push(row),
                (Kind::Session, _) => {
                    let client = std::str::from_utf8(&row.name).ok();
                    let client = client.and_then(|client| ClientId::new(client).ok());
                    let client = client.ok_or(RecordError::Invalid("client"));
                    let saved = client.and_then(|client| SavedSession::decode(client, row.value));
                    parts.push(Part {
                        session: Beginning::Begins(saved.map_err(unreadable)?),
                        rows: Vec::new(),
                    });
                }
                (Kind::Message | Kind::Subscription, Some(part)) => part.rows.push(row),
                (Kind::Message | Kind::Subscription, None) | (Kind::Unknown, _) => {
                    return Err(unreadable(RecordError::Invalid("kind")));
                }
            }
        }
        self.retain(retained)?;
        self.restore_sessions(parts)?;
        // Groups follow all sessions, and a session is a member only once it is complete.
        if let Some(last) = self.open.take_if(|_| !groups.is_empty()) {
            complete(last, &mut self.restored)?;
        }
        self.restore_groups(&groups)
    }

    fn finish(&mut self) -> Result<(), IntakeError> {
        self.group.take().map_or(Ok(()), Group::complete)?;
        match self.open.take() {
            Some(open) => complete(open, &mut self.restored),
            None => Ok(()),
        }
    }

    fn restored(&self) -> Restored {
        self.restored
    }
}

/// Completes a session, if it is being restored.
fn complete(open: Begun, restored: &mut Restored) -> Result<(), IntakeError> {
    match open {
        Begun::Restoring(mut session) => session.complete(restored),
        Begun::LeftOut => Ok(()),
    }
}

fn unreadable(error: RecordError) -> IntakeError {
    IntakeError::Invalid(format!("the node cannot read the backup's rows: {error}"))
}
