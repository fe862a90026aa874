//! Turns texts and numbers of a request into values of MQTT.

use bifrust_model::{ClientId, Qos, TopicFilter};

use crate::problem::Problem;

pub(crate) fn client_id(text: &str) -> Result<ClientId, Problem> {
    ClientId::new(text).map_err(|error| Problem::invalid(error.to_string()))
}

pub(crate) fn topic_filter(text: &str) -> Result<TopicFilter, Problem> {
    TopicFilter::new(text.to_owned().into()).map_err(|error| Problem::invalid(error.to_string()))
}

pub(crate) fn qos_of(level: u8) -> Result<Qos, Problem> {
    Qos::from_level(level).ok_or_else(|| Problem::invalid(format!("qos is {level}; use 0, 1 or 2")))
}
