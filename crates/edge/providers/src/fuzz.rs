//! Properties that must hold for any input: checks for the fuzz targets.

use crate::scram::{self, ScramVerifier};
use crate::{UserFile, placeholder_warning, tenant_of};

/// Checks a users file: parsed users can be written and parsed again without a change.
pub fn check_users(text: &str) {
    let file = UserFile::new("users.toml");
    let Ok(content) = file.parse(text) else {
        return;
    };
    let users = content.users;
    let written = file.format(&users).expect("users can be written");
    let again = file.parse(&written).expect("and read");
    assert_eq!(again.users, users);
    // Only the rules themselves can still cause a warning.
    let lists = users
        .iter()
        .flat_map(|it| [&it.publish, &it.subscribe, &it.acl]);
    let rules = lists.flatten().flatten();
    let is_doubtful = placeholder_warning(rules.map(String::as_str)).is_some();
    assert_eq!(again.warning.is_some(), is_doubtful, "{:?}", again.warning);
}

/// Checks how the user name of a CONNECT is split.
pub fn check_user_name(name: &str) {
    if let Some(found) = tenant_of(name, None) {
        let whole = format!("{}/{}", found.tenant, found.user);
        assert!(whole == name || found.user == name, "{name:?}: {found:?}");
    }
}

/// Checks both SCRAM messages of a client, separated by a zero byte.
pub fn check_scram(bytes: &[u8]) {
    let mut messages = bytes.splitn(2, |byte| *byte == 0);
    let mut message = || messages.next().unwrap_or_default();
    let (opening, answer) = (message(), message());
    let Ok(named) = scram::first(opening, None) else {
        return;
    };
    let unknown = ScramVerifier::of_unknown_user(&[7; 32], "default", "unknown");
    let name = format!("{}/{}", named.tenant, named.user);
    let name = name.replace('=', "=3D").replace(',', "=2C");
    let (challenge, pending) = named.challenge(&unknown, "ours");
    let kept = scram::Pending::decode(&pending.encode());
    assert_eq!(
        kept.as_ref(),
        Some(&pending),
        "a stored exchange is decoded unchanged"
    );
    assert!(
        pending.finish(answer, &unknown).is_err(),
        "no answer matches an unknown user"
    );
    let (nonce, _) = challenge.split_once("ours,s=").expect("ours is behind it");
    let again = format!("n,,n={name},{nonce}");
    // A long message may exceed the limit when its tenant is written out.
    if let Ok(again) = scram::first(again.as_bytes(), None) {
        assert_eq!(
            (again.tenant, again.user),
            (pending.tenant, pending.user),
            "read, written, read"
        );
    } else {
        assert!(opening.len() > 4000, "{again:?}");
    }
}
