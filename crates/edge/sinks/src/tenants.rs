//! The sinks that tenants enter. A webhook has a task only while events wait for it.

mod backlog;

use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use bifrust_egress::{Cause, RequestError};
use bifrust_fair_queue::Weights;
use bifrust_model::NodeRef;
use bifrust_objects::{Entry, Objects, Webhook};
use bifrust_plugin_api::Meters;
use bifrust_registry::Kind;
use parking_lot::Mutex;

use self::backlog::Backlogs;
use crate::counters::Counters;
use crate::events::Inlet;
use crate::pump::{BACKOFF_FIRST, Failure, next_pause};
use crate::queue::{Queue, Queued};
use crate::record::{Record, Report};
use crate::webhook::{Post, is_passing};
use crate::{EventTypes, http, topic};

/// Maximum size of the events that wait for `$events` topics, and for webhooks.
const TOPIC_BYTES_MAX: usize = 16 << 20;
const WEBHOOK_BYTES_MAX: usize = 64 << 20;

/// Time to wait for more events before the first request.
const BATCH_WAIT: Duration = Duration::from_millis(50);

/// A receiver that takes longer than this, or fails, keeps only its equal share of the room.
const SLOW: Duration = Duration::from_millis(500);

/// Time after which the events of a webhook that keeps failing are given up.
const RETRY_FOR: Duration = Duration::from_secs(300);

/// Maximum time for the last events at a stop. One of many receivers is always down.
const FINISH_WITHIN: Duration = Duration::from_millis(500);

pub(crate) struct TenantSinks {
    objects: Arc<Objects>,
    /// Publishes for all tenants.
    pub(crate) topics: Inlet,
    backlogs: Mutex<Backlogs<Record>>,
    /// The sums of all webhooks. Their trouble is for their tenants, and not for the log.
    counters: Arc<Counters>,
    node: OnceLock<NodeRef>,
}

impl TenantSinks {
    pub(crate) fn new(objects: &Arc<Objects>, weights: &Weights, meters: &dyn Meters) -> Arc<Self> {
        let counters = Counters::of_tenants("tenants:webhook", meters);
        let queue = Queue::new(
            TOPIC_BYTES_MAX,
            topic::BATCHING,
            weights,
            Counters::of_tenants("tenants:topic", meters),
        );
        Arc::new(Self {
            objects: objects.clone(),
            topics: Inlet {
                types: EventTypes::of_tenants(),
                tenants: None,
                is_topic: true,
                queue,
            },
            backlogs: Mutex::new(Backlogs::new(WEBHOOK_BYTES_MAX, counters.queued.clone())),
            counters,
            node: OnceLock::new(),
        })
    }

    /// Returns the inlet that needs a thread.
    pub(crate) fn start(&self, node: NodeRef) -> &Inlet {
        self.node.get_or_init(|| node);
        &self.topics
    }

    /// Waits a little for the events that are still to be sent.
    pub(crate) fn finish(&self, deadline: Instant) {
        let deadline = deadline.min(Instant::now() + FINISH_WITHIN);
        while self.counters.queued.value() > 0 && Instant::now() < deadline {
            std::thread::sleep(BATCH_WAIT / 5);
        }
    }

    /// `is_published` says whether a sink of the config publishes the event below `$events/`.
    pub(crate) fn offer(self: &Arc<Self>, report: Report<'_>, mut is_published: bool) {
        // Anybody can claim a tenant's name, and would fill its queue.
        let Some(tenant) = report
            .event
            .tenant
            .as_ref()
            .filter(|_| !report.is_claimed())
        else {
            return;
        };
        for entry in self.objects.of(tenant).all(Kind::Sink) {
            match entry
                .sink()
                .filter(|it| it.types.contains(report.event_type()))
                .map(|it| &it.webhook)
            {
                Some(Some(webhook)) => self.enqueue(entry, webhook, report),
                Some(None) => {
                    entry.count_success(1);
                    if !std::mem::replace(&mut is_published, true) {
                        self.topics.offer(report);
                    }
                }
                None => {}
            }
        }
    }

    fn enqueue(self: &Arc<Self>, entry: &Arc<Entry>, webhook: &Webhook, report: Report<'_>) {
        // The last events of a deleted tenant have no lane, and so do not reach a later one of the same name.
        let lane = self.topics.queue.lane_of(report.event.tenant.as_ref());
        let Some(node) = self.node.get().filter(|_| lane.is_some()) else {
            return;
        };
        let (mut item, bytes) = (report.to_record(), report.bytes());
        item.hide_from_clients();
        item.sink = Some(entry.number);
        let mut backlogs = self.backlogs.lock();
        let added = backlogs.add(
            entry.number,
            Queued {
                lane,
                seq: entry.next_seq(),
                bytes,
                item,
            },
        );
        drop(backlogs);
        match added {
            Some(true) => drop(
                webhook
                    .endpoint
                    .egress()
                    .runtime()
                    .spawn(self.clone().pump(entry.clone(), *node)),
            ),
            Some(false) => {}
            None => self.count_overflow(entry, 1),
        }
    }

    fn count_overflow(&self, entry: &Entry, events: usize) {
        entry.count_failure(events);
        self.counters.full.add(events as u64);
    }

    /// Sends until no event waits. Each attempt uses the sink's present version, so a corrected URL gets what waits.
    async fn pump(self: Arc<Self>, first: Arc<Entry>, node: NodeRef) {
        tokio::time::sleep(BATCH_WAIT).await;
        let (number, mut backoff, mut answered) = (first.number, BACKOFF_FIRST, Instant::now());
        while !self.backlogs.lock().end_if_empty(number) {
            let present = self.present(&first);
            let webhook = present
                .as_ref()
                .filter(|it| it.number == number)
                .and_then(|it| it.sink()?.webhook.as_ref());
            let Some(webhook) = webhook.filter(|_| answered.elapsed() < RETRY_FOR) else {
                let dropped = self.backlogs.lock().end(number);
                first.count_failure(dropped);
                return self
                    .counters
                    .count(dropped, Err(Failure::Passing(String::new())));
            };
            let began = Instant::now();
            let retry = self.send_batch(&first, webhook, node).await.err();
            if retry.is_some() || began.elapsed() > SLOW {
                let dropped = self.backlogs.lock().trim(number);
                self.count_overflow(&first, dropped);
            }
            if let Some(why) = retry {
                first.note_error(&why);
                self.counters.count_retry(&why);
                let until = Instant::now() + next_pause(&mut backoff);
                // A change of the sink ends the pause.
                while let Some(left) = until.checked_duration_since(Instant::now())
                    && self
                        .present(&first)
                        .zip(present.as_ref())
                        .is_some_and(|(new, old)| Arc::ptr_eq(&new, old))
                {
                    tokio::time::sleep(left.min(SLOW)).await;
                }
            } else {
                (backoff, answered) = (BACKOFF_FIRST, Instant::now());
            }
        }
    }

    fn present(&self, sink: &Entry) -> Option<Arc<Entry>> {
        self.objects
            .of(&sink.tenant)
            .find(Kind::Sink, &sink.name)
            .cloned()
    }

    /// Fails if the batch has to be sent again.
    async fn send_batch(
        &self,
        entry: &Entry,
        webhook: &Webhook,
        node: NodeRef,
    ) -> Result<(), String> {
        (self.objects.opener()?.traffic()).check_webhooks(&entry.tenant)?;
        let turn = webhook
            .endpoint
            .turn(Cause::Tenant, 0)
            .await
            .ok_or("too many requests of the tenant wait")?;
        let batch = self.backlogs.lock().take_batch(entry.number);
        let mut post = Post::of(&batch, node, webhook.secret.as_deref());
        let body = std::mem::take(&mut post.body);
        let result = match turn.post(&post.headers(), body).await.map(|it| it.status) {
            Ok(status) | Err(RequestError::TooLarge { status }) => {
                http::judge(status, batch.len(), is_passing)
            }
            Err(error) => Err(Failure::Passing(error.to_string())),
        };
        match &result {
            Ok(()) => entry.count_success(batch.len()),
            Err(Failure::Refused(count, why)) => {
                entry.count_failure(*count);
                entry.note_error(why);
            }
            Err(Failure::Passing(why)) => {
                self.backlogs.lock().put_back(entry.number, batch);
                return Err(why.clone());
            }
        }
        self.backlogs.lock().release(&batch);
        self.counters.count(batch.len(), result);
        Ok(())
    }
}
