//! Checks for the fuzzer, which must hold for any input.

use crate::v1::state::document::Source;

/// Any bytes are a declared state that is the same after writing and reading, or get an error.
pub fn check_declared_state(bytes: &[u8]) {
    let write = |bytes: Vec<u8>| {
        let state = Source::decode(bytes).and_then(|source| source.parse());
        state.map(|state| serde_json::to_vec(&state).expect("a state can be written"))
    };
    if let Ok(written) = write(bytes.to_vec()) {
        assert_eq!(write(written.clone()), Ok(written));
    }
}
