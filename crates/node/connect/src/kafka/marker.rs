//! A retained message at the source that says that a route has read from Kafka before.
//!
//! Kafka forgets a group together with its offsets, so only this marker tells such a route from a new one.

use std::sync::Arc;
use std::time::Duration;

use bifrust_mqtt_codec::{Qos, Subscription, SubscriptionOptions};
use bytes::Bytes;
use bytestring::ByteString;
use tokio::time::timeout;

use crate::config::{Broker, Route};
use crate::flow::Source as _;
use crate::link::{Link, Outcome, Outgoing, Role};
use crate::status::{self, Health, Part};

const ANSWER_WITHIN: Duration = Duration::from_secs(10);

#[derive(Clone)]
pub(super) struct Marker {
    broker: Broker,
    route: String,
    client_id: String,
    topic: ByteString,
    /// The group and the Kafka topic. With another of either, the route is new.
    payload: Bytes,
    /// Not that of the running route, whose readiness does not depend on these short connections.
    status: Arc<status::Route>,
}

impl Marker {
    pub(super) fn new(broker: &Broker, route: &Route, group: &str, kafka_topic: &str) -> Self {
        let payload = Bytes::from(format!("{group} {kafka_topic}"));
        // The name of a group may have wildcards and slashes.
        let hash = xxhash_rust::xxh3::xxh3_64(&payload);
        // The age of the marker does not matter, so its link must not warn that the broker gives no times.
        let ageless = Route {
            age_max: None,
            ..route.clone()
        };
        Self {
            broker: broker.clone(),
            route: route.name.clone(),
            client_id: route.marker_id(),
            topic: format!("$connect/{}/started/{hash:016x}", route.name).into(),
            payload,
            status: Arc::new(status::Route::without_troubles(&ageless)),
        }
    }

    /// MQTT does not say that a topic has no retained message. So an empty message follows the subscription, and the
    /// marker is missing if that one arrives first.
    pub(super) async fn is_set(&self) -> Result<bool, String> {
        let subscription = Subscription {
            filter: self.topic.clone(),
            options: SubscriptionOptions::with_qos(Qos::AtLeastOnce),
        };
        let ask = async |link: &Link| -> Result<bool, String> {
            self.publish(link, Bytes::new(), false).await?;
            let first = link.receive(1, usize::MAX).await;
            Ok(first.iter().any(|it| !it.payload.is_empty()))
        };
        let ask_in_time = async |link: &Link| {
            let late = |_| Err("the broker gives no answer".to_owned());
            timeout(ANSWER_WITHIN, ask(link)).await.unwrap_or_else(late)
        };
        let answer = self.with_link(vec![subscription], ask_in_time).await;
        answer.map_err(|why| {
            format!(
                "the group has no offsets, and the route cannot find out at the source whether it is new: {why}; let \
                 the client {} publish and subscribe to $connect/{}/#, or set start_from",
                self.client_id, self.route
            )
        })
    }

    /// Waits for the broker however long that takes.
    pub(super) async fn set(self) {
        let publish = async |link: &Link| self.publish(link, self.payload.clone(), true).await;
        if let Err(why) = self.with_link(Vec::new(), publish).await {
            tracing::error!(
                route = %self.route,
                "the route cannot note at the source that it has started, so it may skip records if Kafka forgets its \
                 offsets: {why}; let it publish retained messages to $connect/{}/#, or set start_from = \"earliest\"",
                self.route
            );
        }
    }

    async fn publish(&self, link: &Link, payload: Bytes, retain: bool) -> Result<(), String> {
        let message = Outgoing {
            topic: self.topic.clone(),
            payload,
            is_acknowledged: true,
            retain,
            expires: None,
            perishable_since: None,
            properties: Bytes::new(),
        };
        let outcomes = link.publish(vec![message]).await;
        outcomes
            .iter()
            .find_map(Outcome::refusal)
            .map_or(Ok(()), Err)
    }

    async fn with_link<T>(
        &self,
        subscriptions: Vec<Subscription>,
        work: impl AsyncFnOnce(&Link) -> T,
    ) -> T {
        let role = Role {
            client_id: self.client_id.clone(),
            subscriptions,
            is_clean: true,
            ..Role::default()
        };
        let health = Health::new(self.status.clone(), Part::Consumer);
        let link = Link::new(self.broker.clone(), role, health);
        let working = async {
            let result = work(&link).await;
            link.close();
            result
        };
        tokio::join!(Box::pin(link.clone().run()), working).1
    }
}
