//! Encodes a message once for all its receivers with equal options.

use std::rc::Rc;

use bifrust_model::{Message, Qos};
use bifrust_mqtt_codec::{PublishTemplate, Version};

use crate::connection::encode::template;
use crate::session::charge::Charge;

/// Caches the encoded message for receivers with equal options. Unused for a single receiver.
pub(crate) struct Templates<'a> {
    pub(crate) message: &'a Message,
    pub(crate) expiry: Option<u32>,
    /// By version, QoS and RETAIN; `None` for a single receiver.
    made: Option<[Option<Rc<PublishTemplate>>; 12]>,
    /// Whether the copies wait for the shard's next pass of broadcasts.
    pub(crate) is_broadcast: bool,
    /// The memory of the message in the shard's queues, once it is queued.
    pub(crate) charge: Option<Charge>,
}

impl<'a> Templates<'a> {
    pub(crate) fn new(
        message: &'a Message,
        expiry: Option<u32>,
        receivers: usize,
        is_broadcast: bool,
    ) -> Self {
        Self {
            message,
            expiry,
            made: (receivers > 1).then(Default::default),
            is_broadcast,
            charge: None,
        }
    }

    #[inline]
    pub(crate) fn get(
        &mut self,
        version: Version,
        qos: Qos,
        retain: bool,
    ) -> Option<&Rc<PublishTemplate>> {
        let is_v5 = version == Version::V5;
        let at = usize::from(is_v5) * 6 + usize::from(qos.level()) * 2 + usize::from(retain);
        let made = &mut self.made.as_mut()?[at];
        if made.is_none() {
            *made = template(self.message, version, qos, retain, self.expiry);
        }
        made.as_ref()
    }
}
