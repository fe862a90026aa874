//! Finds and explains control characters. MQTT allows them, but they stop some clients which work with Mosquitto.

use bifrust_mqtt_codec::{ForwardProperties, ForwardProperty};

/// What an operator is told when a tenant without `RefuseControlCharacters` accepts one.
pub const CONTROL_CHARACTER_HINT: &str = "the client has sent a control character in a topic, a property or its name, which \
    disconnects subscribers with Paho Java or libmosquitto again and again; the setting RefuseControlCharacters refuses it";

/// The first control character in the texts of encoded forwarded properties.
pub(crate) fn control_character_in(properties: &[u8]) -> Option<char> {
    use bifrust_model::control_character;
    ForwardProperties::new(properties).find_map(|property| match property {
        ForwardProperty::ContentType(text) | ForwardProperty::ResponseTopic(text) => {
            control_character(text)
        }
        ForwardProperty::UserProperty(name, value) => {
            control_character(name).or_else(|| control_character(value))
        }
        ForwardProperty::PayloadFormatUtf8(_) | ForwardProperty::CorrelationData(_) => None,
    })
}

/// Why a text with this character is refused. `place` names the text.
pub(crate) fn refusal_of(place: &str, character: char) -> String {
    let code = u32::from(character);
    format!("{place} has the control character U+{code:04X} (setting RefuseControlCharacters)")
}
