//! Which errors of PostgreSQL a message can cause, and what the operator is told.

use std::error::Error as _;

use tokio_postgres::Error;
use tokio_postgres::error::{DbError, Severity, SqlState};

use crate::targets::retrying::Failure;

/// The beginnings of the SQLSTATEs that describe the server, also if they arise in a trigger.
const STATES_OF_SERVER: [&str; 9] = [
    "08",    // connection
    "25",    // state of the transaction, such as read-only
    "28",    // login
    "40",    // deadlock, serialization
    "53",    // disk, memory, connections
    "55P03", // lock timeout
    "57",    // cancellation, shutdown
    "58",    // input and output
    "XX",    // corruption
];

/// Unless they arise in a function, these say that the statement does not fit the schema or the role's rights.
const STATES_OF_STATEMENT: [&str; 2] = ["3F", "42"];

pub(super) fn failure_of(error: &Error) -> Failure {
    if error.as_db_error().is_some_and(may_be_about_row) {
        Failure::Refused(in_words(error))
    } else {
        Failure::Later(in_words(error))
    }
}

/// In doubt it may: the flow finds out whether other rows get through, whereas a repeated bad row would block the route.
fn may_be_about_row(error: &DbError) -> bool {
    let is_among = |states: &[&str]| states.iter().any(|it| error.code().code().starts_with(it));
    match error.routine() {
        _ if error.parsed_severity() != Some(Severity::Error) => false,
        // RAISE can name any SQLSTATE, and row-level security reports the SQLSTATE of a missing right.
        Some("exec_stmt_raise" | "ExecWithCheckOptions") => true,
        _ if is_among(&STATES_OF_SERVER) => false,
        _ => error.where_().is_some() || !is_among(&STATES_OF_STATEMENT),
    }
}

pub(super) fn in_words(error: &Error) -> String {
    let Some(told) = error.as_db_error() else {
        let causes = std::iter::successors(error.source(), |&cause| cause.source());
        let words = causes.fold(format!("PostgreSQL: {error}"), |all, cause| {
            format!("{all}: {cause}")
        });
        return if words.contains("UnknownIssuer") {
            words
                + "; name the CA certificate of the server or its provider with ca_file or sslrootcert"
        } else {
            words
        };
    };
    let advice = match *told.code() {
        _ if told.where_().is_some() => "",
        SqlState::UNDEFINED_TABLE => "; create the table, or set create_table = true",
        SqlState::INVALID_COLUMN_REFERENCE => "; the table needs UNIQUE (id) or UNIQUE (id, time)",
        SqlState::DATATYPE_MISMATCH | SqlState::CANNOT_COERCE
            if told.message().contains("COALESCE") =>
        {
            "; the column payload has just changed its type, or is not bytea, jsonb, json or text"
        }
        _ => "",
    };
    format!(
        "PostgreSQL: {} (SQLSTATE {}){advice}",
        told.message(),
        told.code().code()
    )
}
