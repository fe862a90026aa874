//! A client as lists show it.

use std::time::{Duration, UNIX_EPOCH};

use bifrust_management::broker::Broker;
use bifrust_management::clients::{Found, wall_ms};
use bifrust_text::time::format_seconds;

use crate::types::Client;

/// `None` if the session's tenant has been deleted.
pub(super) fn client_of(broker: &Broker, found: Found) -> Option<Client> {
    let clock = &broker.services.clock;
    let marked_ms = found.stored.as_ref().and_then(|it| it.marked_ms);
    let marked_at = marked_ms.map(|at| time(wall_ms(clock, at)));
    if let Some(connection) = found.connection {
        return Some(Client {
            marked_at,
            connected: true,
            persistent: connection.is_persistent,
            node: Some(connection.node().to_string()),
            address: connection.address.map(|address| address.to_string()),
            protocol: Some(
                match connection.level {
                    3 => "3.1",
                    4 => "3.1.1",
                    _ => "5.0",
                }
                .to_owned(),
            ),
            keep_alive_seconds: Some(connection.keep_alive),
            connected_at: time(connection.connected_ms),
            session_expiry_seconds: connection.expiry_seconds,
            queued_messages: connection.queued_messages + found.share_of_groups,
            in_flight_messages: connection.in_flight,
            tenant: connection.tenant,
            client_id: connection.client,
            user: connection.user,
            listener: Some(connection.listener),
            ..Client::default()
        });
    }
    let stored = found.stored?;
    let registry = &broker.services.registry;
    let tenant = registry.known(&registry.by_number(stored.key.tenant)?.name);
    let tenant = tenant.filter(|tenant| tenant.number == stored.key.tenant)?;
    Some(Client {
        tenant: tenant.name.to_string(),
        client_id: stored.key.client.to_string(),
        user: stored.user.as_deref().map(str::to_owned),
        connected: stored.owner.is_some(),
        persistent: true,
        node: stored.owner.map(|owner| owner.node.id.to_string()),
        connected_at: time(wall_ms(clock, stored.connected_ms())),
        disconnected_at: stored.disconnected_ms().map(|at| time(wall_ms(clock, at))),
        session_expiry_seconds: stored.expiry_seconds,
        expires_at: stored.expires_ms.map(|at| time(wall_ms(clock, at))),
        marked_at,
        queued_messages: stored.queued + found.share_of_groups,
        ..Client::default()
    })
}

fn time(ms: u64) -> String {
    format_seconds(UNIX_EPOCH + Duration::from_millis(ms))
}
