//! A route's member of a consumer group. It commits only offsets that the flow has acknowledged.
//!
//! It polls only when the flow asks for messages, and commits before that. A poll is also where the member gives up its
//! partitions, so a rebalance between running processes normally repeats nothing.

mod corrections;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, HashMap};
use std::rc::Rc;
use std::time::{Duration, Instant};

use krafka::admin::AlterConsumerGroupOffsetsOptions;
use krafka::consumer::{
    AutoOffsetReset, Consumer as Client, ConsumerRebalanceListener, IsolationLevel,
    OffsetAndMetadata, PartitionAssignmentStrategy, TopicPartition,
};
use krafka::error::ErrorCode;
use krafka::{ConsumerRecord, KrafkaError};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use self::corrections::{Identity, TopicId};
use super::append_time::AppendTimes;
use super::marker::Marker;
use super::queue::{Next, Queue};
use super::record::Converter;
use super::watch::{Sight, Verdict, Watch};
use super::{Cluster, RECORD_BYTES_MAX, explain};
use crate::backoff::Backoff;
use crate::config::{Broker, KafkaConfig, KafkaInward, KafkaStart};
use crate::status::{Health, Notice};

const ANSWER_WITHIN: Duration = Duration::from_secs(30);
const CLOSE_WITHIN: Duration = Duration::from_secs(3);
const LOOK_EVERY: Duration = Duration::from_secs(5);
const POLL_FOR: Duration = Duration::from_millis(500);

/// The client waits for all nodes before it returns the records of one, so this is also the latency.
const FETCH_WAIT: Duration = Duration::from_millis(100);

/// From each node at once, but at least one batch. The client decompresses up to [`DECODED_MAX`] records of them.
const FETCH_BYTES: i32 = 128 << 10;

/// The rest of a larger batch is fetched again. librdkafka's batches have up to this many records.
const DECODED_MAX: i32 = 10_000;

/// The partitions of a process that was killed wait this long.
const SESSION: Duration = Duration::from_secs(10);

/// A member whose flow is blocked for this long leaves its partitions to the others.
const BLOCKED_MAX: Duration = Duration::from_secs(60);

/// Commits fail during each rebalance, so only a longer series of failures is reported.
const COMMIT_WITHIN: Duration = Duration::from_secs(20);

/// The timestamp that asks for the end of a partition.
const END: i64 = -1;

pub(crate) struct Consumer {
    config: KafkaConfig,
    inward: KafkaInward,
    batch_messages: usize,
    queue: Rc<Queue>,
    health: Health,
    converter: RefCell<Converter>,
    watch: RefCell<Watch>,
    /// For the next look; see [`Sight`].
    was_idle: Cell<bool>,
    failure: Cell<Option<String>>,
    /// Whether the group is known to have a place to start from.
    has_start: Cell<bool>,
    /// Only with [`KafkaStart::LatestIfNew`].
    marker: Option<Marker>,
    age_max: Option<Duration>,
    identity: RefCell<Identity>,
}

/// One client's time in the group.
struct Member {
    client: Client,
    kafka: krafka::Kafka,
    /// Those of the topic when it began.
    partitions: usize,
    is_joined: watch::Receiver<bool>,
}

/// What a member remembers between its polls.
struct Progress {
    /// By partition: the latest offset that was given to the queue or found committed.
    offsets: HashMap<i32, i64>,
    /// Has changed if partitions were assigned since the last poll.
    assignment: watch::Receiver<bool>,
    /// Only a route that limits the age pays for the search.
    append_times: Option<AppendTimes>,
}

struct Listener(watch::Sender<bool>);

impl ConsumerRebalanceListener for Listener {
    async fn on_partitions_assigned(&self, _: &[TopicPartition]) {
        self.0.send_replace(true);
    }

    async fn on_partitions_revoked(&self, _: &[TopicPartition]) {
        self.0.send_replace(false);
    }

    async fn on_partitions_lost(&self, _: &[TopicPartition]) {
        self.0.send_replace(false);
    }
}

async fn in_time<T>(asking: impl Future<Output = krafka::Result<T>>) -> krafka::Result<T> {
    let late = |_| Err(KrafkaError::timeout("waiting for an answer"));
    timeout(ANSWER_WITHIN, asking).await.unwrap_or_else(late)
}

impl Consumer {
    pub(crate) fn new(
        config: &KafkaConfig,
        inward: &KafkaInward,
        source: &Broker,
        route: &crate::config::Route,
        queue: Rc<Queue>,
        health: Health,
    ) -> Self {
        Self {
            config: config.clone(),
            inward: inward.clone(),
            batch_messages: route.batch_messages,
            queue,
            health,
            converter: RefCell::new(Converter::new(inward, &route.mark)),
            watch: RefCell::default(),
            was_idle: Cell::new(false),
            failure: Cell::new(None),
            has_start: Cell::new(inward.start == KafkaStart::Earliest),
            marker: (inward.start == KafkaStart::LatestIfNew)
                .then(|| Marker::new(source, route, &inward.group, &config.topic)),
            age_max: route.age_max,
            identity: RefCell::default(),
        }
    }

    /// When the queue is closed, it commits, leaves the group and returns.
    pub(crate) async fn run(self) {
        let (mut cluster, mut backoff) = (Cluster::for_consumer(&self.config), Backoff::default());
        loop {
            let opening = async {
                loop {
                    match in_time(Box::pin(self.open(&mut cluster))).await {
                        Ok(member) => return member,
                        Err(error) => self.health.fail(self.explain(&error)),
                    }
                    backoff.wait().await;
                }
            };
            let member = tokio::select! {
                member = opening => member,
                () = self.queue.is_closed.notified() => return,
            };
            let is_stopping = tokio::select! {
                () = Box::pin(self.consume(&member)) => false,
                () = Box::pin(self.supervise(&member)) => false,
                () = self.queue.is_closed.notified() => true,
            };
            // Without these two, some records are repeated, and the group waits for the end of the session.
            let _ = timeout(CLOSE_WITHIN, Box::pin(self.commit(&member, true))).await;
            let _ = timeout(CLOSE_WITHIN, Box::pin(member.client.close())).await;
            if is_stopping {
                return;
            }
            self.queue.forget(|_| true);
        }
    }

    fn explain(&self, error: &KrafkaError) -> String {
        match error {
            KrafkaError::UnknownTopic { .. } => format!(
                "Kafka has no topic {}, or the user may not see it",
                self.config.topic
            ),
            _ => explain(error),
        }
    }

    async fn open(&self, cluster: &mut Cluster) -> krafka::Result<Member> {
        let (kafka, topic) = (cluster.connect().await?, &self.config.topic);
        let (joined, is_joined) = watch::channel(false);
        let client = kafka
            .consumer(&self.inward.group)
            .enable_auto_commit(false)
            // The client would skip to either end without a word.
            .auto_offset_reset(AutoOffsetReset::None)
            .isolation_level(IsolationLevel::ReadCommitted)
            .partition_assignment_strategy(PartitionAssignmentStrategy::Range)
            .rebalance_listener(Listener(joined))
            .session_timeout(SESSION)
            .heartbeat_interval(SESSION / 5)
            .max_poll_interval(BLOCKED_MAX)
            .max_poll_records(self.batch_messages as i32)
            .max_buffered_records(DECODED_MAX)
            .fetch_max_wait(FETCH_WAIT)
            .fetch_max_bytes(FETCH_BYTES)
            .max_partition_fetch_bytes(FETCH_BYTES)
            .max_decompressed_size(RECORD_BYTES_MAX + (1 << 20))
            .idle_poll_backoff(FETCH_WAIT)
            .metrics_push(false)
            .build()
            .await?;
        let ends = client.offsets_for_times_for_topic(topic, END).await?;
        let partitions = ends.len();
        self.identify(&kafka, &client).await?;
        if !self.has_start.get() {
            self.start_at(ends, &kafka, &client).await?;
            self.has_start.set(true);
            // A route that has offsets works even if the broker does not take the marker.
            if let Some(marker) = self.marker.clone() {
                tokio::task::spawn_local(Box::pin(marker.set()));
            }
        }
        client.subscribe([topic]).await?;
        Ok(Member {
            client,
            kafka,
            partitions,
            is_joined,
        })
    }

    /// Commits the ends of all partitions for a new route. If each member looked for them when it gets a partition, a
    /// restart before the first commit would skip what was produced in between. With [`KafkaStart::Latest`], also commits
    /// the ends where offsets were lost, or not translated in a failover. A partition that stays without an offset is
    /// read from its beginning.
    async fn start_at(
        &self,
        ends: HashMap<i32, krafka::Result<i64>>,
        kafka: &krafka::Kafka,
        client: &Client,
    ) -> krafka::Result<()> {
        let topic = &*self.config.topic;
        let all: Vec<_> = ends.keys().map(|partition| (topic, *partition)).collect();
        let mut committed = client.committed(&all).await?;
        if let Some(marker) = self.marker.as_ref().filter(|_| committed.is_empty()) {
            let has_started = (Box::pin(marker.is_set()).await).map_err(KrafkaError::config)?;
            // Another process of the route may have started meanwhile.
            committed = client.committed(&all).await?;
            if has_started && committed.is_empty() {
                self.health.notice(Notice::OffsetsLost);
                return Ok(());
            }
        }
        let has_offsets = !committed.is_empty();
        let skips_gaps =
            self.inward.start == KafkaStart::Latest && self.identity.borrow().is_mirror;
        if has_offsets && (committed.len() == all.len() || !skips_gaps) {
            return Ok(());
        }
        let ends = ends
            .into_iter()
            .filter(|(partition, _)| !committed.contains_key(&(topic.to_owned(), *partition)))
            .map(|(partition, end)| Ok((TopicPartition::new(topic, partition), end?)));
        let ends: Vec<_> = ends.collect::<krafka::Result<_>>()?;
        if ends.iter().any(|(_, end)| *end > 0) {
            self.health.notice(Notice::RecordsSkipped);
        }
        let options = AlterConsumerGroupOffsetsOptions::default();
        let results = kafka
            .admin()
            .alter_consumer_group_offsets(&self.inward.group, ends, options)
            .await?;
        match results.into_values().collect::<krafka::Result<()>>() {
            Err(KrafkaError::Broker {
                code: ErrorCode::UnknownMemberId,
                ..
            }) => has_offsets.then_some(()).ok_or_else(|| {
                KrafkaError::config(
                    "the group has members, but no offsets for this topic; give the route a group of its own",
                )
            }),
            other => other,
        }
    }

    /// Returns when the member has to be replaced.
    async fn consume(&self, member: &Member) {
        let mut progress = Progress {
            offsets: HashMap::new(),
            assignment: member.is_joined.clone(),
            append_times: self.age_max.map(AppendTimes::new),
        };
        let (mut backoff, mut wait) = (Backoff::default(), POLL_FOR);
        let mut failing_since = None;
        loop {
            match self.commit(member, failing_since.is_some()).await {
                Ok(()) => failing_since = None,
                Err(error) => {
                    if failing_since.get_or_insert_with(Instant::now).elapsed() > COMMIT_WITHIN {
                        self.failure
                            .set(Some(format!("Kafka takes no offsets: {error}")));
                    }
                    sleep(FETCH_WAIT).await;
                }
            }
            if failing_since.is_none() && self.skip_markers(member, &mut progress).await {
                continue;
            }
            if !self.queue.is_wanted() {
                let _ = timeout(POLL_FOR, self.queue.has_work.notified()).await; // A commit may have to be repeated.
                continue;
            }
            let mut polled = member.client.poll(wait).await;
            if self.is_topic_recreated(member).await {
                return;
            }
            let rewound = Box::pin(self.rewind_stale_offsets(member, &mut progress)).await;
            if let Ok(records) = &mut polled {
                records.retain(|it| !rewound.contains(&it.partition));
            }
            match self.enqueue(&member.client, polled, &mut progress).await {
                Ok(has_records) => {
                    // Otherwise a node without records would hold up each fetch from a node that has many.
                    wait = if has_records {
                        Duration::ZERO
                    } else {
                        POLL_FOR
                    };
                    self.was_idle.set(self.was_idle.get() || !has_records);
                    backoff = Backoff::default();
                }
                Err(error) => {
                    self.failure.set(Some(self.explain(&error)));
                    backoff.wait().await;
                }
            }
        }
    }

    /// Returns whether there were records.
    async fn enqueue(
        &self,
        client: &Client,
        polled: krafka::Result<Vec<ConsumerRecord>>,
        progress: &mut Progress,
    ) -> krafka::Result<bool> {
        let mut records = match polled {
            Err(KrafkaError::NoOffset { partitions, .. }) => {
                let positions = positions(client).await;
                for (topic, partition) in partitions {
                    if let Some(Some(offset)) = positions.get(&partition).copied() {
                        self.health
                            .notice(Notice::RecordsLost { partition, offset });
                    }
                    self.queue.forget(|it| it == partition);
                    client.seek_to_beginning(&topic, partition).await?;
                }
                return Ok(false);
            }
            other => other?,
        };
        let has_records = !records.is_empty();
        // After a rebalance the client starts at the last commit. A flow that needs longer than `BLOCKED_MAX` for a batch
        // would get that batch for ever.
        for next in self.queue.uncommitted() {
            let is_done =
                |it: &ConsumerRecord| it.partition == next.partition && it.offset < next.offset;
            if records.iter().any(is_done) {
                records.retain(|it| it.partition != next.partition);
                client
                    .seek(&self.config.topic, next.partition, next.offset)
                    .await?;
            }
        }
        let runs = records.chunk_by(|a, b| a.partition == b.partition);
        progress.offsets.extend(
            runs.filter_map(<[_]>::last)
                .map(|it| (it.partition, it.offset + 1)),
        );
        let times = Box::pin(self.times(client, &records, progress)).await;
        let (mut converter, now) = (self.converter.borrow_mut(), Instant::now());
        self.queue
            .extend(records.into_iter().zip(times).map(|(record, millis)| {
                let next = Next {
                    partition: record.partition,
                    offset: record.offset + 1,
                    leader_epoch: record.leader_epoch,
                };
                (converter.message(record, millis, now), next)
            }));
        Ok(has_records)
    }

    /// `is_late` says that the partitions may have been assigned anew, also to others, since the records were read.
    async fn commit(&self, member: &Member, is_late: bool) -> krafka::Result<()> {
        let (all, topic) = (self.queue.uncommitted(), &*self.config.topic);
        if all.is_empty() {
            return Ok(());
        }
        if !*member.is_joined.borrow() {
            return Err(KrafkaError::illegal_state("the route is not in its group"));
        }
        // In the mirror of another cluster, these offsets would replace the translated ones.
        if self.is_topic_recreated(member).await {
            return Err(KrafkaError::illegal_state("the topic has been replaced"));
        }
        let owned = member
            .client
            .assignment()
            .await
            .remove(topic)
            .unwrap_or_default();
        let mut due: Vec<_> = all
            .iter()
            .filter(|it| owned.contains(&it.partition))
            .collect();
        if is_late {
            let partitions: Vec<_> = due.iter().map(|it| (topic, it.partition)).collect();
            let committed = member.client.committed(&partitions).await?;
            due.retain(|next| {
                let committed = committed.get(&(topic.to_owned(), next.partition));
                committed.is_none_or(|it| it.offset < next.offset)
            });
        }
        let offset = |next: &Next| {
            let mut offset =
                OffsetAndMetadata::with_epoch(next.offset, next.leader_epoch.unwrap_or(-1));
            offset.metadata = self.identity.borrow().topic.map(TopicId::tag);
            (TopicPartition::new(topic, next.partition), offset)
        };
        member
            .client
            .commit_offsets(due.iter().copied().map(offset))
            .await?;
        if is_late {
            let positions = positions(&member.client).await;
            for Next {
                partition, offset, ..
            } in due
            {
                if positions
                    .get(partition)
                    .is_some_and(|it| *it < Some(*offset))
                {
                    member.client.seek(topic, *partition, *offset).await?;
                }
            }
        }
        self.queue.settle(&all);
        Ok(())
    }

    /// Reports whether the member works. Returns when it has to be replaced.
    async fn supervise(&self, member: &Member) {
        let mut is_joined = member.is_joined.clone();
        loop {
            let _ = timeout(LOOK_EVERY, is_joined.changed()).await; // Either is a reason to look.
            // This also renews the metadata, and so leads the client to new leaders.
            let asking = member
                .client
                .offsets_for_times_for_topic(&self.config.topic, END);
            let (ends, mut failure) = match in_time(asking).await {
                // The client assigns new partitions only when a member joins.
                Ok(ends) if ends.len() != member.partitions => return,
                Ok(ends) => (ends, self.failure.take()),
                Err(error) => (HashMap::new(), Some(self.explain(&error))),
            };
            let mut behind = positions(&member.client).await;
            behind.retain(|partition, position| match ends.get(partition) {
                Some(Ok(end)) => *position < Some(*end),
                Some(Err(error)) => {
                    failure.get_or_insert_with(|| {
                        format!("partition {partition}: {}", self.explain(error))
                    });
                    false
                }
                None => false,
            });
            let sight = Sight {
                is_member: *is_joined.borrow(),
                was_idle: self.was_idle.take(),
                behind,
                failure,
            };
            let verdict = self.watch.borrow_mut().judge(sight, Instant::now());
            match verdict {
                Verdict::Works => self.health.recover(),
                Verdict::Open => {}
                Verdict::Fails(why) => self.health.fail_once(&why),
                Verdict::Replace(why) => return self.health.fail(why),
            }
        }
    }
}

/// The client's partitions, each with the next offset that a poll returns. It asks no node.
async fn positions(client: &Client) -> BTreeMap<i32, Option<i64>> {
    let all = client.lag().await.into_iter();
    all.map(|(it, lag)| (it.partition, lag.position)).collect()
}
