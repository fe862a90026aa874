//! Produces each batch to one topic, with `acks=all`.

use std::time::{Duration, UNIX_EPOCH};

use bifrust_mqtt_codec::ForwardProperty;
use bifrust_mqtt_codec::origin::NAMES;
use bytes::Bytes;
use krafka::error::ErrorCode;
use krafka::producer::{Acks, Producer};
use krafka::{KrafkaError, Record};
use tokio::time::timeout;

use super::Mapped;
use super::retrying::{Failure, Writer};
use crate::config::{KafkaConfig, Route};
use crate::kafka::{Cluster, RECORD_BYTES_MAX, REQUEST_WITHIN, explain, header};
use crate::message::VIA;

const DELIVER_WITHIN: Duration = Duration::from_secs(30);

pub(crate) struct Kafka {
    config: KafkaConfig,
    cluster: Cluster,
    producer: Option<Producer>,
    /// Set if the route also consumes the topic, and so has to recognise its own records.
    mark: Option<Bytes>,
    uses_first_origin: bool,
}

impl Kafka {
    pub(crate) fn new(config: &KafkaConfig, route: &Route) -> Self {
        Self {
            config: config.clone(),
            cluster: Cluster::for_producer(config),
            producer: None,
            uses_first_origin: route.uses_first_origin,
            mark: config.inward.is_some().then(|| route.mark.clone().into()),
        }
    }

    async fn open(&mut self) -> krafka::Result<Producer> {
        let kafka = self.cluster.connect().await?;
        let producer = kafka
            .producer()
            .acks(Acks::All)
            .idempotent(true)
            .compression(self.config.compression)
            .batch_size(self.config.batch_bytes)
            .linger(Duration::from_secs(1)) // Each round ends with a flush.
            .max_request_size(RECORD_BYTES_MAX + (1 << 20))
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
        if self.uses_first_origin
            && let Some(time) = origin.system_time()
            && let Ok(since) = time.duration_since(UNIX_EPOCH)
        {
            record = record.timestamp(since.as_millis() as i64);
        }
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
            record = record.header(header::RETAIN, Bytes::from_static(b"true"));
        }
        for property in message.own_properties() {
            record = match property {
                ForwardProperty::PayloadFormatUtf8(false) => record,
                ForwardProperty::PayloadFormatUtf8(true) => {
                    record.header(header::IS_UTF8, Bytes::from_static(b"true"))
                }
                ForwardProperty::ContentType(text) => {
                    record.header(header::CONTENT_TYPE, of_message(text.as_bytes()))
                }
                ForwardProperty::ResponseTopic(topic) => {
                    record.header(header::RESPONSE_TOPIC, of_message(topic.as_bytes()))
                }
                ForwardProperty::CorrelationData(data) => {
                    record.header(header::CORRELATION_DATA, of_message(data))
                }
                ForwardProperty::UserProperty(name, value) => {
                    record.header(name, of_message(value.as_bytes()))
                }
            };
        }
        match &self.mark {
            Some(mark) => record.header(VIA, mark.clone()),
            None => record,
        }
    }

    /// Returns the first error. `is_written` gets an entry for each record that was queued.
    ///
    /// The records go in rounds that fit into one batch. So those of a partition succeed or fail together, and none
    /// overtakes one that has to be repeated.
    async fn produce(
        &self,
        producer: &Producer,
        records: Vec<(Record, usize)>,
        is_written: &mut Vec<bool>,
    ) -> krafka::Result<()> {
        let (mut round, mut bytes) = (Vec::with_capacity(records.len()), 0);
        for (record, size) in records {
            if bytes + size > self.config.batch_bytes && !round.is_empty() {
                Self::produce_round(producer, &mut round, is_written).await?;
                bytes = 0;
            }
            round.push(record);
            bytes += size;
        }
        Self::produce_round(producer, &mut round, is_written).await
    }

    async fn produce_round(
        producer: &Producer,
        records: &mut Vec<Record>,
        is_written: &mut Vec<bool>,
    ) -> krafka::Result<()> {
        let (mut deliveries, mut result) = (Vec::with_capacity(records.len()), Ok(()));
        for record in records.drain(..) {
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
    /// With the default of `batch_bytes`, a write is one round even with a longer topic and the names of headers.
    const BATCH_BYTES: usize = 500_000;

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
            self.producer = Some(opened.map_err(|error| explain(&error))?);
        }
        Ok(())
    }

    async fn write(&mut self, batch: &[Mapped<'_>], part: &mut Vec<usize>) -> Result<(), Failure> {
        let mut records = Vec::with_capacity(part.len());
        for at in part.iter() {
            let record = self.record(&batch[*at]);
            record
                .validate()
                .map_err(|error| Failure::Refused(explain(&error)))?;
            let size = record.estimated_size();
            if size > RECORD_BYTES_MAX {
                return Err(Failure::Refused(format!(
                    "a record for Kafka may have {RECORD_BYTES_MAX} bytes"
                )));
            }
            records.push((record, size));
        }
        let Some(producer) = self.producer.take() else {
            return Err(Failure::Later("there is no connection to Kafka".to_owned()));
        };
        let mut is_written = Vec::with_capacity(part.len());
        let result = self.produce(&producer, records, &mut is_written).await;
        let mut is_written = is_written.into_iter();
        part.retain(|_| is_written.next() != Some(true));
        let result = match result {
            Ok(()) => Ok(()),
            Err(error) if is_about_record(&error) => Err(Failure::Refused(explain(&error))),
            // The producer has retried by itself. A new one also looks for the servers anew.
            Err(error) => return Err(Failure::Later(explain(&error))),
        };
        self.producer = Some(producer);
        result
    }
}

fn is_about_record(error: &KrafkaError) -> bool {
    use ErrorCode::{InvalidRecord, InvalidTimestamp, MessageTooLarge, RecordListTooLarge};
    matches!(
        error,
        KrafkaError::Broker {
            code: MessageTooLarge | RecordListTooLarge | InvalidRecord | InvalidTimestamp,
            ..
        }
    )
}
