//! Messages as the parameters of an insert.

use std::collections::HashSet;
use std::time::SystemTime;

use tokio_postgres::types::{ToSql, Type};
use tokio_postgres::{Client, Error};

use crate::message::json::Properties;
use crate::targets::Mapped;

/// A batch, as an array for each column.
#[derive(Default)]
pub(super) struct Rows<'a> {
    id: Vec<Option<&'a str>>,
    time: Vec<SystemTime>,
    topic: Vec<&'a str>,
    payload: Vec<&'a [u8]>,
    qos: Vec<i16>,
    retain: Vec<bool>,
    client_id: Vec<Option<&'a str>>,
    user_name: Vec<Option<&'a str>>,
    properties: Vec<Option<String>>,
}

/// An id in the broker's format that no row has.
pub(super) fn fresh_id() -> String {
    format!("{:032x}", fastrand::u128(..))
}

impl<'a> Rows<'a> {
    pub(super) fn of(messages: &[&'a Mapped<'a>]) -> Self {
        let (mut rows, now) = (Self::default(), SystemTime::now());
        messages.iter().for_each(|it| rows.push(it, now));
        rows
    }

    /// Leaves out each message whose id an earlier one has.
    pub(super) fn with_distinct_ids(messages: &[&'a Mapped<'a>]) -> Self {
        let (mut distinct, mut seen) = (messages.to_vec(), HashSet::new());
        distinct.retain(|&it| it.message.origin().id.is_none_or(|id| seen.insert(id)));
        Self::of(&distinct)
    }

    /// The row that the message would have if it were published now. With its old time, the row would miss that today has
    /// no partition, and collide with its twin in an index on topic and time.
    pub(super) fn trial(message: &'a Mapped<'a>, id: &'a str) -> Self {
        Self {
            id: vec![Some(id)],
            time: vec![SystemTime::now()],
            ..Self::of(&[message])
        }
    }

    fn push(&mut self, Mapped { message, topic, .. }: &'a Mapped<'a>, now: SystemTime) {
        let origin = message.origin();
        self.id.push(origin.id);
        self.time.push(origin.system_time().unwrap_or(now));
        self.topic.push(topic);
        self.payload.push(&message.payload);
        self.qos.push(message.qos as i16);
        self.retain.push(message.retain);
        self.client_id.push(origin.client_id);
        self.user_name.push(origin.user);
        self.properties
            .push(Properties::of(message).and_then(|it| serde_json::to_string(&it).ok()));
    }

    /// Returns the number of new rows. The statement has no name, so that it also works through a pooler.
    pub(super) async fn insert(&self, client: &Client, statement: &str) -> Result<u64, Error> {
        let columns: [(&(dyn ToSql + Sync), Type); 9] = [
            (&self.id, Type::TEXT_ARRAY),
            (&self.time, Type::TIMESTAMPTZ_ARRAY),
            (&self.topic, Type::TEXT_ARRAY),
            (&self.payload, Type::BYTEA_ARRAY),
            (&self.qos, Type::INT2_ARRAY),
            (&self.retain, Type::BOOL_ARRAY),
            (&self.client_id, Type::TEXT_ARRAY),
            (&self.user_name, Type::TEXT_ARRAY),
            (&self.properties, Type::TEXT_ARRAY),
        ];
        client.execute_typed(statement, &columns).await
    }
}
