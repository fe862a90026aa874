//! The clients of the whole cluster that send the most.

use bifrust_mqtt::Rates;

use super::ask::ask_all;
use super::find::Found;
use super::list::Listed;
use super::requests::{Filters, ListBusiest};
use crate::broker::Broker;
use crate::nodes::Answers;

/// The connected clients that send the most messages now, or with `by_bytes` the most bytes, in that order.
pub async fn busiest_clients(
    broker: &Broker,
    filters: Filters,
    by_bytes: bool,
    limit: usize,
) -> Listed<Rates, Found> {
    let request = ListBusiest {
        filters,
        by_bytes,
        limit,
    };
    let Answers { answered, missing } = ask_all(broker, &request).await;
    let all = answered.into_iter().flat_map(|(_, it)| it.items);
    let all = all.map(|(connection, messages, bytes)| {
        let found = Found {
            connection: Some(connection),
            ..Found::default()
        };
        (Rates { messages, bytes }, found)
    });
    let mut entries: Vec<_> = all.collect();
    let amount = |it: &Rates| if by_bytes { it.bytes } else { it.messages };
    entries.sort_by(|(one, _), (other, _)| amount(other).total_cmp(&amount(one)));
    entries.truncate(limit);
    Listed {
        entries,
        last: None,
        missing,
    }
}
