//! Makes up for what the client overlooks: a topic that was created again, transaction markers, and `LogAppendTime`.

use bifrust_mqtt_codec::origin::TIME;
use krafka::admin::ListConsumerGroupOffsetsOptions;
use krafka::{ConsumerRecord, KrafkaError, TimestampType};
use tokio::time::timeout;

use super::{Client, Consumer, FETCH_WAIT, Member, Progress, in_time, positions};
use crate::backoff::Backoff;
use crate::status::Notice;

/// Tells a topic from an earlier one with the same name.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct TopicId([u8; 16]);

impl TopicId {
    /// The metadata of a committed offset.
    pub(super) fn tag(self) -> String {
        format!("{:032x}", u128::from_be_bytes(self.0))
    }
}

/// Comes from the client's metadata while they are fresh. `None` before Kafka 2.8.
pub(super) async fn topic_id(client: &Client, topic: &str) -> krafka::Result<Option<TopicId>> {
    let found = client.fetch_metadata(Some(topic)).await?.topics.pop();
    let id = found
        .ok_or_else(|| KrafkaError::unknown_topic(topic))?
        .topic_id;
    Ok((id != [0; 16]).then_some(TopicId(id)))
}

impl Consumer {
    /// Takes the id that a new member has found.
    pub(super) fn note_topic_id(&self, id: Option<TopicId>) {
        if id.is_some()
            && let Some(before) = self.topic_id.replace(id)
            && Some(before) != id
        {
            self.deleted_id.set(Some(before));
            self.health.notice(Notice::TopicRecreated);
        }
    }

    /// The client would go on in the new topic at its old position, or at the end.
    pub(super) async fn is_topic_recreated(&self, member: &Member) -> bool {
        // The client fetches by the id in its metadata, so there is no need to wait for newer metadata.
        let asking = timeout(FETCH_WAIT, topic_id(&member.client, &self.config.topic));
        matches!(asking.await, Ok(Ok(Some(id))) if Some(id) != self.topic_id.get())
    }

    /// Kafka deletes offsets with their topic, but commits name no topic id, so a late one can reach the new topic. Moves
    /// newly assigned partitions with such an offset to their beginning, and returns them. An unknown id is no reason
    /// for that: the offset may have been translated from another cluster.
    pub(super) async fn rewind_stale_offsets(
        &self,
        member: &Member,
        progress: &mut Progress,
    ) -> Vec<i32> {
        let is_assigned = progress.assignment.borrow_and_update().has_changed();
        let Some(deleted) = self.deleted_id.get().filter(|_| is_assigned) else {
            return Vec::new();
        };
        let (admin, topic) = (member.kafka.admin(), &self.config.topic);
        let find_stale = async || {
            let options = ListConsumerGroupOffsetsOptions::default();
            let mut stale = Vec::new();
            for (place, offset) in admin
                .list_consumer_group_offsets(&self.inward.group, options)
                .await?
            {
                if place.topic == *topic && offset?.metadata == Some(deleted.tag()) {
                    stale.push(place.partition);
                }
            }
            Ok(stale)
        };
        let stale = self.repeat(find_stale).await;
        for partition in &stale {
            // This fails only for the partitions of other members.
            let _ = member.client.seek_to_beginning(topic, *partition).await;
        }
        stale
    }

    /// Transaction markers and aborted records have offsets too. A group that stayed before them would show a lag, and
    /// report a loss once Kafka deletes them. Returns whether there is something new to commit.
    pub(super) async fn skip_markers(&self, member: &Member, progress: &mut Progress) -> bool {
        let positions = positions(&member.client).await.into_iter();
        let positions: Vec<_> = positions
            .filter_map(|(partition, it)| Some((partition, it?)))
            .collect();
        let unknown = positions
            .iter()
            .filter(|it| !progress.offsets.contains_key(&it.0));
        let unknown: Vec<_> = unknown.map(|it| (&*self.config.topic, it.0)).collect();
        // Committing the same offset again would erase its leader epoch. An empty list causes no request.
        let Ok(committed) = in_time(Box::pin(member.client.committed(&unknown))).await else {
            return false;
        };
        progress
            .offsets
            .extend(committed.iter().map(|(key, it)| (key.1, it.offset)));
        let mut has_skipped = false;
        for (partition, position) in positions {
            let offset = progress.offsets.entry(partition).or_insert(-1);
            if position > *offset && self.queue.skip_to(partition, position) {
                (*offset, has_skipped) = (position, true);
            }
        }
        has_skipped
    }

    /// The time of each record in milliseconds.
    pub(super) async fn times(
        &self,
        client: &Client,
        records: &[ConsumerRecord],
        progress: &mut Progress,
    ) -> Vec<i64> {
        let mut times = Vec::with_capacity(records.len());
        for record in records {
            let mut found = None;
            if record.timestamp_type == TimestampType::LogAppendTime
                && record.header(TIME).is_none()
                && let Some(append_times) = &mut progress.append_times
                && let Some(end) = progress.offsets.get(&record.partition)
            {
                let first_since =
                    async |millis| self.first_since(client, record.partition, millis).await;
                found = append_times
                    .find(
                        record.partition,
                        record.offset..*end,
                        record.timestamp,
                        first_since,
                    )
                    .await;
            }
            times.push(found.unwrap_or(record.timestamp));
        }
        times
    }

    /// The first offset at or after this time, or -1.
    async fn first_since(&self, client: &Client, partition: i32, millis: i64) -> i64 {
        let place = [(&*self.config.topic, partition)];
        let ask = async || {
            let answers = client.offsets_for_times(&place, millis).await;
            answers.into_values().next().unwrap_or(Ok(-1))
        };
        self.repeat(ask).await
    }

    /// Giving up would skip the records of the last poll. The supervision replaces a member that keeps failing.
    async fn repeat<T>(&self, ask: impl AsyncFn() -> krafka::Result<T>) -> T {
        let mut backoff = Backoff::default();
        loop {
            match in_time(Box::pin(ask())).await {
                Ok(answer) => return answer,
                Err(error) => self.failure.set(Some(self.explain(&error))),
            }
            backoff.wait().await;
        }
    }
}
