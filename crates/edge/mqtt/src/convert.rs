//! Converts between the types of the codec and those of the model.

use bifrust_mqtt_codec::Version;

pub(crate) fn model_qos(qos: bifrust_mqtt_codec::Qos) -> bifrust_model::Qos {
    match qos {
        bifrust_mqtt_codec::Qos::AtMostOnce => bifrust_model::Qos::AtMostOnce,
        bifrust_mqtt_codec::Qos::AtLeastOnce => bifrust_model::Qos::AtLeastOnce,
        bifrust_mqtt_codec::Qos::ExactlyOnce => bifrust_model::Qos::ExactlyOnce,
    }
}

pub(crate) fn codec_qos(qos: bifrust_model::Qos) -> bifrust_mqtt_codec::Qos {
    match qos {
        bifrust_model::Qos::AtMostOnce => bifrust_mqtt_codec::Qos::AtMostOnce,
        bifrust_model::Qos::AtLeastOnce => bifrust_mqtt_codec::Qos::AtLeastOnce,
        bifrust_model::Qos::ExactlyOnce => bifrust_mqtt_codec::Qos::ExactlyOnce,
    }
}

/// The protocol version as the model names it.
pub(crate) fn model_protocol(version: Version) -> bifrust_model::Protocol {
    match version {
        Version::V31 => bifrust_model::Protocol::V31,
        Version::V311 => bifrust_model::Protocol::V311,
        Version::V5 => bifrust_model::Protocol::V5,
    }
}
