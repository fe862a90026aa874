//! Topic rules that name only one direction.

use bifrust_model::Qos;
use bifrust_plugin_api::Action;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use utoipa::ToSchema;

/// What a list of topic rules is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum Direction {
    Publish,
    Subscribe,
}

impl Direction {
    /// The name of the direction's list and flag, which is also its verb.
    pub fn name(self) -> &'static str {
        match self {
            Self::Publish => "publish",
            Self::Subscribe => "subscribe",
        }
    }

    /// An action in this direction, for questions that do not depend on the topic.
    pub fn action(self) -> Action<'static> {
        let qos = Qos::AtMostOnce;
        match self {
            Self::Publish => Action::Publish {
                topic: "",
                qos,
                retain: false,
            },
            Self::Subscribe => Action::Subscribe { filter: "", qos },
        }
    }

    /// The direction without rules, if exactly one has some.
    pub fn unnamed(has_publish: bool, has_subscribe: bool) -> Option<Self> {
        match (has_publish, has_subscribe) {
            (false, true) => Some(Self::Publish),
            (true, false) => Some(Self::Subscribe),
            _ => None,
        }
    }

    /// The unnamed direction in the fields of an authority or a JWT method. Naming a claim for rules names its direction.
    pub fn unnamed_in(fields: &Map<String, Value>) -> Option<Self> {
        let has =
            |list: &str| fields.contains_key(list) || fields.contains_key(&format!("{list}_claim"));
        Self::unnamed(has("publish"), has("subscribe")).filter(|_| !fields.contains_key("roles"))
    }
}

/// A direction without topic rules, while the other direction has some.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct UnnamedDirection {
    pub direction: Direction,
    /// Whether the tenant's setting `DenyUnnamedDirection` denies all topics in this direction. Otherwise all are allowed.
    pub denied: bool,
}

impl UnnamedDirection {
    /// The warning for a change of a tenant or a plan that turns the setting off.
    pub const NO_LONGER_DENIED: &str = "this change turns DenyUnnamedDirection off, so clients with rules for only one \
        direction may use every topic in the other; set DenyUnnamedDirection=true to prevent that";

    /// The warning for people; `None` if the direction is denied.
    pub fn warning(self) -> Option<String> {
        let verb = self.direction.name();
        (!self.denied).then(|| {
            format!(
                "it has no {verb} rules, so its clients may {verb} to every topic of the tenant; give it {verb} rules, \
                 or turn on the tenant's setting DenyUnnamedDirection"
            )
        })
    }
}
