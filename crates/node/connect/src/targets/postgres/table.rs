//! What the catalog says about a route's table, and the statements that fit it.

use tokio_postgres::types::Type;
use tokio_postgres::{Client, Error};

/// `payload` has the column's type and, if that is a domain, the types below it. `keys` has the sorted columns of each
/// index that `ON CONFLICT` can name.
const CATALOG: &str = "\
    WITH RECURSIVE payload (type) AS (
        SELECT atttypid FROM pg_attribute WHERE attrelid = $1::regclass AND attname = 'payload'
        UNION SELECT typbasetype FROM pg_type JOIN payload ON oid = type WHERE typtype = 'd'
    ), keys (columns) AS (
        SELECT ARRAY(SELECT attname::text FROM pg_attribute
            WHERE attrelid = indrelid AND attnum = ANY (indkey[0:indnkeyatts - 1]) ORDER BY attname)
        FROM pg_index
        WHERE indrelid = $1::regclass AND indisunique AND indisvalid AND indpred IS NULL AND indexprs IS NULL
    )
    SELECT oid, reltype::regtype::text AS row_type,
        (SELECT CASE typcategory WHEN 'S' THEN 'text' ELSE typname::text END
            FROM pg_type JOIN payload ON pg_type.oid = type WHERE typtype <> 'd') AS payload_type,
        EXISTS (SELECT FROM keys WHERE columns = '{id,time}')
            AND NOT EXISTS (SELECT FROM keys WHERE columns = '{id}') AS has_time_in_key,
        (SELECT bool_and(has_function_privilege(pg_proc.oid, 'EXECUTE')) IS TRUE
            FROM pg_proc WHERE proname = 'pg_logical_emit_message') AS may_emit_messages
    FROM pg_class WHERE oid = $1::regclass";

/// The upper half of the key of the connector's advisory locks; the lower half is the table's OID.
const LOCK_CLASS: i64 = u32::from_be_bytes(*b"BifR") as i64;

pub(super) struct Table {
    /// Inserts [`super::Rows`], and skips those whose key is in the table.
    pub(super) insert: String,
    /// Also skips the rows whose id is in the table with another time. It reads the index of each partition.
    pub(super) insert_unknown_ids: String,
    /// Takes the table's advisory lock until the transaction ends.
    pub(super) lock: String,
    /// Whether the unique index has `time` besides `id`, as partitioning by time demands.
    pub(super) has_time_in_key: bool,
    /// Whether the role may call `pg_logical_emit_message`, as all roles may by default.
    pub(super) may_emit_messages: bool,
}

impl Table {
    /// `name` is in quotes. A table that does not fit gets the default statement, whose error then says what is missing.
    pub(super) async fn read(client: &Client, name: &str) -> Result<Self, Error> {
        let found = client
            .query_typed_one(CATALOG, &[(&name, Type::TEXT)])
            .await?;
        let payload = match found.try_get("payload_type")? {
            Some("text") => "convert_from(payload, 'UTF8')",
            Some("json") => "convert_from(payload, 'UTF8')::json",
            Some("jsonb") => "convert_from(payload, 'UTF8')::jsonb",
            _ => "payload",
        };
        let has_time_in_key = found.try_get("has_time_in_key")?;
        // Without a named key, the statement would also skip the rows that violate any other unique index.
        let key = if has_time_in_key { "id, time" } else { "id" };
        let row_type: &str = found.try_get("row_type")?;
        // COALESCE fails if the column has got another type. An assignment would turn bytes into the text `\x3139`.
        let insert = |condition: &str| {
            format!(
                "INSERT INTO {name} (id, time, topic, payload, qos, retain, client_id, user_name, properties) \
                 SELECT id, time, topic, COALESCE({payload}, (NULL::{row_type}).payload), qos, retain, client_id, \
                 user_name, properties::jsonb \
                 FROM unnest($1, $2, $3, $4, $5, $6, $7, $8, $9) WITH ORDINALITY \
                 AS batch (id, time, topic, payload, qos, retain, client_id, user_name, properties, place) \
                 {condition} ORDER BY place ON CONFLICT ({key}) DO NOTHING"
            )
        };
        let oid: u32 = found.try_get("oid")?;
        Ok(Self {
            insert: insert(""),
            insert_unknown_ids: insert(&format!(
                "WHERE NOT EXISTS (SELECT FROM {name} AS known WHERE known.id = batch.id)"
            )),
            lock: format!(
                "SELECT pg_advisory_xact_lock({})",
                (LOCK_CLASS << 32) | i64::from(oid)
            ),
            has_time_in_key,
            may_emit_messages: found.try_get("may_emit_messages")?,
        })
    }
}
