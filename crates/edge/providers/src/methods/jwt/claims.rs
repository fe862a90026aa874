//! Reads a client's identity and its topic rules from the claims of a verified token.

use std::borrow::Cow;
use std::sync::{Arc, Once};
use std::time::SystemTime;

use bifrust_model::{ClientId, TenantName};
use serde_json::{Map, Value};

use super::TokenRules;
use crate::methods::{Identity, Rules, unix_time, user_name};

/// The claim in which tokens for EMQX have their rules. The issuer of such a token means to restrict it.
const FOREIGN_RULES: &str = "acl";

pub(in crate::methods) type Claims = Map<String, Value>;

/// The names of the claims that describe a client.
#[derive(Clone, Debug)]
pub struct ClaimNames {
    /// Its tenant; `None` for a method that belongs to one tenant.
    pub tenant: Option<String>,
    /// Its user.
    pub user: String,
    /// Its client identifier.
    pub client_id: String,
    /// Its rules for publishing; a token without them gets the default rules. `None` for the optional claim `publish`.
    pub publish: Option<String>,
    /// The same for subscribing.
    pub subscribe: Option<String>,
}

/// The topic rules of tokens that have none of their own.
#[derive(Clone, Debug, Default)]
pub struct DefaultRules {
    /// Those for publishing.
    pub publish: Vec<String>,
    /// Those for subscribing.
    pub subscribe: Vec<String>,
}

/// Logs the first token of a method whose rules are not found, for each direction.
pub(super) struct Notices {
    publish: Notice,
    subscribe: Notice,
}

struct Notice {
    method: String,
    /// `publish` or `subscribe`, which is also the default name of its claim.
    direction: &'static str,
    is_logged: Once,
}

impl Notices {
    /// For the method of a tenant, which must not write to the operator's log.
    pub(super) fn none() -> Self {
        let notices = Self::of_method("");
        notices.publish.is_logged.call_once(|| {});
        notices.subscribe.is_logged.call_once(|| {});
        notices
    }

    pub(super) fn of_method(name: &str) -> Self {
        let [publish, subscribe] = ["publish", "subscribe"].map(|direction| Notice {
            method: name.to_owned(),
            direction,
            is_logged: Once::new(),
        });
        Self { publish, subscribe }
    }
}

/// The identity in verified claims.
pub(super) fn identity(
    config: &TokenRules,
    claims: &Claims,
    notices: &Notices,
) -> Result<Identity, String> {
    let names = &config.claims;
    if let Some(name) = config
        .required
        .iter()
        .chain([&names.user])
        .find(|it| !has(claims, it))
    {
        return Err(format!("the token lacks the claim {name:?}"));
    }
    let DefaultRules { publish, subscribe } = &config.default_rules;
    let publish = rules(claims, names.publish.as_deref(), publish, &notices.publish)?;
    let subscribe = rules(
        claims,
        names.subscribe.as_deref(),
        subscribe,
        &notices.subscribe,
    )?;
    let rules = Rules::new(Some(&publish), Some(&subscribe));
    Ok(Identity {
        tenant: names.tenant.as_ref().map_or(Ok(None), |name| {
            claim(claims, name, |value| {
                TenantName::new(&text(value)?).map_err(|error| error.to_string())
            })
        })?,
        user: claim(claims, &names.user, |value| user_name(&text(value)?))?,
        client_id: claim(claims, &names.client_id, |value| {
            ClientId::new(&text(value)?).map_err(|error| error.to_string())
        })?,
        expires: claim(claims, "exp", time)?.map(|it| it + config.leeway),
        rules: Arc::new(rules.map_err(|error| format!("a rule of the token is invalid: {error}"))?),
        context: None,
    })
}

/// The time from which a token is valid.
pub(in crate::methods) fn not_before(claims: &Claims) -> Result<Option<SystemTime>, String> {
    claim(claims, "nbf", time)
}

/// A token with an audience is only for those that it names (RFC 7519, 4.1.3).
pub(in crate::methods) fn check_audience(claims: &Claims, own: Option<&str>) -> Result<(), String> {
    let named = claim(claims, "aud", |value| match value {
        Value::String(one) => Ok(vec![one.clone()]),
        several => list(several),
    })?;
    let named = named.unwrap_or_default();
    match own {
        Some(own) if !named.iter().any(|one| one == own) => {
            Err(format!("the token's audience (aud) is not {own:?}"))
        }
        None if !named.is_empty() => Err(
            "the token has an audience (aud); set the authenticator's key audience to accept it"
                .to_owned(),
        ),
        _ => Ok(()),
    }
}

/// The rules of one direction. A claim replaces the default rules, and so do the rules of another broker.
fn rules(
    claims: &Claims,
    named: Option<&str>,
    default: &[String],
    notice: &Notice,
) -> Result<Vec<String>, String> {
    let name = named.unwrap_or(notice.direction);
    if find(claims, name).is_some() {
        // Some languages write an empty list as null.
        return Ok(claim(claims, name, list)?.unwrap_or_default());
    }
    let has_foreign_rules =
        named.is_none() && find(claims, FOREIGN_RULES).is_some_and(|it| !it.is_null());
    if !has_foreign_rules && (named.is_none() || !default.is_empty()) {
        return Ok(default.to_vec());
    }
    notice.is_logged.call_once(|| {
        let (method, direction) = (&notice.method, notice.direction);
        tracing::warn!(
            method,
            "a token lacks the claim {name:?}, so it may {direction} to no topic; if its rules are in another \
             claim, name that in {direction}_claim. Further such tokens are not logged"
        );
    });
    Ok(Vec::new())
}

/// The claim with this name, else the nested claim to which the name is a path, such as `acl.pub`. The names on that
/// path may have dots too, as in `https://example.com/mqtt.publish`.
pub(in crate::methods) fn find<'a>(claims: &'a Claims, name: &str) -> Option<&'a Value> {
    claims.get(name).or_else(|| {
        name.rmatch_indices('.').find_map(|(dot, _)| {
            let outer = claims.get(&name[..dot])?.as_object()?;
            find(outer, &name[dot + 1..])
        })
    })
}

/// Issuers write null or an empty text for an attribute that a user does not have.
fn is_set(value: &&Value) -> bool {
    !value.is_null() && **value != ""
}

fn has(claims: &Claims, name: &str) -> bool {
    find(claims, name).filter(is_set).is_some()
}

/// Parses a claim, if the token has it.
pub(in crate::methods) fn claim<T>(
    claims: &Claims,
    name: &str,
    parse: impl FnOnce(&Value) -> Result<T, String>,
) -> Result<Option<T>, String> {
    let parsed = find(claims, name).filter(is_set).map(parse).transpose();
    parsed.map_err(|error| format!("the claim {name:?} is invalid: {error}"))
}

/// A whole number counts as its digits. Larger numbers and fractions are rounded, so two of them could become one name.
pub(in crate::methods) fn text(value: &Value) -> Result<Cow<'_, str>, String> {
    match value {
        Value::String(text) => Ok(text.into()),
        Value::Number(number) if !number.is_f64() => Ok(number.to_string().into()),
        _ => Err("it is neither a text nor a whole number".to_owned()),
    }
}

pub(in crate::methods) fn time(value: &Value) -> Result<SystemTime, String> {
    (value.as_f64().map(unix_time)).ok_or_else(|| "it is no number".to_owned())
}

fn list(value: &Value) -> Result<Vec<String>, String> {
    serde_json::from_value(value.clone()).map_err(|_| "it is no list of texts".to_owned())
}
