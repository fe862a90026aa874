//! Keeps the few requests that are too large for the budget below the node's memory ceiling.

use bifrust_formats::room::Room;
use bifrust_management::broker::Broker;

/// The percentage of the ceiling from which a node refuses new connections.
const LOW: u64 = 85;

/// The percentage from which it pauses publishers.
const HIGH: u64 = 92;

/// What a node holds for a user, a key or an object, besides twice its stored size.
pub(crate) const ITEM_BYTES: usize = 896;

/// The room of a request that has not changed anything yet.
pub(crate) fn room(broker: &Broker) -> Room {
    room_below(broker, LOW)
}

/// The room of a request that has begun its changes, and would leave them unfinished.
pub(crate) fn room_to_finish(broker: &Broker) -> Room {
    room_below(broker, HIGH)
}

fn room_below(broker: &Broker, percent: u64) -> Room {
    let memory = broker.services.memory.clone();
    Room::new(move |bytes| match memory.shortage(bytes as u64, percent) {
        None => Ok(()),
        Some(it) => Err(format!(
            "the node lacks the memory for this request: it uses {} MiB, would need {} MiB more, and stays below {percent} % \
             of its ceiling of {} MiB; give the node more memory, or send a smaller file",
            it.used >> 20,
            bytes >> 20,
            it.ceiling >> 20
        )),
    })
}
