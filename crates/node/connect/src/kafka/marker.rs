//! A retained message at the source that says that a route has read from Kafka before.
//!
//! Kafka forgets a group together with its offsets, so only this marker tells such a route from a new one.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bifrust_mqtt_codec::{Qos, Subscription, SubscriptionOptions};
use bytes::Bytes;
use bytestring::ByteString;
use tokio::time::timeout;

use crate::config::{Broker, Route};
use crate::flow::Source as _;
use crate::link::{Link, Outcome, Outgoing, Role};
use crate::status::{self, Health, Part};

const ANSWER_WITHIN: Duration = Duration::from_secs(10);
const PROBE_LASTS: Duration = Duration::from_secs(60);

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

    pub(super) async fn is_set(&self) -> Result<bool, String> {
        let late = |_| Err("the broker gives no answer".to_owned());
        let answer = timeout(ANSWER_WITHIN, self.ask())
            .await
            .unwrap_or_else(late);
        answer.map_err(|why| {
            format!(
                "the group has no offsets, and the route cannot find out at the source whether it is new: {why}; let \
                 the client {} retain messages and subscribe below $connect/{}/, or set start_from",
                self.client_id, self.route
            )
        })
    }

    /// MQTT does not say that a topic has no retained message. So the second filter gets a short-lived one, and the marker
    /// is missing if that arrives first. A live message would not do, because it can overtake retained ones.
    async fn ask(&self) -> Result<bool, String> {
        let probe = ByteString::from(format!("{}/{:08x}", self.topic, fastrand::u32(..)));
        self.retain(&probe, Some(Instant::now() + PROBE_LASTS))
            .await?;
        let subscriptions = [self.topic.clone(), probe].map(|filter| Subscription {
            filter,
            options: SubscriptionOptions::with_qos(Qos::AtLeastOnce),
        });
        let receive = async |link: &Link| link.receive(1, usize::MAX).await;
        let first = self.with_link(subscriptions.into(), receive).await;
        Ok(first.iter().any(|it| it.topic == self.topic))
    }

    /// Waits for the broker however long that takes.
    pub(super) async fn set(self) {
        if let Err(why) = self.retain(&self.topic, None).await {
            tracing::error!(
                route = %self.route,
                "the route cannot note at the source that it has started, so it may skip records if Kafka forgets its \
                 offsets: {why}; let it publish retained messages to $connect/{}/#, or set start_from = \"earliest\"",
                self.route
            );
        }
    }

    async fn retain(&self, topic: &ByteString, expires: Option<Instant>) -> Result<(), String> {
        let message = Outgoing {
            topic: topic.clone(),
            payload: self.payload.clone(),
            is_acknowledged: true,
            retain: true,
            expires,
            perishable_since: None,
            properties: Bytes::new(),
        };
        let publish = async |link: &Link| link.publish(vec![message]).await;
        let outcomes = self.with_link(Vec::new(), publish).await;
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
