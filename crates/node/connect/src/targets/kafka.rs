//! Produces each batch to one topic, with `acks=all`.

use std::time::Duration;

use bifrust_mqtt_codec::ForwardProperty;
use bifrust_mqtt_codec::origin::NAMES;
use bytes::Bytes;
use krafka::error::ErrorCode;
use krafka::producer::{Acks, Producer};
use krafka::{KrafkaError, Record};
use tokio::time::timeout;

use super::Mapped;
use super::retrying::{Failure, Writer};
use crate::config::KafkaConfig;

const REQUEST_WITHIN: Duration = Duration::from_secs(15);
const DELIVER_WITHIN: Duration = Duration::from_secs(30);

/// A record that is larger is refused without asking Kafka, whose default limit is 1 MiB.
const RECORD_BYTES_MAX: usize = 16 << 20;

/// The producer's batch for a partition. It holds all records of a write, so these succeed or fail together, and none
/// overtakes one that has to be repeated.
const PARTITION_BYTES: usize = 1_000_000;

pub(crate) struct Kafka {
    config: KafkaConfig,
    producer: Option<Producer>,
}

impl Kafka {
    pub(crate) fn new(config: &KafkaConfig) -> Self {
        Self {
            config: config.clone(),
            producer: None,
        }
    }

    async fn open(&self) -> krafka::Result<Producer> {
        let kafka = krafka::Kafka::builder(&self.config.servers)
            .client_id("bifrust-connect")
            .security(self.config.security.clone())
            .request_timeout(REQUEST_WITHIN)
            .allow_auto_create_topics(true)
            .connect()
            .await?;
        let producer = kafka
            .producer()
            .acks(Acks::All)
            .idempotent(true)
            .batch_size(PARTITION_BYTES)
            .linger(Duration::from_secs(1)) // Each write ends with a flush.
            .max_request_size(RECORD_BYTES_MAX + PARTITION_BYTES)
            .max_block(REQUEST_WITHIN)
            .delivery_timeout(DELIVER_WITHIN)
            .metrics_push(false)
            .build()
            .await?;
        producer.partitions_for(&self.config.topic).await?;
        Ok(producer)
    }

    fn record(&self, Mapped { message, topic, .. }: &Mapped<'_>) -> Record {
        let of_message = |bytes: &[u8]| message.properties.slice_ref(bytes);
        let mut record =
            Record::new(&self.config.topic, message.payload.clone()).key(topic.as_bytes().clone());
        let origin = message.origin();
        for (name, value) in
            NAMES
                .into_iter()
                .zip([origin.id, origin.time, origin.client_id, origin.user])
        {
            if let Some(value) = value {
                record = record.header(name, of_message(value.as_bytes()));
            }
        }
        if message.retain {
            record = record.header("mqtt-retain", Bytes::from_static(b"true"));
        }
        for property in message.own_properties() {
            record = match property {
                ForwardProperty::PayloadFormatUtf8(false) => record,
                ForwardProperty::PayloadFormatUtf8(true) => {
                    record.header("mqtt-payload-is-utf8", Bytes::from_static(b"true"))
                }
                ForwardProperty::ContentType(text) => {
                    record.header("mqtt-content-type", of_message(text.as_bytes()))
                }
                ForwardProperty::ResponseTopic(topic) => {
                    record.header("mqtt-response-topic", of_message(topic.as_bytes()))
                }
                ForwardProperty::CorrelationData(data) => {
                    record.header("mqtt-correlation-data", of_message(data))
                }
                ForwardProperty::UserProperty(name, value) => {
                    record.header(name, of_message(value.as_bytes()))
                }
            };
        }
        record
    }

    /// Returns the first error. `is_written` gets an entry for each record that was queued.
    async fn produce(
        producer: &Producer,
        records: Vec<Record>,
        is_written: &mut Vec<bool>,
    ) -> krafka::Result<()> {
        let (mut deliveries, mut result) = (Vec::with_capacity(records.len()), Ok(()));
        for record in records {
            match producer.enqueue(record).await {
                Ok(delivery) => deliveries.push(delivery),
                Err(error) => {
                    result = Err(error);
                    break;
                }
            }
        }
        let _ = producer.flush().await; // Each delivery has its own result.
        for delivery in deliveries {
            let delivered = delivery.await.map(drop);
            is_written.push(delivered.is_ok());
            result = result.and(delivered);
        }
        result
    }
}

impl Writer for Kafka {
    /// Half of [`PARTITION_BYTES`] leaves room for a longer topic, and for the names of headers.
    const BATCH_BYTES: usize = PARTITION_BYTES / 2;

    async fn connect(&mut self) -> Result<(), String> {
        if self.producer.is_none() {
            let late = |_| {
                format!(
                    "Kafka has not answered within {} s",
                    DELIVER_WITHIN.as_secs()
                )
            };
            let opened = timeout(DELIVER_WITHIN, Box::pin(self.open()))
                .await
                .map_err(late)?;
            self.producer = Some(opened.map_err(|error| format!("Kafka: {error}"))?);
        }
        Ok(())
    }

    async fn write(&mut self, batch: &[Mapped<'_>], part: &mut Vec<usize>) -> Result<(), Failure> {
        let records: Vec<_> = part.iter().map(|at| self.record(&batch[*at])).collect();
        for record in &records {
            record
                .validate()
                .map_err(|error| Failure::Refused(format!("Kafka: {error}")))?;
            if record.estimated_size() > RECORD_BYTES_MAX {
                return Err(Failure::Refused(format!(
                    "a record for Kafka may have {RECORD_BYTES_MAX} bytes"
                )));
            }
        }
        let Some(producer) = self.producer.take() else {
            return Err(Failure::Later("there is no connection to Kafka".to_owned()));
        };
        let mut is_written = Vec::with_capacity(part.len());
        let result = Self::produce(&producer, records, &mut is_written).await;
        let mut is_written = is_written.into_iter();
        part.retain(|_| is_written.next() != Some(true));
        let result = match result {
            Ok(()) => Ok(()),
            Err(error) if is_about_record(&error) => {
                Err(Failure::Refused(format!("Kafka: {error}")))
            }
            // The producer has retried by itself. A new one also looks for the servers anew.
            Err(error) => return Err(Failure::Later(format!("Kafka: {error}"))),
        };
        self.producer = Some(producer);
        result
    }
}

fn is_about_record(error: &KrafkaError) -> bool {
    use ErrorCode::{InvalidRecord, MessageTooLarge, RecordListTooLarge};
    matches!(
        error,
        KrafkaError::Broker {
            code: MessageTooLarge | RecordListTooLarge | InvalidRecord,
            ..
        }
    )
}
