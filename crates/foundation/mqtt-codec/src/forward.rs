//! The properties of a message that a server forwards unchanged (3.3.2.3).
//!
//! These are the payload format indicator, content type, response topic, correlation data and user
//! properties. They are kept in their encoded form and original order (MQTT-3.3.2-17,
//! MQTT-3.3.2-18).

use bytes::{Bytes, BytesMut};

use crate::error::{DecodeError, EncodeError};
use crate::frame::PacketType;
use crate::primitive::Reader;
use crate::properties::{
    CONTENT_TYPE, CORRELATION_DATA, Kept, PAYLOAD_FORMAT_INDICATOR, Properties, PropertySink,
    RESPONSE_TOPIC, Rules, USER_PROPERTY, name, set,
};
use crate::user::write_pair;
use crate::wire::{Counter, Sink};

/// The set of forwarded properties.
pub(crate) const FORWARDED: u64 = set(&[
    PAYLOAD_FORMAT_INDICATOR,
    CONTENT_TYPE,
    RESPONSE_TOPIC,
    CORRELATION_DATA,
    USER_PROPERTY,
]);

static RULES: Rules = Rules {
    packet: PacketType::Publish,
    allowed: FORWARDED,
    repeatable: set(&[USER_PROPERTY]),
};

/// A forwarded property.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ForwardProperty<'a> {
    /// Whether the payload is declared to be UTF-8.
    PayloadFormatUtf8(bool),
    /// Description of the payload's content.
    ContentType(&'a str),
    /// Topic for a response.
    ResponseTopic(&'a str),
    /// Data that identifies the request in a response.
    CorrelationData(&'a [u8]),
    /// Name and value of a user property.
    UserProperty(&'a str, &'a str),
}

impl ForwardProperty<'_> {
    /// Appends the encoded property. After an error, `out` is unchanged.
    pub fn encode(self, out: &mut BytesMut) -> Result<(), EncodeError> {
        let mut counter = Counter::default();
        self.write(&mut counter);
        out.reserve(counter.finish()?);
        self.write(out);
        Ok(())
    }

    fn write<S: Sink>(self, out: &mut S) {
        match self {
            Self::PayloadFormatUtf8(is) => out.flag_property(PAYLOAD_FORMAT_INDICATOR, Some(is)),
            Self::ContentType(text) => out.string_property(CONTENT_TYPE, Some(text)),
            Self::ResponseTopic(topic) => out.string_property(RESPONSE_TOPIC, Some(topic)),
            Self::CorrelationData(data) => out.binary_property(CORRELATION_DATA, Some(data)),
            Self::UserProperty(name, value) => write_pair(name, value, out),
        }
    }
}

/// Iterates over encoded forwarded properties.
///
/// Stops at the first invalid byte. There is none if the bytes come from decoding or passed
/// [`validate_forward`].
#[derive(Clone, Debug)]
pub struct ForwardProperties<'a> {
    reader: Reader<'a>,
}

impl<'a> ForwardProperties<'a> {
    /// Iterates over the properties in `forward`.
    pub fn new(forward: &'a [u8]) -> Self {
        Self {
            reader: Reader::borrowed(forward),
        }
    }

    fn read(&mut self) -> Result<ForwardProperty<'a>, DecodeError> {
        let reader = &mut self.reader;
        let id = reader.u8("property identifier")?;
        Ok(match id {
            PAYLOAD_FORMAT_INDICATOR => ForwardProperty::PayloadFormatUtf8(reader.flag(name(id))?),
            CONTENT_TYPE => ForwardProperty::ContentType(reader.str(name(id))?),
            RESPONSE_TOPIC => ForwardProperty::ResponseTopic(reader.str(name(id))?),
            CORRELATION_DATA => {
                let range = reader.block(name(id))?;
                ForwardProperty::CorrelationData(reader.bytes(range))
            }
            USER_PROPERTY => {
                let key = reader.str("user property name")?;
                ForwardProperty::UserProperty(key, reader.str("user property value")?)
            }
            _ => {
                let packet = PacketType::Publish;
                return Err(DecodeError::PropertyNotAllowed {
                    id: id.into(),
                    packet,
                });
            }
        })
    }
}

/// For each encoded property, its name and value if it is a user property. Unlike [`ForwardProperties`], this does not
/// check the texts of user properties again, which is most of the cost of reading them.
pub fn user_property_bytes(forward: &[u8]) -> impl Iterator<Item = Option<(&[u8], &[u8])>> {
    let mut properties = ForwardProperties::new(forward);
    std::iter::from_fn(move || {
        if forward.get(properties.reader.at()) != Some(&USER_PROPERTY) {
            return properties.next().map(|_| None);
        }
        let reader = &mut properties.reader;
        reader.u8("property identifier").ok()?;
        let name = reader.block("user property name").ok()?;
        let value = reader.block("user property value").ok()?;
        Some(Some((reader.bytes(name), reader.bytes(value))))
    })
}

impl<'a> Iterator for ForwardProperties<'a> {
    type Item = ForwardProperty<'a>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.reader.is_at_end() {
            return None;
        }
        let next = self.read().ok();
        if next.is_none() {
            self.reader = Reader::borrowed(&[]);
        }
        next
    }
}

/// Checks encoded properties from another source, such as a store or another node, in the same way
/// as decoding.
pub fn validate_forward(forward: &[u8]) -> Result<(), DecodeError> {
    let mut properties = Properties::bare(Reader::borrowed(forward), &RULES);
    let mut kept = Kept::default();
    while let Some(id) = properties.next_id()? {
        take(&mut properties, id, &mut kept)?;
    }
    Ok(())
}

/// Checks the value of a forwarded property and keeps its encoded form.
pub(crate) fn take(
    properties: &mut Properties<'_>,
    id: u8,
    kept: &mut Kept,
) -> Result<(), DecodeError> {
    if id == USER_PROPERTY {
        return properties.user_property(kept);
    }
    let start = properties.reader.at() - 1;
    match id {
        PAYLOAD_FORMAT_INDICATOR => {
            properties.flag(id)?;
        }
        CONTENT_TYPE | RESPONSE_TOPIC => {
            properties.reader.str(name(id))?;
        }
        CORRELATION_DATA => {
            properties.reader.block(name(id))?;
        }
        _ => return Err(properties.unexpected(id)),
    }
    kept.keep(&properties.reader, start);
    Ok(())
}

/// Encodes forwarded properties.
#[derive(Clone, Debug, Default)]
pub struct ForwardBuilder<'a> {
    payload_format_utf8: Option<bool>,
    content_type: Option<&'a str>,
    response_topic: Option<&'a str>,
    correlation_data: Option<&'a [u8]>,
    user_properties: Vec<(&'a str, &'a str)>,
}

impl<'a> ForwardBuilder<'a> {
    /// A builder without properties.
    pub fn new() -> Self {
        Self::default()
    }

    /// Declares whether the payload is UTF-8.
    #[must_use]
    pub fn payload_format_utf8(mut self, is_utf8: bool) -> Self {
        self.payload_format_utf8 = Some(is_utf8);
        self
    }

    /// Sets the description of the payload's content.
    #[must_use]
    pub fn content_type(mut self, text: &'a str) -> Self {
        self.content_type = Some(text);
        self
    }

    /// Sets the topic for a response.
    #[must_use]
    pub fn response_topic(mut self, topic: &'a str) -> Self {
        self.response_topic = Some(topic);
        self
    }

    /// Sets the data that identifies the request in a response.
    #[must_use]
    pub fn correlation_data(mut self, data: &'a [u8]) -> Self {
        self.correlation_data = Some(data);
        self
    }

    /// Adds a user property after the existing ones.
    #[must_use]
    pub fn user_property(mut self, name: &'a str, value: &'a str) -> Self {
        self.user_properties.push((name, value));
        self
    }

    /// The encoded properties.
    pub fn build(&self) -> Result<Bytes, EncodeError> {
        let mut counter = Counter::default();
        self.write(&mut counter);
        let mut out = BytesMut::with_capacity(counter.finish()?);
        self.write(&mut out);
        Ok(out.freeze())
    }

    fn write<S: Sink>(&self, out: &mut S) {
        out.flag_property(PAYLOAD_FORMAT_INDICATOR, self.payload_format_utf8);
        out.string_property(CONTENT_TYPE, self.content_type);
        out.string_property(RESPONSE_TOPIC, self.response_topic);
        out.binary_property(CORRELATION_DATA, self.correlation_data);
        for (name, value) in &self.user_properties {
            write_pair(name, value, out);
        }
    }
}
