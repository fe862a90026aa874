//! Turns texts and numbers of a request into values of MQTT.

use bifrust_model::{ClientId, Qos, TopicFilter};

use crate::error::Error;

/// Checks a client id.
pub fn client_id(text: &str) -> Result<ClientId, Error> {
    ClientId::new(text).map_err(|error| Error::invalid(error.to_string()))
}

/// Checks a topic filter.
pub fn topic_filter(text: &str) -> Result<TopicFilter, Error> {
    TopicFilter::new(text.to_owned().into()).map_err(|error| Error::invalid(error.to_string()))
}

/// Checks a level of QoS.
pub fn qos_of(level: u8) -> Result<Qos, Error> {
    Qos::from_level(level).ok_or_else(|| Error::invalid(format!("qos is {level}; use 0, 1 or 2")))
}
