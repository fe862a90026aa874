//! Names the topic role that lets a client use a topic, or keeps it from doing so, and reports a client without rules.

use bifrust_management::broker::Broker;
use bifrust_management::clients::Found;
use bifrust_model::{ClientInfo, Qos};
use bifrust_mqtt::{NO_RULE, RoleVerdict};
use bifrust_plugin_api::Action;

use super::findings::Findings;
use crate::types::{Direction, Level};

/// What the client's roles say about publishing to the topic, and about subscribing to it. Only the connection of a device
/// knows its authority, so a client without a connection is judged by its user.
pub(super) async fn verdicts(
    broker: &Broker,
    found: &Found,
    client: &ClientInfo,
    topic: &str,
    qos: Qos,
) -> [Option<RoleVerdict>; 2] {
    if let Some(connection) = &found.connection {
        return connection.role_verdicts(broker, topic, qos).await;
    }
    let retain = false;
    [
        Action::Publish { topic, qos, retain },
        Action::Subscribe { filter: topic, qos },
    ]
    .map(|action| broker.services.role_verdict(client, None, action))
}

pub(super) fn add(all: &mut Findings, direction: Direction, verdict: Option<RoleVerdict>) {
    let Some(RoleVerdict { is_allowed, reason }) = verdict else {
        return;
    };
    if NO_RULE.contains(&reason.as_str()) {
        let (who, verb) = (
            ["publisher", "receiver"][direction as usize],
            direction.name(),
        );
        let text = format!("The {who} may {verb} to no topic, because {reason}.");
        let advice = format!(
            "Give its user or CA rules with --{verb}, or a role. For a token or an HTTP service, check that it has the \
             list {verb}, or give the authenticator such rules."
        );
        return all.add(Level::Problem, "no_rule", text, &advice);
    }
    let text = match direction {
        Direction::Publish => format!("Topic roles of the publisher: {reason}"),
        Direction::Subscribe => {
            format!("Topic roles of the receiver, for a subscription to the topic: {reason}")
        }
    };
    if is_allowed {
        return all.ok("role_allows", text);
    }
    // A subscription with another QoS may be allowed, and its absence is a finding of its own.
    let level = match direction {
        Direction::Publish => Level::Problem,
        Direction::Subscribe => Level::Warning,
    };
    let advice = "Look at the role with `bifrust role show`. Change it, or give the user or authority other roles.";
    all.add(level, "role_denies", text, advice);
}
