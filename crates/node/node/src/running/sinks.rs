//! Connects the event sinks and the OTLP export to a node.

use std::sync::Arc;
use std::time::Duration;

use bifrust_api::{BrokerSlot, MeterRegistry};
use bifrust_config::internal;
use bifrust_mqtt::{Exports, Mailboxes, Services};
use bifrust_plugin_api::EventSink;
use bifrust_sinks::Sinks;

use crate::{Config, RunningNode, StartError};

/// Time that sinks get at a stop, even if the stop's time limit has passed.
const FLUSH_MIN: Duration = Duration::from_millis(250);

/// Maximum time for the last messages to `$events` topics.
const TOPICS_FLUSH_MAX: Duration = Duration::from_secs(1);

/// Maximum time for what waits for the other sinks.
const FLUSH_MAX: Duration = Duration::from_secs(3);

impl RunningNode {
    /// Opens the configured sinks. Returns the receivers of events, and of activities and spans.
    pub(crate) fn open_sinks(
        &mut self,
        config: &Config,
        objects: &Arc<bifrust_objects::Objects>,
        meters: &MeterRegistry,
    ) -> Result<(Box<dyn EventSink>, Exports), StartError> {
        let sinks = Sinks::open(&internal::sinks(config), objects, &self.weights, meters);
        let sinks = self
            .sinks
            .insert(sinks.map_err(StartError::service("export"))?);
        Ok((sinks.event_sink(), sinks.exports()))
    }

    /// Starts their threads. The services must be ready to deliver messages.
    pub(crate) fn start_sinks(
        &mut self,
        config: &Config,
        services: &Services,
        mailboxes: &Arc<Mailboxes>,
        meters: &Arc<MeterRegistry>,
        broker: &BrokerSlot,
    ) -> Result<(), StartError> {
        let update_gauges = self.gauges(&**meters, config.data.clone());
        let (meters, events, broker) = (meters.clone(), services.events.clone(), broker.clone());
        let scrape = move || {
            update_gauges();
            bifrust_api::scrape(&meters, &events, &broker)
        };
        let started =
            (self.sinks.as_mut()).map_or(Ok(()), |sinks| sinks.start(services, mailboxes, scrape));
        started.map_err(StartError::service("export"))
    }

    /// Publishes the events of the stop while the services still run. `left` is what remains of the stop's time limit.
    pub(crate) fn stop_event_topics(&mut self, left: Duration) {
        if let Some(sinks) = &mut self.sinks {
            sinks.stop_topics((left / 2).clamp(FLUSH_MIN, TOPICS_FLUSH_MAX));
        }
    }

    /// Sends the last events, spans and metrics.
    pub(crate) fn stop_sinks(&mut self, left: Duration) {
        if let Some(sinks) = self.sinks.take() {
            sinks.stop(left.clamp(FLUSH_MIN, FLUSH_MAX));
        }
        self.egress = None;
    }
}
