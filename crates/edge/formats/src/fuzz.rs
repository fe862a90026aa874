//! Checks for the fuzzer, which must hold for any input.

use crate::declared_state::Source;
use crate::room::Room;
use crate::user_table::{self, Format, HashOptions, Password, Writer};

/// Any bytes are a declared state that is the same after writing and reading, or get an error.
pub fn check_declared_state(bytes: &[u8]) {
    let write = |bytes: Vec<u8>| {
        let state = Source::decode(bytes, Room::unlimited()).and_then(|source| source.parse());
        state.map(|state| serde_json::to_vec(&state).expect("a state can be written"))
    };
    if let Ok(written) = write(bytes.to_vec()) {
        assert_eq!(write(written.clone()), Ok(written));
    }
}

/// Any bytes are a table of users that is the same after an export and an import, or get an error.
pub fn check_user_table(bytes: &[u8]) {
    let read = |bytes: Vec<u8>| {
        let rows = user_table::read(bytes, &HashOptions::default()).rows;
        let users = rows.into_iter().map(|row| {
            let mut user = bifrust_registry::User::default();
            row.set_lists(&mut user);
            if let Some(Password::Hash(hash)) = row.password {
                user.password_hash = hash;
            }
            (row.name, user)
        });
        users.collect::<Vec<_>>()
    };
    let users = read(bytes.to_vec());
    for format in [Format::Csv, Format::Json] {
        let mut writer = Writer::new(format, true);
        let lines: String = users
            .iter()
            .map(|(name, user)| writer.user(name, user))
            .collect();
        assert_eq!(read((writer.head() + &lines + writer.end()).into()), users);
    }
}
