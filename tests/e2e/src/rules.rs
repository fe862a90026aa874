//! Topic rules for the clients of tests that are not about rights.

use serde_json::{Value, json};

/// What `--all-topics` gives in each direction.
pub const ALL_TOPICS: [&str; 4] = ["#", "$SYS/#", "$events/#", "$connect/#"];

/// The fields of a user, a CA or an authenticator, with [`ALL_TOPICS`] in both directions.
pub fn with_all_topics(mut fields: Value) -> Value {
    for direction in ["publish", "subscribe"] {
        fields[direction] = json!(ALL_TOPICS);
    }
    fields
}

/// The fields of a user with this password and all topics.
pub fn open_user(password: &str) -> Value {
    with_all_topics(json!({"password": password}))
}

/// The lines of TOML that give all topics to a user in a users file, or to the clients of an authenticator.
pub fn all_topics_toml() -> String {
    format!("publish = {ALL_TOPICS:?}\nsubscribe = {ALL_TOPICS:?}\n")
}
