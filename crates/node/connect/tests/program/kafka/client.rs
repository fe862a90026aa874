//! Produces records, and manages topics.

use std::net::SocketAddr;

use krafka::Record;
use krafka::admin::{AdminClient, NewTopic, PartitionDescription, TopicPartition};
use tokio::runtime::Runtime;

use crate::until;

pub(super) struct Client {
    runtime: Runtime,
    servers: String,
}

impl Client {
    pub(super) fn new(servers: &[SocketAddr]) -> Self {
        let servers: Vec<_> = servers.iter().map(SocketAddr::to_string).collect();
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build();
        Self {
            runtime: runtime.expect("a runtime"),
            servers: servers.join(","),
        }
    }

    /// Repeats a request until it has an answer, because a node may still be starting.
    #[track_caller]
    fn ask<T>(&self, ask: impl AsyncFn(krafka::Kafka) -> Option<T>) -> T {
        let mut answer = None;
        until("Kafka answers", || {
            answer = self.runtime.block_on(Box::pin(async {
                ask(krafka::Kafka::builder(&self.servers).connect().await.ok()?).await
            }));
            answer.is_some()
        });
        answer.expect("it has waited for that")
    }

    #[track_caller]
    fn manage<T>(&self, ask: impl AsyncFn(AdminClient) -> Option<T>) -> T {
        self.ask(async |kafka| ask(kafka.admin()).await)
    }

    pub(super) fn create(&self, topic: &str, partitions: i32, copies: i16) {
        self.create_as(topic, || {
            NewTopic::new(topic, partitions, copies).expect("a valid topic")
        });
    }

    /// Creates a topic that takes batches of at most this size.
    pub(super) fn create_limited(&self, topic: &str, bytes: usize) {
        let new = || NewTopic::new(topic, 3, 1).expect("a valid topic");
        self.create_as(topic, || {
            new().with_config("max.message.bytes", bytes.to_string())
        });
    }

    pub(super) fn create_as(&self, topic: &str, new: impl Fn() -> NewTopic) {
        self.manage(async |admin| {
            let new = new();
            let _ = admin.create_topics([new], Default::default()).await; // An earlier attempt may have made it.
            admin
                .describe_topics([topic], Default::default())
                .await
                .ok()?
                .remove(topic)?
                .ok()
        });
    }

    pub(super) fn grow(&self, topic: &str, partitions: i32) {
        self.manage(async |admin| {
            let _ = admin
                .create_partitions([(topic, partitions)], Default::default())
                .await; // as above
            let found = admin
                .describe_topics([topic], Default::default())
                .await
                .ok()?
                .remove(topic)?
                .ok()?;
            (found.partitions.len() == partitions as usize).then_some(())
        });
    }

    pub(super) fn partitions(&self, topic: &str) -> Vec<PartitionDescription> {
        self.manage(async |admin| {
            let found = admin
                .describe_topics([topic], Default::default())
                .await
                .ok()?
                .remove(topic)?;
            Some(found.ok()?.partitions)
        })
    }

    pub(super) fn delete(&self, topic: &str) {
        self.manage(async |admin| admin.delete_topics([topic], Default::default()).await.ok());
    }

    /// Makes Kafka forget a group and its offsets, as it does after `offsets.retention.minutes`.
    pub(super) fn forget(&self, group: &str) {
        until("the group has no offsets", || {
            self.manage(async |admin| {
                let deleting = admin.delete_consumer_groups([group], Default::default());
                deleting.await.ok()
            });
            self.committed(group).is_none()
        });
    }

    /// The offset of a group that reads one partition.
    pub(super) fn committed(&self, group: &str) -> Option<i64> {
        let all = self.manage(async |admin| {
            admin
                .list_consumer_group_offsets(group, Default::default())
                .await
                .ok()
        });
        all.into_values().next()?.ok()?.offset
    }

    /// Produces each record in a transaction of its own, which is committed if the flag is set, and otherwise aborted.
    pub(super) fn transact(&self, records: &[(Record, bool)]) {
        let producer = self.ask(async |kafka| {
            Box::pin(
                kafka
                    .producer()
                    .metrics_push(false)
                    .build_transactional("test"),
            )
            .await
            .ok()
        });
        for (record, commits) in records {
            let transaction = async {
                producer.begin()?;
                let _ = Box::pin(producer.send(record.clone())).await?;
                if *commits {
                    Box::pin(producer.commit()).await
                } else {
                    Box::pin(producer.abort()).await
                }
            };
            self.runtime.block_on(transaction).expect("produced");
        }
    }

    /// Deletes all records of partition 0.
    pub(super) fn empty(&self, topic: &str) {
        self.manage(async |admin| {
            let all = [(TopicPartition::new(topic, 0), -1)];
            admin
                .delete_records(all, Default::default())
                .await
                .ok()?
                .into_values()
                .next()?
                .ok()
        });
    }

    pub(super) fn produce(&self, records: &[Record]) {
        let producer = self.ask(async |kafka| {
            let producer = kafka.producer().metrics_push(false).build().await.ok()?;
            producer.partitions_for(&records[0].topic).await.ok()?;
            Some(producer)
        });
        for record in records {
            let _ = self
                .runtime
                .block_on(Box::pin(producer.send(record.clone())))
                .expect("produced");
        }
    }
}
