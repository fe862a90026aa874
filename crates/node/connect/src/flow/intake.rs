//! Decides what a received message needs before any target is asked.

use std::time::Duration;

use bytestring::ByteString;

use crate::config::Route;
use crate::dead_letter::letter;
use crate::message::Message;
use crate::status::Fate;
use crate::targets::Mapped;
use crate::topics::{self, Mapping};

/// The rules of one direction of a route.
pub(crate) struct Intake {
    mappings: Vec<Mapping>,
    /// By which the route recognises its own messages.
    mark: String,
    uses_first_origin: bool,
    has_clean_session: bool,
    age_max: Option<Duration>,
}

/// A message on its way to the target.
#[derive(Clone)]
pub(crate) struct Pending {
    pub(crate) message: Message,
    /// The topic at the target; empty if the message does not go there.
    pub(crate) topic: ByteString,
    is_perishable: bool,
}

pub(crate) enum Admission {
    Deliver,
    Skip(Fate),
    /// No target could take it, for this reason.
    Refuse(String),
}

impl Pending {
    pub(crate) fn mapped(&self) -> Mapped<'_> {
        Mapped {
            message: &self.message,
            topic: self.topic.clone(),
            is_perishable: self.is_perishable,
        }
    }
}

impl Intake {
    pub(crate) fn new(route: &Route, mappings: &[Mapping]) -> Self {
        Self {
            mappings: mappings.to_vec(),
            mark: route.mark.clone(),
            uses_first_origin: route.uses_first_origin,
            has_clean_session: route.has_clean_session,
            age_max: route.age_max,
        }
    }

    pub(crate) fn admit(&self, message: Message) -> (Pending, Admission) {
        let mut pending = Pending {
            message,
            topic: ByteString::new(),
            is_perishable: false,
        };
        let admission = self.prepare(&mut pending);
        (pending, admission)
    }

    fn prepare(&self, pending: &mut Pending) -> Admission {
        let message = &mut pending.message;
        if let Some(flaw) = &message.flaw {
            return Admission::Refuse(flaw.clone());
        }
        if message.is_echo
            || message.has_passed(&self.mark) && !letter::unwrap_republished(message, &self.mark)
        {
            return Admission::Skip(Fate::Own);
        }
        if self.uses_first_origin {
            message.use_first_origin();
        }
        // A retained message is a state, which both brokers of a bridge need however old it is.
        if let Some(age_max) = self.age_max.filter(|_| !message.retain) {
            let age = message
                .origin()
                .system_time()
                .and_then(|it| it.elapsed().ok());
            let age = age
                .unwrap_or_default()
                .saturating_sub(message.received.elapsed());
            let end = message.received + age_max.saturating_sub(age);
            message.expires = Some(message.expires.map_or(end, |own| own.min(end)));
        }
        match topics::map(&self.mappings, &message.topic) {
            Ok((mapping, topic)) => {
                pending.topic = topic;
                pending.is_perishable = mapping.is_qos_0 || self.has_clean_session;
                Admission::Deliver
            }
            Err(why) => Admission::Refuse(why.to_owned()),
        }
    }

    /// Whether a message is older than the route allows. A broker as the target also drops it while it waits there.
    pub(crate) fn is_too_old(&self, message: &Message) -> bool {
        self.age_max.is_some()
            && message
                .expires
                .is_some_and(|end| end <= std::time::Instant::now())
    }
}
