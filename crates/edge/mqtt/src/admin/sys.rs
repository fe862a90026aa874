//! `$SYS/broker/` topics: the broker publishes its own figures by MQTT, in one tenant that the
//! operator chooses. If nodes share their data, one of them publishes the sums of all.
//!
//! The figures cover all tenants, so other tenants must not see them. In those tenants the
//! topics are empty, because clients cannot publish to them. The values are retained messages with
//! an expiry, so they disappear after the feature is switched off.

use std::io;
use std::sync::Arc;
use std::sync::mpsc::sync_channel;
use std::time::{Duration, Instant};

use bifrust_dist::{Publication, PublishError};
use bifrust_model::{ClientId, Message, Qos, Tenant, TenantName, Topic};
use bifrust_plugin_api::Counter;
use bifrust_threads::{JobStatus, Thread};
use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};

use crate::metrics;
use crate::others::Figures;
use crate::services::Services;

/// Expiry of a value, in intervals.
const ROUNDS_KEPT: u32 = 3;

/// Maximum time to wait for the tenant; the next interval tries again.
const TENANT_WITHIN: Duration = Duration::from_secs(2);

/// Configuration of the `$SYS` topics.
#[derive(Clone, Debug)]
pub struct SysConfig {
    /// The only tenant whose clients can see the topics.
    pub tenant: TenantName,
    /// Interval between updates. Each update costs a few small durable writes.
    pub interval: Duration,
    /// The broker's version as text.
    pub version: String,
}

/// The thread that publishes the `$SYS` topics.
pub struct SysTopics {
    thread: Thread,
}

impl SysTopics {
    /// Starts the thread, which publishes at once and then once per interval.
    pub fn start(services: Services, config: SysConfig) -> io::Result<Self> {
        let teller = Teller::new(services, &config);
        let thread = Thread::service("mqtt-sys", move |stop| {
            teller.tell();
            while stop.sleep(config.interval) {
                teller.tell();
            }
        })?;
        Ok(Self { thread })
    }

    /// Stops the thread.
    pub fn stop(self) {
        self.thread.stop();
    }
}

/// One topic and its value.
struct Told {
    topic: &'static str,
    value: Box<dyn Fn(&Figures) -> String + Send>,
    /// The last published value.
    last: Arc<Mutex<String>>,
}

struct Teller {
    services: Services,
    name: TenantName,
    publisher: ClientId,
    expiry_seconds: u32,
    received: [Counter; 3],
    sent: [Counter; 3],
    topics: Vec<Told>,
    status: JobStatus,
}

impl Teller {
    fn new(services: Services, config: &SysConfig) -> Self {
        let started = Instant::now();
        let version = config.version.clone();
        let received = metrics::received(&*services.meters);
        let sent = metrics::sent(&*services.meters);
        let told = |topic, value| Told {
            topic,
            value,
            last: Arc::default(),
        };
        let seconds = u32::try_from(config.interval.as_secs()).unwrap_or(u32::MAX);
        Self {
            services,
            name: config.tenant.clone(),
            publisher: ClientId::new("$SYS").expect("it is a client identifier"),
            received,
            sent,
            status: JobStatus::new("updating $SYS/broker/"),
            expiry_seconds: seconds.saturating_add(1).saturating_mul(ROUNDS_KEPT),
            topics: vec![
                told("$SYS/broker/version", Box::new(move |_| version.clone())),
                told(
                    "$SYS/broker/uptime",
                    Box::new(move |_| format!("{} seconds", started.elapsed().as_secs())),
                ),
                told(
                    "$SYS/broker/clients/connected",
                    Box::new(|figures| figures.connected.to_string()),
                ),
                told(
                    "$SYS/broker/messages/received",
                    Box::new(|figures| figures.received.to_string()),
                ),
                told(
                    "$SYS/broker/messages/sent",
                    Box::new(|figures| figures.sent.to_string()),
                ),
            ],
        }
    }

    /// The tenant, which is created if it has never existed.
    fn tenant(&self) -> Option<Arc<Tenant>> {
        if self.services.registry.was_deleted(&self.name) {
            self.status.succeed();
            return None;
        }
        let (answer, answered) = sync_channel(1);
        let done = Box::new(move |result| {
            let _ = answer.send(result); // the receiver may have timed out
        });
        self.services.registry.tenant(&self.name, done);
        match answered.recv_timeout(TENANT_WITHIN) {
            Ok(Ok(tenant)) => Some(tenant),
            Ok(Err(error)) => {
                tracing::warn!(tenant = %self.name, %error, "cannot get the tenant for $SYS topics");
                self.status.fail(error);
                None
            }
            Err(_) => None,
        }
    }

    /// The figures of all nodes; `None` if another node reports them.
    fn figures(&self) -> Option<Figures> {
        let sum = |counters: &[Counter]| counters.iter().map(Counter::value).sum();
        let own = Figures {
            connected: self.services.dict.len() as u64,
            received: sum(&self.received),
            sent: sum(&self.sent),
        };
        match &self.services.others {
            Some(others) => others.sum_figures(own),
            None => Some(own),
        }
    }

    /// Stores all values again, so that none expires, and publishes those that have changed.
    fn tell(&self) {
        let Some(figures) = self.figures() else {
            return self.status.succeed();
        };
        let Some(tenant) = self.tenant() else {
            return;
        };
        for told in &self.topics {
            let value = (told.value)(&figures);
            let Ok(topic) = Topic::new(told.topic.into()) else {
                continue;
            };
            let message = Message {
                topic,
                payload: Bytes::from(value),
                qos: Qos::AtMostOnce,
                retain: true,
                stamp: self.services.clock.stamp(),
                expiry_seconds: Some(self.expiry_seconds),
                properties: Default::default(),
                publisher: self.publisher.clone(),
            };
            store(self, &tenant, message, told.last.clone());
        }
    }
}

/// Stores a value as a retained message, then publishes it if it has changed. A failed update is
/// repeated in the next interval.
fn store(teller: &Teller, tenant: &Arc<Tenant>, message: Message, last: Arc<Mutex<String>>) {
    let (services, status) = (&teller.services, teller.status.clone());
    let (dist, tenant) = (services.dist.clone(), tenant.clone());
    let retain = services.retain.clone();
    let publication = Arc::new(Publication {
        tenant: tenant.clone(),
        message: message.clone(),
        key: None,
        chain: None,
    });
    let done = move |result: Result<_, _>| {
        status.report(&result);
        if result.is_err() {
            return;
        }
        let value = String::from_utf8_lossy(&publication.message.payload).into_owned();
        if *locked(&last) != value {
            let told = Box::new(move |result: Result<(), PublishError>| match result {
                Ok(()) => *locked(&last) = value,
                Err(error) => tracing::debug!(%error, "cannot publish a $SYS topic"),
            });
            dist.publish(publication, told);
        }
    };
    retain.store_unacknowledged(&tenant, &message, Box::new(done));
}

fn locked(last: &Mutex<String>) -> MutexGuard<'_, String> {
    last.lock()
}
