//! Checks the way of a message from its publisher to one receiver, in the order in which the broker goes it.

use std::sync::Arc;
use std::time::Duration;

use bifrust_inbox::ListedSubscription;
use bifrust_management::access::caller::Caller;
use bifrust_management::broker::Broker;
use bifrust_management::clients::{Found, Target, wall_ms_of};
use bifrust_management::parse::{client_id, qos_of};
use bifrust_model::{ClientId, ClientInfo, Protocol, Qos, Settings, Tenant, Topic};
use bifrust_mqtt::{CONTROL_CHARACTER_HINT, Draft, Unpublished, foreign_filter, foreign_topic};
use bifrust_plugin_api::{Action, Answer};
use futures_util::future::join;
use serde::Deserialize;
use utoipa::IntoParams;

use super::findings::{Findings, find};
use super::history::Whose;
use super::last_connection::Recalled;
use super::queue::Queue;
use super::{advice, groups, near, roles};
use crate::extract::{Json, OfTenant, Query, Running};
use crate::handler::{Routes, routes};
use crate::problem::Problem;
use crate::types::{Direction, Explanation, Level};
use crate::v1::entry::time;

/// Number of subscriptions that are read at once, and at most.
const PAGE: usize = 1_000;
const SUBSCRIPTIONS_MAX: usize = 20_000;

/// Maximum number of filters that a finding names.
const NAMED_MAX: usize = 5;

/// Maximum time for the answer about a permission.
const ACCESS_WITHIN: Duration = Duration::from_secs(5);

pub(super) fn routes() -> Routes {
    Routes::new().routes(routes!(explain_message))
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct AboutMessage {
    /// The topic of the message.
    topic: String,
    /// The client id of the receiver.
    #[param(min_length = 1)]
    to: String,
    /// The client id of the publisher.
    #[param(min_length = 1)]
    from: Option<String>,
    /// The QoS of the publish.
    #[param(maximum = 2)]
    qos: Option<u8>,
}

/// Explain why a message does not arrive
///
/// Checks what would happen to such a message now, and adds what the nodes remember about recent drops and refusals.
/// Nothing is published.
#[utoipa::path(get, path = "/v1/tenants/{tenant}/explain/message", tag = "diagnosis", security(("key" = ["viewer"])),
    params(AboutMessage),
    responses((status = 200, description = "The findings", body = Explanation)))]
async fn explain_message(
    Running(broker): Running,
    caller: Caller,
    OfTenant(name): OfTenant,
    Query(about): Query<AboutMessage>,
) -> Result<Json<Explanation>, Problem> {
    let to = client_id(&about.to)?;
    let from = about.from.as_deref().map(client_id).transpose()?;
    let qos = about.qos.map(qos_of).transpose()?;
    let mut all = Findings::for_caller(&caller);
    let Some(tenant) = all.tenant(&broker, &name).await? else {
        return Ok(Json(all.into()));
    };
    let mut way = Way {
        broker: &broker,
        settings: tenant.settings.load_full(),
        tenant,
        topic: about.topic,
        qos,
        from,
        to,
        session_created_at: None,
        has_dormant: false,
        all,
    };
    if way.check_topic() {
        way.check_publisher().await?;
        way.check_receiver().await?;
        groups::check(&broker, way.tenant.number, &way.topic, qos, &mut way.all).await;
        way.add_history().await;
    }
    Ok(Json(way.all.into()))
}

struct Way<'a> {
    broker: &'a Broker,
    tenant: Arc<Tenant>,
    settings: Arc<Settings>,
    topic: String,
    qos: Option<Qos>,
    from: Option<ClientId>,
    to: ClientId,
    /// When the receiver's persistent session began.
    session_created_at: Option<String>,
    /// Whether a subscription of the receiver is dormant, whatever its filter.
    has_dormant: bool,
    all: Findings,
}

impl Way<'_> {
    /// Returns false if the topic is so wrong that further checks make no sense.
    fn check_topic(&mut self) -> bool {
        if let Some(meaning) = foreign_topic(&self.topic) {
            let advice = "Publish without the prefix when the message is due. A listener with emqx_prefixes refuses it.";
            (self.all).add(
                Level::Warning,
                "foreign_prefix",
                format!("{meaning}."),
                advice,
            );
        }
        let why = (self.broker.services).why_sys_is_silent(&self.tenant.name, &self.topic);
        self.all.add_silent_sys(Level::Problem, why);
        let draft = Draft {
            topic: self.topic.clone(),
            payload: Default::default(),
            qos: self.qos.unwrap_or(Qos::AtMostOnce),
            retain: false,
            expiry_seconds: None,
            properties: Default::default(),
        };
        let characters = draft.check_characters();
        if let Err(error) = &characters {
            let registry = &self.broker.services.registry;
            let (level, text) =
                match registry.setting(self.tenant.number, |it| it.refuse_control_characters) {
                    true => (
                        Level::Problem,
                        format!("The broker refuses the message: {error}."),
                    ),
                    false => (
                        Level::Warning,
                        format!("If a client publishes this, {CONTROL_CHARACTER_HINT}."),
                    ),
                };
            let advice = "Remove the character in the publisher. It is often the CR at the end of an AT command.";
            self.all.add(level, "control_character", text, advice);
        }
        let error = match draft.check(&self.settings) {
            // The broker publishes there itself.
            Err(Unpublished::Reserved)
                if self.from.is_none() && self.topic.starts_with("$SYS/") =>
            {
                None
            }
            checked => checked.err(),
        };
        let Some(error) = error else {
            if characters.is_ok() {
                let text = "The topic is valid and within the tenant's limits.";
                self.all.ok("topic_valid", text.to_owned());
            }
            return true;
        };
        let text = format!("The broker refuses the publish: {error}.");
        let advice = "Change the publisher, or the setting if one is named.";
        self.all
            .add(Level::Problem, "publish_invalid", text, advice);
        matches!(error, Unpublished::Qos(_))
    }

    async fn check_publisher(&mut self) -> Result<(), Problem> {
        let Some(from) = &self.from else {
            return Ok(());
        };
        let Some((_, found)) = find(self.broker, &self.tenant.name, from.as_str()).await? else {
            let text = format!(
                "The publisher {from:?} is not connected and has no session, so its permission is not checked."
            );
            let advice = "Ask again while it is connected, or run `bifrust explain client` for it.";
            self.all
                .add(Level::Warning, "publisher_unknown", text, advice);
            return Ok(());
        };
        let connection = found.connection.as_ref();
        let client = Arc::new(self.client_info(from.clone(), &found));
        let (topic, qos) = (self.topic.as_str(), self.qos.unwrap_or(Qos::AtMostOnce));
        let of_connection = match connection {
            Some(connection) => connection.may_publish(self.broker, topic, qos).await,
            None => None,
        };
        let retain = false;
        let action = Action::Publish { topic, qos, retain };
        let access = match of_connection {
            Some(access) => access,
            None => match self.broker.services.access(&client, None, action) {
                Answer::Now(access) => access.ok(),
                Answer::Later(later) => {
                    (tokio::time::timeout(ACCESS_WITHIN, later).await.ok()).and_then(Result::ok)
                }
            },
        };
        let who = match &client.user {
            Some(user) => format!("The publisher {from:?} (user {user:?})"),
            None => format!("The publisher {from:?}"),
        };
        match access {
            Some(true) => self.all.ok(
                "publish_allowed",
                format!("{who} may publish to the topic."),
            ),
            Some(false) => {
                let mut text = format!("{who} may not publish to the topic.");
                if connection.is_none() {
                    text +=
                        " It is not connected, so rules of a token or a service were not checked.";
                }
                self.all.add(
                    Level::Problem,
                    "publish_forbidden",
                    text,
                    &advice::no_permission(Some(client.client.as_str()), client.user.as_deref()),
                );
            }
            None => {
                let text = format!("{who} has an unknown permission, because the check failed.");
                self.all.add(
                    Level::Warning,
                    "publisher_unknown",
                    text,
                    "See the node's log.",
                );
            }
        }
        let [verdict, _] = roles::verdicts(self.broker, &found, &client, &self.topic, qos).await;
        roles::add(&mut self.all, Direction::Publish, verdict);
        Ok(())
    }

    /// Whether the client's connection has permissions of its own, so that the rules of its user do not apply.
    async fn has_grant(&self, found: &Found) -> bool {
        let Some(connection) = &found.connection else {
            return false;
        };
        let answer = connection.may_publish(self.broker, &self.topic, Qos::AtMostOnce);
        answer.await.is_some()
    }

    fn client_info(&self, client: ClientId, found: &Found) -> ClientInfo {
        let connection = found.connection.as_ref();
        ClientInfo::new(
            self.tenant.name.clone(),
            found.user().map(Into::into),
            client,
            connection.and_then(|connection| connection.address),
            match connection.map(|connection| connection.level) {
                Some(3) => Protocol::V31,
                Some(4) => Protocol::V311,
                _ => Protocol::V5,
            },
        )
    }

    async fn check_acl(&mut self, found: &Found) {
        let client = self.client_info(self.to.clone(), found);
        let acls = self.broker.services.acls.as_ref();
        if acls.is_none_or(|acls| !acls.has_acl(&client) || acls.may_receive(&client, &self.topic))
        {
            return;
        }
        if self.has_grant(found).await {
            return;
        }
        let text = "The acl of the receiver's user does not allow it to read the topic.".to_owned();
        self.all.add(
            Level::Problem,
            "receive_forbidden",
            text,
            &advice::no_permission(Some(client.client.as_str()), client.user.as_deref()),
        );
    }

    async fn check_receiver(&mut self) -> Result<(), Problem> {
        let to = self.to.clone();
        let Some((target, found)) = find(self.broker, &self.tenant.name, to.as_str()).await? else {
            let text = format!(
                "The receiver {to:?} is not connected and has no persistent session, so nothing is kept for it."
            );
            let advice = "Check its client id and tenant. To get messages that are published while it is offline, it needs a \
                          session expiry above 0, no Clean Start, and QoS 1. To get only the latest one, publish with retain.";
            self.all.add(Level::Problem, "no_session", text, advice);
            return Ok(());
        };
        if let Some(connection) = &found.connection {
            let text = format!(
                "The receiver {to:?} is connected to node {}.",
                connection.node()
            );
            self.all.ok("connected", text);
        }
        let clock = &self.broker.services.clock;
        self.session_created_at = found
            .stored
            .as_ref()
            .map(|it| time(wall_ms_of(clock, it.incarnation)));
        let client = self.client_info(to.clone(), &found);
        let qos = self.qos.unwrap_or(Qos::AtMostOnce);
        let [_, verdict] = roles::verdicts(self.broker, &found, &client, &self.topic, qos).await;
        roles::add(&mut self.all, Direction::Subscribe, verdict);
        let Some(granted) = self.check_subscriptions(&target, &found).await? else {
            return Ok(());
        };
        self.check_acl(&found).await;
        if found.connection.is_none() {
            self.check_offline(granted);
        }
        self.check_queue(&target, &found).await
    }

    /// Returns the highest QoS of the subscriptions that get the message; `None` if there are none.
    async fn check_subscriptions(
        &mut self,
        target: &Target<'_>,
        found: &Found,
    ) -> Result<Option<Qos>, Problem> {
        let (mut matching, mut near, mut count, mut after) = (Vec::new(), Vec::new(), 0, None);
        loop {
            let (page, last) = target.subscriptions(found, after, PAGE).await?;
            count += page.len();
            for subscription in page {
                self.has_dormant |= subscription.dormant.is_some();
                if subscription.filter.matches(&self.topic) {
                    matching.push(subscription);
                } else if let Some(advice) = foreign_filter(subscription.filter.as_str()) {
                    near.push((
                        0,
                        format!(
                            "The subscription {:?}: {advice}.",
                            subscription.filter.as_str()
                        ),
                    ));
                } else if let Some((rank, why)) = near::miss(&subscription.filter, &self.topic) {
                    near.push((
                        rank,
                        format!("The subscription {:?} {why}.", subscription.filter.as_str()),
                    ));
                }
                near.sort();
                near.truncate(NAMED_MAX);
                // Long topics take time, and this thread serves all requests.
                tokio::task::consume_budget().await;
            }
            after = last;
            if after.is_none() || count >= SUBSCRIPTIONS_MAX {
                break;
            }
        }
        if !matching.is_empty() {
            if matching.iter().all(|it| it.dormant.is_some()) {
                self.all.add_dormant(Level::Problem, &matching[0]);
            }
            let granted = self.check_matching(matching);
            self.check_route(found).await;
            return Ok(granted);
        }
        let (level, text) = match (count, after) {
            (0, _) => (
                Level::Problem,
                "The receiver has no subscriptions.".to_owned(),
            ),
            (_, None) => (
                Level::Problem,
                format!("No subscription of the receiver matches the topic; it has {count}."),
            ),
            (_, Some(_)) => (
                Level::Warning,
                format!("None of the receiver's first {count} subscriptions matches the topic."),
            ),
        };
        let advice = "Subscribe to the topic, and check the reason code in SUBACK. A client without a persistent session must \
                      subscribe again after each connect.";
        self.all.add(level, "no_subscription", text, advice);
        for (_, text) in near {
            self.all.add(Level::Warning, "near_subscription", text, "");
        }
        Ok(None)
    }

    /// Publishers find a persistent session by its routes, which are stored apart from its subscriptions.
    async fn check_route(&mut self, found: &Found) {
        let (Some(session), Ok(topic)) = (&found.stored, Topic::new(self.topic.clone().into()))
        else {
            return;
        };
        let (tell, told) = tokio::sync::oneshot::channel();
        let done = Box::new(move |matched| drop(tell.send(matched)));
        (self.broker.services.dist).match_topic(self.tenant.number, &topic, done);
        let Ok(Ok(matched)) = told.await else {
            let text = "The routes of the topic cannot be read, so messages to it cannot be delivered now.";
            let advice = "Run `bifrust cluster status`.";
            return (self.all).add(Level::Problem, "route_unknown", text.to_owned(), advice);
        };
        if !matched.has_session(&session.key.client, session.incarnation) {
            let text = "The subscription has no route, so publishers do not find the receiver.";
            let advice = "If the receiver has only just subscribed, ask again. Otherwise let it subscribe again.";
            (self.all).add(Level::Problem, "route_missing", text.to_owned(), advice);
        }
    }

    fn check_matching(&mut self, mut matching: Vec<ListedSubscription>) -> Option<Qos> {
        let named = matching.iter().take(NAMED_MAX);
        let named =
            named.map(|it| format!("{:?} (QoS {})", it.filter.as_str(), it.options.qos.level()));
        let text = format!(
            "The topic matches the subscription {}.",
            named.collect::<Vec<_>>().join(", ")
        );
        self.all.ok("subscription_matches", text);
        if self.from.as_ref() == Some(&self.to) {
            matching.retain(|subscription| !subscription.options.no_local);
        }
        if matching.is_empty() {
            let text =
                "The subscription has No Local, so the client does not get its own messages.";
            self.all.add(
                Level::Problem,
                "no_local",
                text.to_owned(),
                "Subscribe without No Local.",
            );
        } else if matching.iter().all(|it| it.filter.is_shared()) {
            let text = "The subscription is shared: each message goes to only one member of its group, a connected one if \
                        possible. Shared subscriptions get no retained messages.";
            let advice =
                "To get every message, subscribe without $share, or use a group of its own.";
            self.all.add(
                Level::Warning,
                "shared_subscription",
                text.to_owned(),
                advice,
            );
        }
        matching.iter().map(|it| it.options.qos).max()
    }

    fn check_offline(&mut self, granted: Qos) {
        let drops_qos0 = !self.settings.qos0_offline_queue;
        let advice = advice::OFFLINE_QOS0;
        if drops_qos0 && (granted == Qos::AtMostOnce || self.qos == Some(Qos::AtMostOnce)) {
            let which = if granted == Qos::AtMostOnce {
                "subscription"
            } else {
                "message"
            };
            let text = format!(
                "The receiver is offline and the {which} has QoS 0, so the message is not kept for it."
            );
            return self.all.add(Level::Problem, "qos0_offline", text, advice);
        }
        let which = if drops_qos0 && self.qos.is_none() {
            "messages of QoS 1 and 2"
        } else {
            "the message"
        };
        let text = format!(
            "The receiver is offline. Its session keeps {which} until it connects without Clean Start."
        );
        self.all.add(
            Level::Warning,
            "offline",
            text,
            "Run `bifrust explain client` to see why it is offline.",
        );
    }

    async fn check_queue(&mut self, target: &Target<'_>, found: &Found) -> Result<(), Problem> {
        // The messages of a dormant subscription wait in the queue, however fast the client reads.
        let lagging = (found.connection.as_ref())
            .filter(|it| it.queued_messages > 0 && (it.in_flight > 0 || !self.has_dormant));
        let Queue {
            size,
            advice_if_full,
            ..
        } = Queue::read(target, found).await?;
        if let Some(advice) = advice_if_full {
            let text = format!("The receiver's queue is full: {size}.");
            self.all.add(Level::Problem, "queue_full", text, advice);
        } else if let Some(connection) = lagging {
            let text = format!(
                "The receiver lags: its queue has {size}, and it has not acknowledged {} messages.",
                connection.in_flight
            );
            let advice = "Check that the client reads and acknowledges its messages.";
            self.all.add(Level::Warning, "queue_lags", text, advice);
        } else {
            self.all.ok(
                "queue_has_room",
                format!("The receiver's queue has room: {size}."),
            );
        }
        Ok(())
    }

    async fn add_history(&mut self) {
        let from = self.from.as_ref().filter(|from| **from != self.to);
        let sources = [
            from.map(|from| ("The publisher", Whose::Client(from.to_string()))),
            Some(("The topic", Whose::Topic(self.topic.clone()))),
            Some(("The receiver", Whose::Client(self.to.to_string()))),
        ];
        let (broker, tenant, all) = (self.broker, &self.tenant.name, &mut self.all);
        let histories = async move {
            for (subject, whose) in sources.into_iter().flatten() {
                for trouble in all.history(broker, tenant, whose).await {
                    all.add_trouble(Level::Warning, subject, trouble);
                }
            }
        };
        // Asked at the same time, because each round waits for a node that hangs.
        let ((), recalled) = join(
            histories,
            Recalled::by_all(broker, tenant, self.to.as_str()),
        )
        .await;
        (self.all).add_horizon(
            recalled.trouble_horizon(),
            self.session_created_at.as_deref(),
        );
    }
}
