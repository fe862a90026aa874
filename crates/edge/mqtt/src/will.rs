//! Sends wills: checks bans, revocations and the permission, stores a retained copy if required, and publishes.

use std::sync::{Arc, OnceLock};
use std::time::{Duration, SystemTime};

use bifrust_dist::{MatchError, Matched, Publication, PublishError, RoutingKey};
use bifrust_inbox::{Will, WillClaim, WillSender};
use bifrust_model::{ClientInfo, Event, EventKind, Message, Tenant, Topic};
use bifrust_plugin_api::{Access, Action, Answer};
use bifrust_registry::{Quota, TenantStatus};
use bifrust_retain::RetainError;
use bifrust_threads::{Stop, Thread};
use tokio::sync::mpsc;

use crate::diagnosis::Entry;
use crate::edge::late_answer;
#[cfg(feature = "testing")]
use crate::late::LateAnswers;
use crate::mailbox::Then;
use crate::metrics::{Drop, dropped_counter};
use crate::reports::subject;
use crate::services::Services;

/// Maximum number of outstanding permission answers; above it, wills are sent later.
const WAITING_MAX: usize = 1024;

pub(crate) const REVOKED: &str =
    "the will is not published, because the client's certificate is revoked";

/// Publishes wills for the inbox service. A permission check that takes longer than `auth_timeout` has failed.
pub fn will_sender(services: Services, auth_timeout: Duration) -> Arc<dyn WillSender> {
    Arc::new(Sender::new(services, auth_timeout))
}

/// The same, but waits for late permissions in `late`.
#[cfg(feature = "testing")]
pub fn will_sender_in_memory(
    services: Services,
    auth_timeout: Duration,
    late: &LateAnswers,
) -> Arc<dyn WillSender> {
    Arc::new(Sender {
        late: Some(late.clone()),
        ..Sender::new(services, auth_timeout)
    })
}

type Job = std::pin::Pin<Box<dyn Future<Output = ()> + Send>>;

struct Sender {
    services: Arc<Services>,
    auth_timeout: Duration,
    /// Replaces the thread for a server in memory.
    #[cfg(feature = "testing")]
    late: Option<LateAnswers>,
    /// The thread that waits for slow permission answers. It starts when it is first needed.
    waiting: OnceLock<mpsc::Sender<Job>>,
}

impl Sender {
    fn new(services: Services, auth_timeout: Duration) -> Self {
        Self {
            services: Arc::new(services),
            auth_timeout,
            #[cfg(feature = "testing")]
            late: None,
            waiting: OnceLock::new(),
        }
    }
}

impl WillSender for Sender {
    fn send(
        &self,
        tenant: Arc<Tenant>,
        will: Will,
        key: RoutingKey,
        claim: WillClaim,
        done: Then<bool>,
    ) {
        if self.services.registry.tenant_status(tenant.number) == TenantStatus::Deleted {
            // Its name may belong to a new tenant, whose rules and traces must not see this will.
            return done(true);
        }
        if let Some(why) = why_barred(&self.services, &will.client, &will.certificates) {
            refuse(&self.services, &will.client, Some(&will.message.topic), why);
            return done(true);
        }
        if will.is_permitted {
            return decide(&self.services, &tenant, (will, key, claim), Ok(true), done);
        }
        let action = Action::Publish {
            topic: will.message.topic.as_str(),
            qos: will.message.qos,
            retain: will.message.retain,
        };
        match self.services.access(&will.client, None, action) {
            Answer::Now(access) => {
                decide(&self.services, &tenant, (will, key, claim), access, done)
            }
            Answer::Later(answer) => {
                let services = self.services.clone();
                let (done, undone) = either(done);
                let answered = move |access: Option<Access>| {
                    let access = access.unwrap_or_else(|| Err(late_answer()));
                    decide(&services, &tenant, (will, key, claim), access, done);
                };
                let timeout = self.auth_timeout;
                #[cfg(feature = "testing")]
                if let Some(late) = &self.late {
                    return late.wait(answer, timeout, Box::new(answered));
                }
                let job = Box::pin(async move {
                    answered(tokio::time::timeout(timeout, answer).await.ok());
                });
                let waiting = self.waiting.get_or_init(start_waiting);
                if waiting.try_send(job).is_err() {
                    undone();
                }
            }
        }
    }
}

/// Why the will of this client is not published, whatever its topic; `None` if no ban or revocation applies.
pub(crate) fn why_barred(
    services: &Services,
    client: &ClientInfo,
    certificates: &[u128],
) -> Option<&'static str> {
    let bans = services.bans.as_ref()?;
    let now = SystemTime::UNIX_EPOCH + Duration::from_millis(services.clock.wall_ms());
    if bans.covers(client, now) {
        return Some("the will is not published, because the client is banned");
    }
    (!certificates.is_empty() && bans.has_withdrawn(&client.tenant, certificates))
        .then_some(REVOKED)
}

/// Reports and counts a will that is not published.
pub(crate) fn refuse(
    services: &Services,
    client: &Arc<ClientInfo>,
    topic: Option<&Topic>,
    why: &str,
) {
    let kind = EventKind::PubActionDisallow;
    let event = || {
        let event = Event::new(kind, services.clock.event_stamp())
            .client(client)
            .detail(why);
        topic.into_iter().fold(event, Event::topic)
    };
    services.events.emit(kind, event);
    let (subject, dropped) = (
        subject(client, topic.map(Topic::as_str)),
        Drop::WillRefused.of(1),
    );
    (services.diagnosis).record_frequent(subject, Some(kind), Some(dropped), || {
        Entry::of_event(&event())
    });
    dropped_counter(&*services.meters, Drop::WillRefused).add(1);
}

/// Splits a callback into one for the result and one for "could not start". Only the first call has
/// an effect.
fn either(done: Then<bool>) -> (Then<bool>, impl FnOnce()) {
    let slot = Arc::new(parking_lot::Mutex::new(Some(done)));
    let other = slot.clone();
    let take = |slot: &parking_lot::Mutex<Option<Then<bool>>>| slot.lock().take();
    let done = Box::new(move |sent| {
        if let Some(done) = take(&slot) {
            done(sent);
        }
    });
    (done, move || {
        if let Some(done) = take(&other) {
            done(false);
        }
    })
}

fn start_waiting() -> mpsc::Sender<Job> {
    let (sender, mut jobs) = mpsc::channel::<Job>(WAITING_MAX);
    let run = move |_: &Stop| {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build();
        match runtime {
            Ok(runtime) => runtime.block_on(async {
                let mut running = tokio::task::JoinSet::new();
                while let Some(job) = jobs.recv().await {
                    running.spawn(job);
                    while running.try_join_next().is_some() {}
                }
            }),
            Err(error) => tracing::error!(%error, "cannot create the event loop for wills"),
        }
    };
    if let Err(error) = Thread::job("mqtt-wills", run).map(Thread::detach) {
        tracing::error!(%error, "cannot start the thread for wills");
    }
    sender
}

fn decide(
    services: &Arc<Services>,
    tenant: &Arc<Tenant>,
    (will, key, claim): (Will, RoutingKey, WillClaim),
    access: Access,
    done: Then<bool>,
) {
    let bypass = tenant.settings.load().by_pass_perm_check_error;
    let is_allowed = match access {
        Ok(is_allowed) => is_allowed,
        Err(error) => {
            report(
                services,
                EventKind::AccessControlError,
                &will,
                &error.to_string(),
            );
            bypass
        }
    };
    if !is_allowed {
        let why = "no permission to publish the will to this topic";
        refuse(services, &will.client, Some(&will.message.topic), why);
        done(true);
        return;
    }
    // The expiry interval starts now (3.1.3.2.4). However late the will is sent, its place in the
    // order of messages is the time when it became due: after what was retained while the client
    // was connected, and before what the client publishes when it is back.
    let mut message = will.message.clone();
    message.stamp = services.clock.stamp();
    message.date_back(will.message.stamp.min(message.stamp));
    services.record_origin(tenant.number, &mut message, will.client.user.as_deref());
    if !message.retain {
        publish(services, tenant, (will, key, claim), message, done);
        return;
    }
    let (services, tenant) = (services.clone(), tenant.clone());
    claim.clone().confirm(Box::new(move |is_valid| {
        if is_valid {
            keep(services, tenant, (will, key, claim), message, done);
        } else {
            lose_claim(&services, &will, done);
        }
    }));
}

/// Stores the retained copy, then publishes.
fn keep(
    services: Arc<Services>,
    tenant: Arc<Tenant>,
    (will, key, claim): (Will, RoutingKey, WillClaim),
    message: Message,
    done: Then<bool>,
) {
    let retain = services.retain.clone();
    let copy = message.clone();
    retain.store(
        &tenant.clone(),
        &copy,
        Box::new(move |result| match result {
            Ok(_) => publish(&services, &tenant, (will, key, claim), message, done),
            // Repeating it would not help, and current subscribers need the will.
            Err(RetainError::Quota(exceeded)) => {
                let why = format!("{exceeded}; the will is published but not retained");
                report(&services, EventKind::OutOfTenantResource, &will, &why);
                publish(&services, &tenant, (will, key, claim), message, done);
            }
            Err(error) => {
                report(
                    &services,
                    EventKind::WillDistError,
                    &will,
                    &error.to_string(),
                );
                done(false);
            }
        }),
    );
}

fn publish(
    services: &Arc<Services>,
    tenant: &Arc<Tenant>,
    (will, key, claim): (Will, RoutingKey, WillClaim),
    message: Message,
    done: Then<bool>,
) {
    let publication = Arc::new(Publication {
        tenant: tenant.clone(),
        message,
        key: Some(key),
        chain: None,
    });
    let (told, topic) = (services.clone(), publication.message.topic.clone());
    let found = move |matched: Result<Arc<Matched>, MatchError>| {
        let matched = match matched {
            Ok(matched) => matched,
            Err(error) => return conclude(&told, &will, Err(error.into()), done),
        };
        // After the lookup, which may have waited for another node.
        claim.confirm(Box::new(move |is_valid| {
            if !is_valid {
                return lose_claim(&told, &will, done);
            }
            charge(&told, &publication, &matched);
            let dist = told.dist.clone();
            let sent = move |result| conclude(&told, &will, result, done);
            dist.send(&publication, &matched, Box::new(sent));
        }));
    };
    (services.dist).match_topic(tenant.number, &topic, Box::new(found));
}

/// Charges a will and its stored copies to the tenant's rates. Shards charge the copies for transient sessions.
fn charge(services: &Services, publication: &Publication, matched: &Matched) {
    let (tenant, message) = (publication.tenant.number, &publication.message);
    let Some(limits) = services.usage.limits(tenant) else {
        return;
    };
    let (account, retained) = (services.usage.account(tenant), u64::from(message.retain));
    let (bytes, copies) = (message.weight() as u64, matched.inboxes.len() as u64);
    for (quota, amount) in [
        (Quota::TotalInboundMessagesPerSecond, 1),
        (Quota::TotalRetainedMessagesPerSeconds, retained),
        (Quota::TotalRetainedBytesPerSecond, retained * bytes),
        (Quota::TotalPersistentFanOutBytesPerSeconds, copies * bytes),
    ] {
        if let Some(limit) = limits.get(quota) {
            account.spend_in_wave(quota, amount, limit);
        }
    }
}

fn conclude(services: &Services, will: &Will, result: Result<(), PublishError>, done: Then<bool>) {
    // The will stays stored, and is sent again after the restart.
    let result = match services.lease.is_halted() {
        true => Err(PublishError::Unknown),
        false => result,
    };
    match &result {
        Ok(()) => report(services, EventKind::WillDisted, will, ""),
        Err(error) => report(services, EventKind::WillDistError, will, &error.to_string()),
    }
    done(result.is_ok());
}

fn lose_claim(services: &Services, will: &Will, done: Then<bool>) {
    let why = "this node took too long; another node has sent the will, or it is sent later";
    report(services, EventKind::WillDistError, will, why);
    done(false);
}

/// Emits an event about a will, and passes it to the node's diagnosis.
fn report(services: &Services, kind: EventKind, will: &Will, detail: &str) {
    let event = || {
        Event::new(kind, services.clock.event_stamp())
            .client(&will.client)
            .topic(&will.message.topic)
            .detail(detail)
    };
    services.events.emit(kind, event);
    let subject = subject(&will.client, Some(will.message.topic.as_str()));
    let entry = || Entry::of_event(&event());
    if kind == EventKind::WillDisted {
        (services.diagnosis).trace(subject, || entry().with_message(&will.message));
    } else {
        (services.diagnosis).record_frequent(subject, Some(kind), None, entry);
    }
}
