//! Opens, starts and stops all exports of a node.

use std::io;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bifrust_fair_queue::Weights;
use bifrust_http_client::Client;
use bifrust_management::metrics::values::Metric;
use bifrust_mqtt::{ActivitySink, DeliveryTenants, Exports, Mailboxes, Services, SpanSink};
use bifrust_objects::Objects;
use bifrust_plugin_api::{EventSink, Meters};
use bifrust_threads::Thread;

use crate::counters::{self, Counters};
use crate::events::{Inlet, Inlets};
use crate::file::{self, Appender, Stdout};
use crate::otlp::metrics::{self, MetricExport};
use crate::otlp::spans::{self, SpanExport, SpanInlet};
use crate::pump::{self, Pump};
use crate::queue::{Batching, Queue};
use crate::tenants::TenantSinks;
use crate::topic::{self, Topics};
use crate::webhook::{self, Webhook};
use crate::{Config, Destination, FileConfig, SinkConfig, SinkError, WebhookConfig, http, otlp};

/// The event sinks and the OTLP export of a node. Without any, it has no thread and costs nothing.
pub struct Sinks {
    inlets: Inlets,
    /// The destination of each inlet, until the start.
    opened: Vec<Opened>,
    attributes: Vec<(String, String)>,
    metrics: Option<MetricExport>,
    spans: Option<(Arc<SpanInlet>, Client)>,
    /// The threads that need the node's services.
    publishers: Vec<Pump>,
    pumps: Vec<Pump>,
    watch: Option<Thread>,
}

/// A destination that has been checked.
enum Opened {
    File(FileConfig),
    Stdout,
    Webhook(Box<(WebhookConfig, Client)>),
    Topic,
}

impl Sinks {
    /// Checks files and certificates, and makes the queues. Events wait there until [`start`](Self::start).
    pub fn open(
        config: &Config,
        objects: &Arc<Objects>,
        weights: &Weights,
        meters: &dyn Meters,
    ) -> Result<Self, SinkError> {
        let (mut inlets, mut opened) = (Vec::new(), Vec::new());
        for sink in &config.sinks {
            let (destination, batching) = open(sink)?;
            let counters = Counters::new(&sink.name, meters);
            inlets.push(Inlet {
                types: sink.types.clone(),
                tenants: sink.tenants.clone(),
                is_topic: matches!(destination, Opened::Topic),
                queue: Queue::new(sink.queue_bytes, batching, weights, counters),
            });
            opened.push(destination);
        }
        let mut sinks = Self {
            inlets: Inlets {
                configured: inlets.into(),
                of_tenants: objects
                    .opener()
                    .is_ok()
                    .then(|| TenantSinks::new(objects, weights, meters)),
            },
            opened,
            attributes: Vec::new(),
            metrics: None,
            spans: None,
            publishers: Vec::new(),
            pumps: Vec::new(),
            watch: None,
        };
        let Some(otlp) = &config.otlp else {
            return Ok(sinks);
        };
        sinks.attributes.clone_from(&otlp.attributes);
        if let Some(interval) = otlp.metrics_interval {
            sinks.metrics = Some(MetricExport {
                client: http::client(metrics::NAME, &otlp.service, "/v1/metrics")?,
                interval,
                counters: Counters::new(metrics::NAME, meters),
                since: SystemTime::now(),
            });
        }
        if let Some(config) = otlp.spans {
            let client = http::client(spans::NAME, &otlp.service, "/v1/traces")?;
            sinks.spans = Some((Arc::new(SpanInlet::new(config, weights, meters)), client));
        }
        Ok(sinks)
    }

    /// Receives the node's events for all sinks.
    pub fn event_sink(&self) -> Box<dyn EventSink> {
        Box::new(self.inlets.clone())
    }

    /// Receives the activities and spans of clients.
    pub fn exports(&self) -> Exports {
        let has_sinks = !self.inlets.configured.is_empty() || self.inlets.of_tenants.is_some();
        let mut deliveries = DeliveryTenants::default();
        for inlet in (self.inlets.configured.iter()).filter(|it| it.types.has_deliveries()) {
            deliveries.add(inlet.tenants.as_ref());
        }
        Exports {
            deliveries,
            activities: has_sinks.then(|| Arc::new(self.inlets.clone()) as Arc<dyn ActivitySink>),
            spans: (self.spans.as_ref()).map(|(inlet, _)| inlet.clone() as Arc<dyn SpanSink>),
        }
    }

    /// Starts the threads. The services must be ready to deliver messages; `scrape` reads all metrics.
    pub fn start(
        &mut self,
        services: &Services,
        mailboxes: &Arc<Mailboxes>,
        scrape: impl Fn() -> Vec<Metric> + Send + 'static,
    ) -> io::Result<()> {
        let (node, registry) = (services.node, &services.registry);
        let of_tenants = self
            .inlets
            .of_tenants
            .as_ref()
            .map(|it| (it.start(node), Opened::Topic));
        for (inlet, opened) in self
            .inlets
            .configured
            .iter()
            .zip(self.opened.drain(..))
            .chain(of_tenants)
        {
            let queue = inlet.queue.clone();
            // No batch is the cause of a failed write, so giving one up would not help the next.
            let forever = Duration::MAX;
            let pump = match opened {
                Opened::File(file) => {
                    Pump::start(queue, registry, forever, Appender::new(node, file))
                }
                Opened::Stdout => Pump::start(queue, registry, forever, Stdout(node)),
                Opened::Webhook(webhook) => {
                    let (
                        WebhookConfig {
                            secret, retry_for, ..
                        },
                        client,
                    ) = *webhook;
                    Pump::start(
                        queue,
                        registry,
                        retry_for,
                        Webhook {
                            node,
                            client,
                            secret,
                        },
                    )
                }
                Opened::Topic => {
                    let (services, mailboxes) = (services.clone(), mailboxes.clone());
                    Pump::start(
                        queue,
                        registry,
                        Duration::ZERO,
                        Topics {
                            services,
                            mailboxes,
                        },
                    )
                }
            }?;
            if inlet.is_topic {
                self.publishers.push(pump);
            } else {
                self.pumps.push(pump);
            }
        }
        let resource = || otlp::resource(node, &self.attributes);
        if let Some(metrics) = self.metrics.take() {
            self.pumps
                .push(metrics.start(resource(), Box::new(scrape))?);
        }
        if let Some((inlet, client)) = &self.spans {
            let export = SpanExport {
                client: client.clone(),
                resource: resource(),
            };
            self.pumps.push(Pump::start(
                inlet.queue.clone(),
                registry,
                spans::RETRY_FOR,
                export,
            )?);
        }
        self.watch_pumps()
    }

    fn watch_pumps(&mut self) -> io::Result<()> {
        let all = self.publishers.iter().chain(&self.pumps);
        let watched: Vec<_> = all.map(|pump| pump.counters.clone()).collect();
        if !watched.is_empty() {
            self.watch = Some(counters::watch(watched)?);
        }
        Ok(())
    }

    /// Publishes the events that wait for `$events` topics, for at most this time. Call it before the services stop.
    pub fn stop_topics(&mut self, within: Duration) {
        pump::finish(&std::mem::take(&mut self.publishers), within);
    }

    /// Sends what waits for the other destinations, for at most this time, and logs how much is left.
    pub fn stop(self, within: Duration) {
        let began = std::time::Instant::now();
        pump::finish(&self.pumps, within);
        if let Some(sinks) = &self.inlets.of_tenants {
            sinks.finish(began + within);
        }
    }
}

fn open(sink: &SinkConfig) -> Result<(Opened, Batching), SinkError> {
    Ok(match &sink.destination {
        Destination::File(config) => {
            file::check(&config.path).map_err(|cause| SinkError::File {
                sink: sink.name.clone(),
                path: config.path.clone(),
                cause,
            })?;
            // A batch is never divided between two files.
            let file_bytes = usize::try_from(config.rotate_bytes)
                .ok()
                .filter(|bytes| *bytes > 0);
            let bytes_max = file::BATCHING
                .bytes_max
                .min(file_bytes.unwrap_or(usize::MAX));
            (
                Opened::File(config.clone()),
                Batching {
                    bytes_max,
                    ..file::BATCHING
                },
            )
        }
        Destination::Stdout => (Opened::Stdout, file::BATCHING),
        Destination::Webhook(config) => {
            let client = http::client(&sink.name, &config.service, "")?;
            let batching = Batching {
                items_max: config.batch_events,
                bytes_max: webhook::BATCH_BYTES_MAX,
                wait: config.batch_wait,
            };
            (
                Opened::Webhook(Box::new((config.clone(), client))),
                batching,
            )
        }
        Destination::Topic => (Opened::Topic, topic::BATCHING),
    })
}
