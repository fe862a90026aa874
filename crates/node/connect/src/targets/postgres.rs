//! Inserts each batch with one statement in one transaction. Messages travel only as its parameters.

mod connection;
mod errors;
mod rows;
mod table;

use std::time::Duration;

use tokio::time::timeout;
use tokio_postgres::error::SqlState;
use tokio_postgres::{Client, Error};

use self::connection::Connection;
use self::errors::{failure_of, in_words};
use self::rows::{Rows, fresh_id};
use self::table::Table;
use super::Mapped;
use super::retrying::{Failure, Writer};
use crate::config::PostgresConfig;

const CONNECT_WITHIN: Duration = Duration::from_secs(15);
const WRITE_WITHIN: Duration = Duration::from_secs(60);

/// The settings belong to the transaction, because a pooler may give each one another connection.
/// - A commit that is not synced could lose rows whose messages are acknowledged. Stronger settings stay.
/// - A server that waits for a lock does not notice that its client has left, so each attempt would use up a connection.
/// - The transaction of a client that is cut off would keep its ids locked.
const SETTINGS: &str = "SET LOCAL lock_timeout = '10s'; SET LOCAL idle_in_transaction_session_timeout = '30s'; \
     SELECT set_config('synchronous_commit', 'on', true) WHERE current_setting('synchronous_commit') = 'off'";

const COLUMNS: &str = "seq bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY, id text UNIQUE, time timestamptz NOT NULL, \
     topic text NOT NULL, payload bytea NOT NULL, qos smallint NOT NULL, retain boolean NOT NULL, client_id text, \
     user_name text, properties jsonb";

pub(crate) struct Postgres {
    config: PostgresConfig,
    connection: Option<Connection>,
    /// `None` after a failure, because the operator may alter the table to correct it.
    table: Option<Table>,
}

/// How a transaction ends.
#[derive(Clone, Copy)]
enum Ending {
    Commit,
    Rollback,
}

impl Postgres {
    pub(crate) fn new(config: &PostgresConfig) -> Self {
        Self {
            config: config.clone(),
            connection: None,
            table: None,
        }
    }

    async fn open(&self) -> Result<(Connection, Table), Error> {
        let connection = Connection::open(&self.config).await?;
        let (client, name) = (&connection.client, &self.config.table);
        let table = match Table::read(client, name).await {
            Err(error)
                if self.config.creates_table
                    && error.code() == Some(&SqlState::UNDEFINED_TABLE) =>
            {
                let create = format!("CREATE TABLE IF NOT EXISTS {name} ({COLUMNS})");
                client.batch_execute(&create).await?;
                Table::read(client, name).await?
            }
            result => result?,
        };
        // An empty batch shows whether columns, index and rights are there.
        transact(client, &table, &[], Ending::Commit).await?;
        Ok((connection, table))
    }

    async fn attempt(&mut self, messages: &[&Mapped<'_>], ending: Ending) -> Result<(), Failure> {
        let later = |why: &str| Failure::Later(why.to_owned());
        // After any failure but a refusal, the connection stays taken: a new one may find a new primary.
        let connection = (self.connection.take())
            .ok_or_else(|| later("there is no connection to PostgreSQL"))?;
        let work = async {
            let table = match self.table.take() {
                Some(table) => table,
                None => (Table::read(&connection.client, &self.config.table).await)
                    .map_err(|error| Failure::Later(in_words(&error)))?,
            };
            (transact(&connection.client, &table, messages, ending).await)
                .map_err(|error| failure_of(&error))?;
            self.table = Some(table);
            Ok(())
        };
        let result = timeout(WRITE_WITHIN, work).await.map_err(|_| {
            Failure::Later(format!(
                "PostgreSQL has not committed within {} s",
                WRITE_WITHIN.as_secs()
            ))
        })?;
        if connection.has_skipped_standby() {
            return Err(later(
                "PostgreSQL has committed without its synchronous standby, because the wait was cancelled",
            ));
        }
        if !matches!(result, Err(Failure::Later(_))) {
            self.connection = Some(connection);
        }
        result
    }
}

impl Writer for Postgres {
    const BATCH_BYTES: usize = 4 << 20;
    const HAS_ROLLBACK: bool = true;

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
            let (connection, table) = opened.map_err(|error| in_words(&error))?;
            (self.connection, self.table) = (Some(connection), Some(table));
        }
        Ok(())
    }

    async fn write(&mut self, batch: &[Mapped<'_>], part: &mut Vec<usize>) -> Result<(), Failure> {
        let messages: Vec<_> = part.iter().map(|at| &batch[*at]).collect();
        self.attempt(&messages, Ending::Commit).await
    }

    /// Writing the message again would prove little, because PostgreSQL skips a known id before most of its checks.
    async fn rehearse(&mut self, batch: &[Mapped<'_>]) -> Result<(), Failure> {
        self.attempt(&Vec::from_iter(batch), Ending::Rollback).await
    }
}

async fn transact(
    client: &Client,
    table: &Table,
    messages: &[&Mapped<'_>],
    ending: Ending,
) -> Result<(), Error> {
    let result = match ending {
        Ending::Commit => commit(client, table, messages).await,
        Ending::Rollback => try_out(client, table, messages).await,
    };
    if result.is_err() {
        let _ = client.batch_execute("ROLLBACK").await; // If it fails, the connection has ended.
    }
    result
}

async fn commit(client: &Client, table: &Table, messages: &[&Mapped<'_>]) -> Result<(), Error> {
    // An index on id and time cannot recognise a message that comes again with another time.
    let looks_up_ids = table.has_time_in_key && messages.iter().any(|it| time_may_differ(it));
    let inserted = if looks_up_ids {
        // The lookup sees only what is committed, so these transactions take turns.
        let lock = &table.lock;
        let begin = format!("BEGIN ISOLATION LEVEL READ COMMITTED; {SETTINGS}; {lock}");
        client.batch_execute(&begin).await?;
        let rows = Rows::with_distinct_ids(messages);
        rows.insert(client, &table.insert_unknown_ids).await?
    } else {
        client.batch_execute(&format!("BEGIN; {SETTINGS}")).await?;
        Rows::of(messages).insert(client, &table.insert).await?
    };
    if let (0, Some(first)) = (inserted, messages.first()) {
        write_to_wal(client, table, first).await?;
    }
    client.batch_execute("COMMIT").await
}

fn time_may_differ(Mapped { message, .. }: &Mapped<'_>) -> bool {
    !message.has_time_of_id() && message.origin().id.is_some()
}

/// A commit waits for the disk and the synchronous standby only if its transaction has written to the WAL. The rows of
/// a repeated batch may come from a commit whose wait never ended, so a batch without new rows has to write something.
/// What is rolled back to a savepoint counts, and logical replication does not pass it on.
async fn write_to_wal(client: &Client, table: &Table, message: &Mapped<'_>) -> Result<(), Error> {
    // While a standby is down, the lock keeps each further attempt from leaving one more waiting process at the server.
    let savepoint = format!("{}; SAVEPOINT wal", table.lock);
    client.batch_execute(&savepoint).await?;
    if table.may_emit_messages {
        let emit = "SELECT pg_logical_emit_message(true, 'bifrust-connect', ''::text)";
        client.batch_execute(emit).await?;
    } else {
        // A row that another unique index refuses is in the WAL too.
        let id = fresh_id();
        let _ = Rows::trial(message, &id)
            .insert(client, &table.insert)
            .await;
    }
    client.batch_execute("ROLLBACK TO wal").await
}

async fn try_out(client: &Client, table: &Table, messages: &[&Mapped<'_>]) -> Result<(), Error> {
    client.batch_execute(&format!("BEGIN; {SETTINGS}")).await?;
    for message in messages {
        let id = fresh_id();
        let row = Rows::trial(message, &id);
        row.insert(client, &table.insert).await?;
    }
    client
        .batch_execute("SET CONSTRAINTS ALL IMMEDIATE; ROLLBACK")
        .await
}
