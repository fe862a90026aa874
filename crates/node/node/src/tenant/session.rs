//! Restores a session: connects as its client, fills it, and disconnects.

use std::sync::Arc;
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use bifrust_api::{IntakeError, Restored};
use bifrust_inbox::saved::{SavedMessage, SavedSession, SavedSubscription};
use bifrust_inbox::{
    Cause, Detach, EndReason, EndReport, EndedConnection, InboxError, Lookup, Open, SessionLimits,
    SessionRef, Subscribed,
};
use bifrust_model::{ClientInfo, Protocol, SessionKey, Tenant};
use bifrust_session_dict::{Claim, Claimant, ConnectionRef};

use super::Services;

/// How long the node tries to do one thing before the restore ends with an error.
const TRY_FOR: Duration = Duration::from_secs(20);

/// The same for the removal of an unfinished session, which a stop of the node waits for.
const UNDO_FOR: Duration = Duration::from_secs(3);

const AGAIN_AFTER: Duration = Duration::from_millis(100);

/// Bytes of messages added at once, unless a single one is larger.
const COMMAND_BYTES: usize = 1024 * 1024;

/// Subscriptions added at once.
const SUBSCRIPTIONS: usize = 1000;

/// The limits of a session that has its own, until it is complete. Its queue may have exceeded them with acknowledged messages.
const UNLIMITED: SessionLimits = SessionLimits {
    messages: Some(u32::MAX),
    bytes: Some(u64::MAX),
    refuses_publishers: false,
    drops_oldest: false,
};

/// Calls a service and waits for its answer.
pub(super) fn wait<T: Send + 'static>(
    call: impl FnOnce(bifrust_inbox::Then<T>),
) -> Result<T, IntakeError> {
    let (tell, told) = mpsc::channel();
    call(Box::new(move |answer| drop(tell.send(answer))));
    // Services answer within their own time limits, or drop the callback when the node stops.
    told.recv()
        .map_err(|_| IntakeError::unavailable("the node is stopping"))
}

/// Repeats a call until it succeeds or the time is up.
fn insist<T: Send + 'static>(
    within: Duration,
    mut call: impl FnMut(bifrust_inbox::Then<Result<T, InboxError>>),
) -> Result<T, IntakeError> {
    let until = Instant::now() + within;
    loop {
        match wait(&mut call)? {
            Ok(answer) => return Ok(answer),
            Err(InboxError::Refused | InboxError::Unknown) if Instant::now() < until => {
                thread::sleep(AGAIN_AFTER);
            }
            Err(InboxError::Refused) => {
                return Err(IntakeError::unavailable(
                    "the node cannot store more now: it is busy, or its disk is nearly full",
                ));
            }
            Err(error) => return Err(IntakeError::unavailable(error)),
        }
    }
}

/// What became of a session in the backup.
pub(super) enum Begun {
    /// It is being restored.
    Restoring(Box<Restoring>),
    /// It was left out: the client has a session already, or the session has expired.
    LeftOut,
}

/// A session that is being restored. Until it is complete, its session expiry is 0: if the node fails or this is dropped,
/// the session ends as if it had never been there.
pub(super) struct Restoring {
    services: Arc<Services>,
    session: SessionRef,
    incarnation: u64,
    /// Position after the last message in the queue.
    queue_end: u64,
    is_queue_full: bool,
    /// Whether the client has to learn of a loss: one before the backup, or what the restore leaves out.
    is_marked: bool,
    /// The session expiry and the limits once it is complete.
    expiry_seconds: u32,
    limits: SessionLimits,
    /// The client's last connection, as the backup has it.
    last_end: EndedConnection,
    is_complete: bool,
    /// Released last.
    _claimed: Claimed,
}

/// The claim of a session, which ends when this is dropped.
struct Claimed {
    services: Arc<Services>,
    key: SessionKey,
    connection: ConnectionRef,
}

impl Drop for Claimed {
    fn drop(&mut self) {
        self.services.dict.release(&self.key, self.connection);
    }
}

impl Begun {
    /// Creates the session, unless the client has one.
    pub(super) fn of(
        services: &Arc<Services>,
        tenant: &Arc<Tenant>,
        saved: SavedSession,
        restored: &mut Restored,
    ) -> Result<Self, IntakeError> {
        let settings = tenant.settings.load();
        if settings.force_transient {
            let why = "the tenant has sessions, which its setting ForceTransient does not allow";
            return Err(IntakeError::Invalid(why.to_owned()));
        }
        let left_seconds = saved.expiry_seconds(services.clock.now_ms());
        let expiry_seconds =
            left_seconds.map_or(0, |left| left.min(settings.clamp_session_expiry(left)));
        if expiry_seconds == 0 {
            restored.expired += 1;
            return Ok(Self::LeftOut);
        }
        let key = SessionKey {
            tenant: tenant.number,
            client: saved.client.clone(),
        };
        if has_session(services, &key)? {
            restored.existing += 1;
            return Ok(Self::LeftOut);
        }
        let Some(claimed) = Claimed::by(services, &key, saved.user.clone())? else {
            restored.existing += 1;
            return Ok(Self::LeftOut);
        };
        // The client may have had a connection until now.
        if has_session(services, &key)? {
            restored.existing += 1;
            return Ok(Self::LeftOut);
        }
        let restoring = Restoring::begin(services, tenant, saved, expiry_seconds, claimed)?;
        Ok(Self::Restoring(Box::new(restoring)))
    }
}

impl Claimed {
    /// Claims the session. `None`: the client has a connection, which may be that of a transient session.
    fn by(
        services: &Arc<Services>,
        key: &SessionKey,
        user: Option<Arc<str>>,
    ) -> Result<Option<Self>, IntakeError> {
        let connection = bifrust_mqtt::unserved_connection(services.node);
        let claimed = wait(|done| {
            let mut claimant = Claimant::new(connection, services.clock.stamp(), done);
            claimant.only_if_free = true;
            services.dict.claim_for(key.clone(), user, claimant);
        })?;
        match claimed {
            Claim::Granted { .. } | Claim::GrantedWithoutRows => Ok(Some(Self {
                services: services.clone(),
                key: key.clone(),
                connection,
            })),
            Claim::OtherUser | Claim::Superseded | Claim::Outdated(_) => Ok(None),
            Claim::Undecided => Err(IntakeError::unavailable(
                "no node can decide at present which connection owns a session",
            )),
        }
    }
}

/// Whether the client has a persistent session. Waits if it may be about to end.
fn has_session(services: &Services, key: &SessionKey) -> Result<bool, IntakeError> {
    let until = Instant::now() + TRY_FOR;
    loop {
        match insist(TRY_FOR, |done| services.inbox.look_up(key, done))? {
            Lookup::Absent => return Ok(false),
            Lookup::Present => return Ok(true),
            Lookup::Unsettled if Instant::now() < until => thread::sleep(AGAIN_AFTER),
            Lookup::Unsettled => {
                return Err(IntakeError::unavailable(format!(
                    "the node that served client {:?} does not answer, so it is unknown whether its session goes on",
                    key.client
                )));
            }
        }
    }
}

impl Restoring {
    /// Creates the session.
    fn begin(
        services: &Arc<Services>,
        tenant: &Arc<Tenant>,
        saved: SavedSession,
        expiry_seconds: u32,
        claimed: Claimed,
    ) -> Result<Self, IntakeError> {
        let last_end = saved.last_end(services.clock.now_ms());
        let mut open = Open {
            tenant: tenant.clone(),
            client: Arc::new(ClientInfo::new(
                tenant.name.clone(),
                saved.user,
                saved.client.clone(),
                None,
                Protocol::V5,
            )),
            owner: claimed.connection,
            clean_start: false,
            expiry_seconds: 1,
            window: saved.window,
            will: None,
            certificates: saved.certificates,
            begins_untold: false,
        };
        let attach =
            |open: &Open| insist(TRY_FOR, |done| services.inbox.attach(open.clone(), done));
        let opened = attach(&open)?;
        let mut restoring = Self {
            services: services.clone(),
            session: SessionRef {
                tenant: tenant.clone(),
                client: saved.client,
                epoch: opened.epoch,
            },
            incarnation: opened.incarnation,
            queue_end: opened.queue_end,
            is_queue_full: false,
            is_marked: saved.is_marked,
            expiry_seconds,
            limits: saved.limits,
            last_end,
            is_complete: false,
            _claimed: claimed,
        };
        // Only a second connect can set the session expiry 0: the first would make a transient session.
        open.expiry_seconds = 0;
        let opened = attach(&open)?;
        restoring.session.epoch = opened.epoch;
        if opened.incarnation != restoring.incarnation || !opened.is_durable {
            return Err(restoring.changed());
        }
        restoring.replace_own_limits(UNLIMITED)?;
        Ok(restoring)
    }

    /// Does nothing for a session that has only the limits of its tenant.
    fn replace_own_limits(&self, limits: SessionLimits) -> Result<(), IntakeError> {
        if self.limits == SessionLimits::default() {
            return Ok(());
        }
        let (inbox, key) = (&self.services.inbox, self.session.key());
        insist(TRY_FOR, |done| {
            inbox.set_limits(&key, self.incarnation, limits, done)
        })
    }

    /// Adds messages to the queue.
    pub(super) fn queue(
        &mut self,
        messages: Vec<SavedMessage>,
        restored: &mut Restored,
    ) -> Result<(), IntakeError> {
        let mut part = Vec::new();
        let mut bytes = 0;
        for message in messages {
            let weight = message.weight();
            if bytes + weight > COMMAND_BYTES {
                self.queue_part(std::mem::take(&mut part), restored)?;
                bytes = 0;
            }
            bytes += weight;
            part.push(message);
        }
        self.queue_part(part, restored)
    }

    fn queue_part(
        &mut self,
        messages: Vec<SavedMessage>,
        restored: &mut Restored,
    ) -> Result<(), IntakeError> {
        let count = messages.len();
        if count == 0 {
            return Ok(());
        }
        if self.is_queue_full {
            // A smaller one might fit, and leave a gap before it.
            restored.messages_left_out += count as u64;
            return Ok(());
        }
        let inbox = &self.services.inbox;
        let queued = insist(TRY_FOR, |done| {
            inbox.insert_saved(&self.session, messages.clone(), done);
        })?;
        self.queue_end += queued.taken as u64;
        if queued.end != self.queue_end {
            // The command was applied twice while the leader changed.
            return Err(self.changed());
        }
        self.is_queue_full = queued.taken < count;
        self.is_marked |= self.is_queue_full;
        restored.messages += queued.taken as u64;
        restored.messages_left_out += (count - queued.taken) as u64;
        Ok(())
    }

    /// Adds subscriptions with their routes.
    pub(super) fn subscribe(
        &mut self,
        saved: &[SavedSubscription],
        restored: &mut Restored,
    ) -> Result<(), IntakeError> {
        let inbox = &self.services.inbox;
        for saved in saved.chunks(SUBSCRIPTIONS) {
            let subscriptions: Vec<_> = saved
                .iter()
                .map(|saved| saved.subscription.clone())
                .collect();
            let until = Instant::now() + TRY_FOR;
            let results = loop {
                let results = insist(TRY_FOR, |done| {
                    inbox.subscribe(&self.session, subscriptions.clone(), u32::MAX, done);
                })?;
                if !results.contains(&Subscribed::Failed) {
                    break results;
                }
                if Instant::now() > until {
                    return Err(IntakeError::unavailable(
                        "the routes of a session cannot be stored now",
                    ));
                }
                thread::sleep(AGAIN_AFTER);
            };
            let refused = results
                .iter()
                .filter(|one| **one == Subscribed::QuotaExceeded);
            let refused = refused.count();
            self.is_marked |= refused > 0;
            restored.subscriptions += (results.len() - refused) as u64;
            restored.subscriptions_left_out += refused as u64;
            // The client has received the retained messages, or they are in the queue.
            let now = self.services.clock.stamp();
            let queued = saved.iter().filter(|saved| !saved.is_owed);
            let queued = queued.map(|saved| (saved.subscription.filter.clone(), now));
            inbox.end_retained(&self.session, queued.collect());
        }
        Ok(())
    }

    /// Completes the session, which then waits for its client. It is durable when this returns.
    pub(super) fn complete(&mut self, restored: &mut Restored) -> Result<(), IntakeError> {
        if !self.is_complete {
            self.replace_own_limits(self.limits)?;
            if self.is_marked {
                let (inbox, key) = (&self.services.inbox, self.session.key());
                insist(TRY_FOR, |done| {
                    inbox.mark_loss(&key, self.incarnation, done)
                })?;
            }
            insist(TRY_FOR, |done| {
                let how = leaving(
                    self.expiry_seconds,
                    EndReport::Saved(Box::new(self.last_end)),
                );
                self.services.inbox.detach(&self.session, how, done);
            })?;
            self.is_complete = true;
            restored.sessions += 1;
        }
        Ok(())
    }

    /// Adds messages of QoS 0. Only sessions without a connection queue them, so this completes the session first. If
    /// the node fails in between, these messages are lost.
    pub(super) fn queue_qos0(
        &mut self,
        messages: Vec<SavedMessage>,
        restored: &mut Restored,
    ) -> Result<(), IntakeError> {
        if messages.is_empty() {
            return Ok(());
        }
        self.complete(restored)?;
        if !self.session.tenant.settings.load().qos0_offline_queue {
            restored.messages_left_out += messages.len() as u64;
            return Ok(());
        }
        let (tell, told) = mpsc::channel();
        let count = messages.len() as u64;
        for message in messages {
            let tell = tell.clone();
            let done = Box::new(move |result: Result<(), InboxError>| {
                let _ = tell.send(result); // Received below.
            });
            let inbox = &self.services.inbox;
            inbox.insert_saved_offline(&self.session, self.incarnation, message, done);
        }
        drop(tell);
        let stored = told.iter().filter(Result::is_ok).count() as u64;
        restored.messages += stored;
        restored.messages_left_out += count - stored;
        Ok(())
    }

    /// Removes the session.
    fn undo(&self) -> Result<(), IntakeError> {
        insist(UNDO_FOR, |done| {
            let done = Box::new(move |ended| {
                done(match ended {
                    // A newer connection owns the client's session, so this one has ended.
                    Err(InboxError::Fenced) => Ok(()),
                    ended => ended,
                });
            });
            (self.services.inbox).detach(
                &self.session,
                leaving(0, EndReason::Restored.into()),
                done,
            );
        })
    }

    /// The error if the session is not what this has stored.
    fn changed(&self) -> IntakeError {
        IntakeError::unavailable(format!(
            "the session of client {:?} was changed while it was restored",
            self.session.client
        ))
    }
}

impl Drop for Restoring {
    fn drop(&mut self) {
        if !self.is_complete
            && let Err(error) = self.undo()
        {
            tracing::warn!(
                client = %self.session.client,
                %error,
                "an unfinished session could not be removed; it ends when its client connects, or when this node stops"
            );
        }
    }
}

/// A connection ends, and leaves its session with this expiry.
fn leaving(expiry_seconds: u32, report: EndReport) -> Detach {
    Detach {
        cause: Cause::Normal,
        expiry_seconds: Some(expiry_seconds),
        sent_before: 0,
        routed: Vec::new(),
        report,
    }
}
