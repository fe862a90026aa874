//! Inserts each batch with one statement in one transaction. Messages travel only as its parameters.

use std::error::Error as _;
use std::time::{Duration, SystemTime};

use tokio::task::JoinHandle;
use tokio::time::timeout;
use tokio_postgres::error::SqlState;
use tokio_postgres::types::{ToSql, Type};
use tokio_postgres::{Client, Error};
use tokio_postgres_rustls::MakeRustlsConnect;

use super::Mapped;
use super::retrying::{Failure, Writer};
use crate::config::PostgresConfig;
use crate::message::json::Properties;

const CONNECT_WITHIN: Duration = Duration::from_secs(15);
const WRITE_WITHIN: Duration = Duration::from_secs(60);

/// The settings belong to the transaction, because a pooler may give each one another connection.
/// - A commit that is not synced could lose rows whose messages are acknowledged. Stronger settings stay.
/// - A server that waits for a lock does not notice that its client has left, so each attempt would use up a connection.
/// - The transaction of a client that is cut off would keep its ids locked.
const BEGIN: &str = "BEGIN; SET LOCAL lock_timeout = '10s'; SET LOCAL idle_in_transaction_session_timeout = '30s'; \
     SELECT set_config('synchronous_commit', 'on', true) WHERE current_setting('synchronous_commit') = 'off'";

const COLUMNS: &str = "seq bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY, id text UNIQUE, time timestamptz NOT NULL, \
     topic text NOT NULL, payload bytea NOT NULL, qos smallint NOT NULL, retain boolean NOT NULL, client_id text, \
     user_name text, properties jsonb";

pub(crate) struct Postgres {
    config: PostgresConfig,
    insert: String,
    connection: Option<Connection>,
}

struct Connection {
    client: Client,
    task: JoinHandle<Result<(), Error>>,
}

impl Drop for Connection {
    /// Otherwise the task would wait for the answer to a statement that has timed out.
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Postgres {
    pub(crate) fn new(config: &PostgresConfig) -> Self {
        let insert = format!(
            "INSERT INTO {} (id, time, topic, payload, qos, retain, client_id, user_name, properties) \
             SELECT id, time, topic, payload, qos, retain, client_id, user_name, properties::jsonb \
             FROM unnest($1, $2, $3, $4, $5, $6, $7, $8, $9) WITH ORDINALITY \
             AS batch (id, time, topic, payload, qos, retain, client_id, user_name, properties, place) \
             ORDER BY place ON CONFLICT (id) DO NOTHING",
            config.table
        );
        Self {
            config: config.clone(),
            insert,
            connection: None,
        }
    }

    async fn open(&self) -> Result<Connection, Error> {
        let tls = MakeRustlsConnect::new(self.config.tls.clone());
        let (client, connection) = self.config.server.connect(tls).await?;
        let connection = Connection {
            client,
            task: tokio::spawn(connection),
        };
        let client = &connection.client;
        // An empty batch shows whether table, columns, index and rights are there.
        match Rows::default().insert(client, &self.insert).await {
            Err(error)
                if self.config.creates_table
                    && error.code() == Some(&SqlState::UNDEFINED_TABLE) =>
            {
                let create = format!(
                    "CREATE TABLE IF NOT EXISTS {} ({COLUMNS})",
                    self.config.table
                );
                client.batch_execute(&create).await?;
            }
            result => result?,
        }
        Ok(connection)
    }
}

impl Writer for Postgres {
    const BATCH_BYTES: usize = 4 << 20;

    async fn connect(&mut self) -> Result<(), String> {
        self.connection.take_if(|it| it.client.is_closed());
        if self.connection.is_none() {
            let late = |_| {
                format!(
                    "PostgreSQL has not answered within {} s",
                    CONNECT_WITHIN.as_secs()
                )
            };
            let opened = timeout(CONNECT_WITHIN, self.open()).await.map_err(late)?;
            self.connection = Some(opened.map_err(|error| in_words(&error))?);
        }
        Ok(())
    }

    async fn write(&mut self, batch: &[Mapped<'_>], part: &mut Vec<usize>) -> Result<(), Failure> {
        let Some(connection) = self.connection.take() else {
            return Err(Failure::Later(
                "there is no connection to PostgreSQL".to_owned(),
            ));
        };
        let (mut rows, now) = (Rows::default(), SystemTime::now());
        part.iter().for_each(|at| rows.push(&batch[*at], now));
        let written =
            match timeout(WRITE_WITHIN, rows.insert(&connection.client, &self.insert)).await {
                Ok(Ok(())) => Ok(()),
                Ok(Err(error)) if is_about_row(&error) => Err(Failure::Refused(in_words(&error))),
                // A new connection may find a new primary.
                Ok(Err(error)) => return Err(Failure::Later(in_words(&error))),
                Err(_) => {
                    return Err(Failure::Later(format!(
                        "PostgreSQL has not committed within {} s",
                        WRITE_WITHIN.as_secs()
                    )));
                }
            };
        self.connection = Some(connection);
        written
    }
}

/// A batch, as an array for each column.
#[derive(Default)]
struct Rows<'a> {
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

impl<'a> Rows<'a> {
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

    /// The statement has no name, so that it also works through a pooler.
    async fn insert(&self, client: &Client, statement: &str) -> Result<(), Error> {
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
        client.batch_execute(BEGIN).await?;
        if let Err(error) = client.execute_typed(statement, &columns).await {
            let _ = client.batch_execute("ROLLBACK").await; // If it fails, the connection has ended.
            return Err(error);
        }
        client.batch_execute("COMMIT").await
    }
}

/// Whether the values of a row are at fault. What would hit every row, such as a missing partition or a column without a
/// default, is the table's fault, and must not turn the whole queue into dead letters.
fn is_about_row(error: &Error) -> bool {
    let Some(error) = error.as_db_error() else {
        return false;
    };
    match error.code() {
        &SqlState::SEQUENCE_GENERATOR_LIMIT_EXCEEDED => false,
        &SqlState::RAISE_EXCEPTION | &SqlState::STATEMENT_TOO_COMPLEX => true,
        // An index entry that is too large has the name of the index, unless it is larger than a page.
        &SqlState::PROGRAM_LIMIT_EXCEEDED if error.file() == Some("indextuple.c") => true,
        code if code.code().starts_with("23") || *code == SqlState::PROGRAM_LIMIT_EXCEEDED => {
            error.constraint().is_some()
        }
        code => code.code().starts_with("22"),
    }
}

fn in_words(error: &Error) -> String {
    let Some(told) = error.as_db_error() else {
        let causes = std::iter::successors(error.source(), |&cause| cause.source());
        return causes.fold(format!("PostgreSQL: {error}"), |all, cause| {
            format!("{all}: {cause}")
        });
    };
    let advice = match *told.code() {
        SqlState::UNDEFINED_TABLE => "; create the table, or set create_table = true",
        SqlState::INVALID_COLUMN_REFERENCE => "; the column id needs a unique index",
        _ => "",
    };
    format!(
        "PostgreSQL: {} (SQLSTATE {}){advice}",
        told.message(),
        told.code().code()
    )
}
