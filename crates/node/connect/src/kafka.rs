//! The direction from Kafka, and what it shares with `targets::Kafka`: the connection and the names of headers.

mod append_time;
mod consumer;
mod marker;
mod queue;
mod record;
mod token;
mod watch;

use std::time::Duration;

use krafka::auth::AuthConfig;

pub(crate) use self::consumer::Consumer;
pub(crate) use self::queue::Queue;
pub(crate) use self::token::{TokenSource, Tokens, form_encoded};
use crate::config::{KafkaConfig, KafkaLogin};

pub(crate) const REQUEST_WITHIN: Duration = Duration::from_secs(15);

/// The client does not ask for a new leader when a node stops answering a consumer, but only when its metadata are this old.
const METADATA_AGE: Duration = Duration::from_secs(3);

/// The limit of a record that is produced, and of a batch that is decompressed. Kafka's own default is 1 MiB.
pub(crate) const RECORD_BYTES_MAX: usize = 16 << 20;

/// The headers for what is not a user property in MQTT.
pub(crate) mod header {
    pub(crate) const RETAIN: &str = "mqtt-retain";
    pub(crate) const IS_UTF8: &str = "mqtt-payload-is-utf8";
    pub(crate) const CONTENT_TYPE: &str = "mqtt-content-type";
    pub(crate) const RESPONSE_TOPIC: &str = "mqtt-response-topic";
    pub(crate) const CORRELATION_DATA: &str = "mqtt-correlation-data";
}

/// Leaves out when the client will connect again. A text that changes with each attempt would fill the log.
pub(crate) fn explain(error: &krafka::KrafkaError) -> String {
    let text = format!("Kafka: {error}");
    let parts = text.split_once("network error: not reconnecting to ");
    let parts =
        parts.and_then(|(before, rest)| Some([before, rest.split_once("; last error: ")?.1]));
    parts.map(|it| it.concat()).unwrap_or(text)
}

/// Makes the clients of one direction, one after the other.
pub(crate) struct Cluster {
    config: KafkaConfig,
    is_producer: bool,
    /// The client that renews tokens. Its task for that outlives it, so there must be only one.
    renewing: Option<krafka::Kafka>,
}

impl Cluster {
    pub(crate) fn for_producer(config: &KafkaConfig) -> Self {
        Self {
            config: config.clone(),
            is_producer: true,
            renewing: None,
        }
    }

    fn for_consumer(config: &KafkaConfig) -> Self {
        Self {
            is_producer: false,
            ..Self::for_producer(config)
        }
    }

    /// Returns a client that has read its password and the files of TLS again, and looks for the nodes anew.
    pub(crate) async fn connect(&mut self) -> krafka::Result<krafka::Kafka> {
        let tokens = match &self.config.login {
            KafkaLogin::None => return self.connect_as(AuthConfig::plaintext()).await,
            KafkaLogin::Password(mechanism, user, password) => {
                return self
                    .connect_as(mechanism(user.clone(), password.current()))
                    .await;
            }
            KafkaLogin::Tokens(tokens) => tokens.clone(),
        };
        if let Some(kafka) = &self.renewing {
            kafka.refresh_tls().await?;
            kafka.rebootstrap().await;
            // That only forgets the nodes, and a new producer does not ask for them.
            let asking = kafka.consumer_without_group().metrics_push(false).build();
            asking
                .await?
                .fetch_metadata(Some(&self.config.topic))
                .await?;
            return Ok(kafka.clone());
        }
        // Even a failed attempt would leave that task behind, so a client with a fixed token goes first.
        let fixed = AuthConfig::sasl_oauthbearer_token(tokens.get().await?);
        self.connect_as(fixed).await?;
        let kafka = self
            .connect_as(AuthConfig::sasl_oauthbearer_provider(tokens))
            .await?;
        Ok(self.renewing.insert(kafka).clone())
    }

    async fn connect_as(&self, login: AuthConfig) -> krafka::Result<krafka::Kafka> {
        let security = match &self.config.tls {
            Some(tls) => login.with_tls(tls.clone()),
            None => login,
        };
        let builder = krafka::Kafka::builder(&self.config.servers)
            .client_id("bifrust-connect")
            .security(security)
            .request_timeout(REQUEST_WITHIN);
        let builder = if self.is_producer {
            builder.allow_auto_create_topics(true)
        } else {
            builder.metadata_max_age(METADATA_AGE)
        };
        Box::pin(builder.connect()).await
    }
}
