//! What a new leader learns from a page of rows. It fails if a row is damaged or was written by a newer version.

use std::collections::BTreeSet;

use bifrust_kv::Stamped;
use bifrust_model::Hlc;
use bifrust_model::record::RecordError;
use bifrust_storage::StorageError;
use bytes::Bytes;

use super::{Effect, damaged};
use crate::schema::inbox_route::InboxRoute;
use crate::schema::live_route::LiveRoute;
use crate::schema::removal::Removal;
use crate::schema::route_key::{self, ReceiverKey};

/// Counts routes, and finds their latest stamp and the nodes of their live sessions.
pub(super) fn routes(
    rows: Vec<(Bytes, Bytes)>,
    effects: &mut Vec<Effect>,
) -> Result<(), StorageError> {
    let (mut latest, mut nodes) = (Hlc::default(), BTreeSet::new());
    effects.push(Effect::Routes(rows.len() as i64));
    for (key, value) in rows {
        let receiver = route_key::decode(&key).map(|key| key.receiver);
        let stamp = match receiver {
            Some(ReceiverKey::Live(_)) => LiveRoute::decode(value).map(|route| route.latest()),
            Some(ReceiverKey::Inbox { .. } | ReceiverKey::Member(_) | ReceiverKey::Queue) => {
                InboxRoute::decode(value).map(|route| route.stamp)
            }
            None => Err(RecordError::Invalid("route key")),
        };
        latest = latest.max(stamp.map_err(|error| damaged(&key, &error))?);
        nodes.extend(receiver.and_then(|receiver| receiver.node()));
    }
    effects.push(Effect::Latest(latest));
    effects.extend(nodes.into_iter().map(Effect::LiveOn));
    Ok(())
}

/// Finds the remembered removals and their latest stamp.
pub(super) fn removals(
    rows: Vec<(Bytes, Bytes)>,
    effects: &mut Vec<Effect>,
) -> Result<(), StorageError> {
    let mut latest = Hlc::default();
    for (key, value) in rows {
        let Removal(stamp) = Removal::decode(value).map_err(|error| damaged(&key, &error))?;
        latest = latest.max(stamp);
        let key = Bytes::copy_from_slice(&key);
        effects.push(Effect::Removed(Stamped { key, stamp }));
    }
    effects.push(Effect::Latest(latest));
    Ok(())
}
