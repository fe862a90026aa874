//! What a rule means, written level by level, and inputs with which tests compare the search to that.

use bifrust_model::{ClientId, ClientInfo, Protocol, TenantName};
use proptest::prelude::*;
use proptest::sample::select;

/// A level whose end the search looks up in a table.
const LONG: &str = "aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa";

/// Whether the rule covers the topic or filter.
pub(crate) fn covers(rule: &str, client: &ClientInfo, asked: &str) -> bool {
    let first = rule.split('/').next().unwrap_or_default();
    if asked.starts_with('$') && first.replace("%%", "").contains(['+', '#', '%']) {
        return false;
    }
    let mut asked_levels = asked.split('/');
    for level in rule.split('/') {
        match (level, asked_levels.next()) {
            ("#", _) => return true,
            (_, None | Some("#")) => return false,
            ("+", Some(_)) => {}
            (_, Some("+")) => return false,
            (level, name) if spell(level, client).as_deref() == name => {}
            _ => return false,
        }
    }
    asked_levels.next().is_none()
}

fn spell(level: &str, client: &ClientInfo) -> Option<String> {
    let (mut text, mut chars) = (String::new(), level.chars());
    while let Some(char) = chars.next() {
        match (char == '%').then(|| chars.next().expect("the rule is valid")) {
            Some('c') => text += client.client.as_str(),
            Some('u') => text += client.user.as_deref().filter(|user| !user.is_empty())?,
            _ => text.push(char),
        }
    }
    Some(text)
}

pub(crate) fn named(id: &str, user: Option<&str>) -> ClientInfo {
    ClientInfo::new(
        TenantName::new("t").expect("a valid name"),
        user.map(Into::into),
        ClientId::new(id).expect("tests use valid identifiers"),
        None,
        Protocol::V5,
    )
}

pub(crate) fn client() -> impl Strategy<Value = ClientInfo> {
    let id = select(&["a", "a", "aa", "é", "+", "#", "a/a", "$a", LONG][..]);
    let user = select(&["a", "a", "é", "", "+", "#", "a/a", "$"][..]);
    (id, prop::option::of(user)).prop_map(|(id, user)| named(id, user))
}

pub(crate) fn rule() -> impl Strategy<Value = String> {
    const LEVELS: &[&str] = &[
        "a", "a", "+", "+", "", "aa", "é", "$a", "%c", "%u", "%c%u", "a%c", "%ua", "$%c", "$a%u",
        "%%c", LONG,
    ];
    let levels = prop::collection::vec(select(LEVELS), 0..4);
    (levels, any::<bool>()).prop_map(|(mut levels, has_rest)| {
        if has_rest || levels.join("/").is_empty() {
            levels.push("#");
        }
        levels.join("/")
    })
}

/// Topics and filters, also invalid ones.
pub(crate) fn asked() -> impl Strategy<Value = String> {
    const LEVELS: &[&str] = &[
        "a", "a", "a", "aa", "aaa", "", "é", "$a", "$aa", "%c", "+", "#", "a+", "#a", LONG,
    ];
    prop::collection::vec(select(LEVELS), 1..5).prop_map(|levels| levels.join("/"))
}
