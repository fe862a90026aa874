//! Makes up for what the client overlooks: a topic that was created again, a failover, transaction markers, and `LogAppendTime`.

use bifrust_mqtt_codec::origin::TIME;
use krafka::admin::{DescribeClusterOptions, ListConsumerGroupOffsetsOptions};
use krafka::{ConsumerRecord, KrafkaError, TimestampType};
use tokio::time::timeout;

use super::{Client, Consumer, FETCH_WAIT, Member, Progress, in_time, positions};
use crate::backoff::Backoff;
use crate::config::KafkaStart;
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
async fn topic_id(client: &Client, topic: &str) -> krafka::Result<Option<TopicId>> {
    let found = client.fetch_metadata(Some(topic)).await?.topics.pop();
    let id = found
        .ok_or_else(|| KrafkaError::unknown_topic(topic))?
        .topic_id;
    Ok((id != [0; 16]).then_some(TopicId(id)))
}

/// `None` if the cluster does not tell.
async fn cluster_id(kafka: &krafka::Kafka) -> krafka::Result<Option<String>> {
    match kafka
        .admin()
        .describe_cluster(DescribeClusterOptions::default())
        .await
    {
        Ok(cluster) => Ok(Some(cluster.cluster_id)),
        Err(error) if error.is_retriable() => Err(error),
        Err(_) => Ok(None),
    }
}

/// Which topic the name has led to.
#[derive(Default)]
pub(super) struct Identity {
    pub(super) topic: Option<TopicId>,
    cluster: Option<String>,
    /// The topic that had the name before, in this cluster.
    deleted: Option<TopicId>,
    /// Whether the name has led to a topic in another cluster before.
    pub(super) is_mirror: bool,
}

impl Identity {
    /// Takes the ids that a new member has found, and says what has become of the earlier topic.
    ///
    /// The mirror of a topic in another cluster has a new id too. MirrorMaker 2 translates the offsets of the group for
    /// it and copies their metadata, so there the id of the earlier topic marks offsets that are valid.
    fn follow(&mut self, topic: TopicId, cluster: Option<String>) -> Option<Notice> {
        let before = self.topic.replace(topic).filter(|it| *it != topic);
        let is_same_cluster = self.cluster == cluster;
        self.cluster = cluster;
        before?;
        self.deleted = before.filter(|_| is_same_cluster);
        self.is_mirror = !is_same_cluster;
        Some(if is_same_cluster {
            Notice::TopicRecreated
        } else {
            Notice::OtherCluster
        })
    }
}

impl Consumer {
    /// Finds out for a new member which topic the name leads to.
    pub(super) async fn identify(
        &self,
        kafka: &krafka::Kafka,
        client: &Client,
    ) -> krafka::Result<()> {
        let Some(topic) = topic_id(client, &self.config.topic).await? else {
            return Ok(());
        };
        let cluster = cluster_id(kafka).await?;
        let Some(notice) = self.identity.borrow_mut().follow(topic, cluster) else {
            return Ok(());
        };
        if notice == Notice::OtherCluster && self.inward.start == KafkaStart::Latest {
            // The group may lack offsets there.
            self.has_start.set(false);
        }
        self.health.notice(notice);
        Ok(())
    }

    /// The client would go on in the new topic at its old position, or at the end.
    pub(super) async fn is_topic_recreated(&self, member: &Member) -> bool {
        // The client fetches by the id in its metadata, so there is no need to wait for newer metadata.
        let asking = timeout(FETCH_WAIT, topic_id(&member.client, &self.config.topic));
        matches!(asking.await, Ok(Ok(Some(id))) if Some(id) != self.identity.borrow().topic)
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
        let Some(deleted) = self.identity.borrow().deleted.filter(|_| is_assigned) else {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_new_topic_in_the_same_cluster_makes_offsets_stale() {
        let mut identity = Identity::default();
        for (topic, cluster, notice, stale) in [
            (1, "east", None, None),
            (1, "east", None, None),
            (2, "west", Some(Notice::OtherCluster), None),
            (3, "west", Some(Notice::TopicRecreated), Some(2)),
            (3, "west", None, Some(2)),
            (1, "east", Some(Notice::OtherCluster), None),
        ] {
            let found = identity.follow(TopicId([topic; 16]), Some(cluster.to_owned()));
            assert_eq!(
                (found, identity.deleted.map(|it| it.0[0])),
                (notice, stale),
                "{topic} in {cluster}"
            );
        }
    }
}
