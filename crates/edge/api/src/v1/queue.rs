//! A look into the queue of a client.

use std::sync::Arc;

use bifrust_inbox::PageLimit;
use bifrust_kv::Clock;
use bifrust_management::access::caller::Caller;
use bifrust_management::clients::{Place, Stopping, Target, ask, read, wall_ms};
use bifrust_management::nodes::{NodeRequest, Nodes};
use bifrust_model::{Message, Qos};
use bifrust_mqtt::{Admin, Mailboxes};
use serde::{Deserialize, Serialize};

use super::entry::{time, whole};
use super::selection::Named;
use crate::extract::{Json, OfTenant, Path, Running};
use crate::handler::{Routes, routes};
use crate::problem::Problem;
use crate::types::{PayloadEncoding, QueuedMessage, QueuedMessageList, Role};

/// How much of a queue is read.
const LIMIT: PageLimit = PageLimit {
    messages: 100,
    bytes: 4 << 20,
};

/// The lengths after which payloads and names are cut, in bytes.
const PAYLOAD_BYTES: usize = 256;
const NAME_BYTES: usize = 1024;

pub(super) fn routes() -> Routes {
    Routes::new().routes(routes!(list_queued_messages))
}

pub(super) fn queued_message_of(
    message: &Message,
    qos: Qos,
    stored: bool,
    clock: &Clock,
) -> QueuedMessage {
    let name = |text: &str| text[..text.floor_char_boundary(NAME_BYTES)].to_owned();
    let payload_bytes = message.payload.len();
    let start = whole(
        &message.payload[..payload_bytes.min(PAYLOAD_BYTES)],
        payload_bytes,
    );
    let (start, payload_encoding) = PayloadEncoding::encode(start);
    QueuedMessage {
        topic: name(message.topic.as_str()),
        qos: qos.level(),
        stored,
        publisher: name(message.publisher.as_str()),
        published_at: time(wall_ms(clock, message.stamp.millis())),
        payload_bytes,
        payload_start: Some(start),
        payload_encoding,
    }
}

/// Asks a node for the messages that wait in the memory of a connection.
#[derive(Serialize, Deserialize)]
struct QueueOf(Place);

impl NodeRequest for QueueOf {
    const NAME: &'static str = "clients.queue";
    type Answer = Result<Vec<QueuedMessage>, Stopping>;
}

pub(super) fn serve(nodes: &Nodes, mailboxes: &Arc<Mailboxes>, clock: &Clock) {
    let local = (mailboxes.clone(), clock.clone());
    nodes.serve(move |QueueOf(place)| {
        let (mailboxes, clock) = local.clone();
        async move {
            let first = Admin::of(&mailboxes)
                .queue_of(place.into(), LIMIT.messages)
                .await?;
            Ok(first
                .iter()
                .map(|(qos, message)| queued_message_of(message, *qos, false, &clock))
                .collect())
        }
    });
}

/// List the first messages that wait for a client
///
/// Up to 100, and fewer if they are large. The queue stays as it is. A persistent session also shows the messages that are
/// sent and not acknowledged. A viewer gets no payloads.
#[utoipa::path(get, path = "/v1/tenants/{tenant}/clients/{client_id}/queue", tag = "clients",
    security(("key" = ["viewer"])), params(Named),
    responses(
        (status = 200, description = "The beginning of the queue", body = QueuedMessageList),
        (status = 404, description = "The client has neither a connection nor a persistent session")))]
async fn list_queued_messages(
    Running(broker): Running,
    caller: Caller,
    OfTenant(tenant): OfTenant,
    Path(named): Path<Named>,
) -> Result<Json<QueuedMessageList>, Problem> {
    let found = Target::new(&broker, &tenant, &named.client_id)
        .await?
        .find()
        .await?;
    let (services, mut items) = (&broker.services, Vec::new());
    if let Some(session) = &found.stored {
        let stored = read(|done| services.inbox.peek(session, LIMIT, done)).await?;
        items.extend(
            stored
                .iter()
                .map(|it| queued_message_of(&it.message, it.qos, true, &services.clock)),
        );
    }
    if let Some(connection) = found.connection {
        items.extend(ask(&broker, connection.node(), &QueueOf(connection.place)).await?);
    }
    items.truncate(LIMIT.messages);
    if caller.role < Role::Operator {
        items.iter_mut().for_each(|it| it.payload_start = None);
    }
    Ok(Json(QueuedMessageList { items }))
}
