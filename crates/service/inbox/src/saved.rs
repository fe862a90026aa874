//! Sessions and groups in a backup, for a running node that takes them over.

mod groups;

use std::sync::Arc;

use bifrust_model::record::RecordError;
use bifrust_model::{ClientId, Qos, SessionKey, Subscription, TenantNumber, TopicFilter};
use bifrust_storage::Keyspace;
use bytes::Bytes;

pub use self::groups::{GROUP_MESSAGES, GROUPS, SavedGroupMessage, SavedPartition};
use crate::schema::{self, Entry, EntryRow, Meta, Prefix, SubscriptionRow};
use crate::{EndReason, EndedConnection, SessionLimits};

/// The keyspace with a row for each session, among others.
pub const SESSIONS: Keyspace = schema::META;
/// The keyspace of subscriptions.
pub const SUBSCRIPTIONS: Keyspace = schema::SUB;
/// The keyspace of queued messages.
pub const MESSAGES: Keyspace = schema::BODY;
/// The keyspace of payloads that several queued messages share.
pub const PAYLOADS: Keyspace = schema::PAYLOAD;

/// The main row of a session.
#[derive(Clone, Debug)]
pub struct SavedSession {
    /// The client identifier.
    pub client: ClientId,
    /// The user that the session belongs to.
    pub user: Option<Arc<str>>,
    /// Receive Maximum of its latest connection.
    pub window: u16,
    /// The limits of its queue.
    pub limits: SessionLimits,
    /// The [certificates](crate::Open::certificates) of its latest connection.
    pub certificates: Vec<u128>,
    /// Whether its client must get Session Present 0, because the session has lost messages or is new to it.
    pub is_marked: bool,
    last_end: EndedConnection,
    incarnation: u64,
    expiry_seconds: u32,
    expires_ms: Option<u64>,
}

impl SavedSession {
    /// The client whose session has its main row at this key of [`SESSIONS`]; `None` for the key of another row.
    pub fn client_of(key: &[u8]) -> Option<ClientId> {
        schema::client_of_meta(key)
    }

    /// Decodes the value of the row.
    pub fn decode(client: ClientId, value: Bytes) -> Result<Self, RecordError> {
        let meta = Meta::decode(value)?;
        let ended = meta.last_end.filter(|_| meta.owner.is_none());
        let open = EndedConnection {
            address: None,
            ..meta.ended(meta.attached_at, EndReason::Restored, None)
        };
        Ok(Self {
            client,
            is_marked: meta.is_untold || meta.marked_ms().is_some(),
            user: meta.user,
            window: meta.window,
            limits: meta.limits,
            certificates: meta.certificates,
            last_end: ended.unwrap_or(open),
            incarnation: meta.incarnation,
            expiry_seconds: meta.expiry_seconds,
            expires_ms: meta.expires_ms,
        })
    }

    /// Its latest connection. If the backup has no end of that, the restore ends it now.
    pub fn last_end(&self, now_ms: u64) -> EndedConnection {
        let mut ended = self.last_end;
        if ended.reason == EndReason::Restored {
            ended.ended_ms = now_ms;
        }
        ended
    }

    /// What the keys of its [`SUBSCRIPTIONS`] and [`MESSAGES`] begin with.
    pub fn prefix(&self, tenant: TenantNumber) -> Bytes {
        let client = self.client.clone();
        let prefix = Prefix::new(&SessionKey { tenant, client });
        [prefix.as_bytes(), &self.incarnation.to_be_bytes()]
            .concat()
            .into()
    }

    /// How long the session still waits for its client, in seconds; `u32::MAX`: for ever. A session that was connected
    /// counts as disconnected now. `None`: it has ended.
    pub fn expiry_seconds(&self, now_ms: u64) -> Option<u32> {
        let seconds = match self.expires_ms {
            Some(at_ms) => {
                u32::try_from(at_ms.saturating_sub(now_ms) / 1000).unwrap_or(u32::MAX - 1)
            }
            None => self.expiry_seconds,
        };
        (seconds > 0).then_some(seconds)
    }
}

/// A subscription of a session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SavedSubscription {
    /// The filter with its options.
    pub subscription: Subscription,
    /// Whether its retained messages may not all be in the queue.
    pub is_owed: bool,
}

impl SavedSubscription {
    /// Decodes a row of [`SUBSCRIPTIONS`]. `filter` is what follows [`SavedSession::prefix`] in its key. `None`: the
    /// client has unsubscribed.
    pub fn decode(filter: &[u8], value: Bytes) -> Result<Option<Self>, RecordError> {
        let filter = std::str::from_utf8(filter).map_err(|_| RecordError::Invalid("filter"))?;
        let filter = TopicFilter::new(filter.into()).map_err(|_| RecordError::Invalid("filter"))?;
        let row = SubscriptionRow::decode(value)?;
        Ok((!row.is_leaving).then_some(Self {
            subscription: Subscription {
                filter,
                options: row.options,
            },
            is_owed: row.owed_since > 0,
        }))
    }
}

/// A message in the queue of a session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SavedMessage(pub(crate) Entry);

impl SavedMessage {
    /// Turns the value of a row of [`MESSAGES`] into one that contains its payload. `read` returns the value of the row
    /// of [`PAYLOADS`] with a key. `None`: the payload was lost with damaged data.
    pub fn with_payload<E: From<RecordError>>(
        value: Bytes,
        read: impl FnOnce(&Bytes) -> Result<Option<Bytes>, E>,
    ) -> Result<Option<Bytes>, E> {
        if EntryRow::peek_shared(&value).is_none() {
            return Ok(Some(value));
        }
        let entry = EntryRow::decode(value)?.complete(read)?;
        Ok(entry.map(|entry| entry.header.value(&entry.message)))
    }

    /// Decodes a value that [contains its payload](Self::with_payload).
    pub fn decode(value: Bytes) -> Result<Self, RecordError> {
        Entry::decode(value).map(Self)
    }

    /// Whether the value of such a row is a message that is delivered with QoS 0.
    pub fn is_qos0(value: &Bytes) -> bool {
        Entry::peek_qos(value) == Some(Qos::AtMostOnce)
    }

    /// Size of the message in bytes.
    pub fn weight(&self) -> usize {
        self.0.message.weight()
    }

    /// Its [`Message::properties`](bifrust_model::Message::properties).
    pub fn properties(&self) -> &[u8] {
        &self.0.message.properties
    }

    /// Whether the message has expired.
    pub fn has_expired(&self, now_ms: u64) -> bool {
        self.0.message.expires_ms().is_some_and(|at| at <= now_ms)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn saved(expiry_seconds: u32, expires_ms: Option<u64>) -> SavedSession {
        SavedSession {
            client: ClientId::new("c").unwrap(),
            user: None,
            window: 1,
            limits: SessionLimits::default(),
            certificates: Vec::new(),
            last_end: EndedConnection {
                connected_ms: 0,
                ended_ms: 0,
                reason: EndReason::Restored,
                reason_code: None,
                address: None,
                node: bifrust_model::NodeId(1),
            },
            is_marked: false,
            incarnation: 7,
            expiry_seconds,
            expires_ms,
        }
    }

    #[test]
    fn a_session_waits_as_long_as_it_would_have() {
        let now_ms = 1_000_000;
        for (expiry_seconds, expires_ms, left) in [
            (60, None, Some(60)),             // It was connected.
            (0, None, None),                  // It has ended with its connection.
            (u32::MAX, None, Some(u32::MAX)), // It never expires.
            (60, Some(now_ms + 5_000), Some(5)),
            (60, Some(now_ms), None),
            (60, Some(now_ms - 1), None),
        ] {
            let found = saved(expiry_seconds, expires_ms).expiry_seconds(now_ms);
            assert_eq!(found, left, "{expiry_seconds} {expires_ms:?}");
        }
    }

    proptest! {
        #[test]
        fn keys_belong_to_their_session(tenant: u64, client in "\\PC{1,20}", seq: u64, epoch: u64) {
            let (tenant, client) = (TenantNumber(tenant), ClientId::new(&client).unwrap());
            let prefix = Prefix::new(&SessionKey { tenant, client: client.clone() });
            prop_assert_eq!(SavedSession::client_of(&prefix.meta()), Some(client.clone()));
            for other in [prefix.cursor(seq), prefix.received(epoch, seq), prefix.will(epoch), prefix.seen(seq, &client)] {
                prop_assert_eq!(SavedSession::client_of(&other), None);
            }
            let saved = SavedSession { client, ..saved(1, None) };
            prop_assert!(prefix.entry(7, seq).starts_with(&saved.prefix(tenant)));
            prop_assert!(!prefix.entry(8, seq).starts_with(&saved.prefix(tenant)));
            let filter = TopicFilter::new("a/#".into()).unwrap();
            let key = prefix.subscription(7, &filter);
            prop_assert_eq!(&key[saved.prefix(tenant).len()..], b"a/#");
        }

        #[test]
        fn any_bytes_are_answered(bytes: Vec<u8>) {
            let value = Bytes::from(bytes.clone()); // no panic
            let _ = SavedSession::client_of(&bytes);
            let _ = SavedSubscription::decode(&bytes, value.clone());
            let _ = SavedMessage::is_qos0(&value);
            let _ = SavedMessage::decode(value);
        }
    }
}
