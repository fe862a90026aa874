//! Reads a client's identity and its topic rules from the claims of a verified token.

use std::sync::{Arc, Once};

use bifrust_model::{ClientId, TenantName};
use serde_json::{Map, Value};

use super::JwtConfig;
use crate::methods::{Identity, Rules, unix_time, user_name};

/// The claim in which tokens for EMQX have their rules. The issuer of such a token means to restrict it.
const FOREIGN_RULES: &str = "acl";

pub(super) type Claims = Map<String, Value>;

/// The names of the claims that describe a client.
#[derive(Clone, Debug)]
pub struct ClaimNames {
    /// Its tenant.
    pub tenant: String,
    /// Its user.
    pub user: String,
    /// Its client identifier.
    pub client_id: String,
    /// Its rules for publishing; a token without them may not publish. `None` for the optional claim `publish`.
    pub publish: Option<String>,
    /// The same for subscribing.
    pub subscribe: Option<String>,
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
    config: &JwtConfig,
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
    let rules = Rules::new(
        rules(claims, names.publish.as_deref(), &notices.publish)?.as_deref(),
        rules(claims, names.subscribe.as_deref(), &notices.subscribe)?.as_deref(),
    );
    let seconds = |value: &Value| value.as_f64().ok_or_else(|| "it is no number".to_owned());
    Ok(Identity {
        tenant: claim(claims, &names.tenant, |value| {
            TenantName::new(text(value)?).map_err(|error| error.to_string())
        })?,
        user: claim(claims, &names.user, |value| user_name(text(value)?))?,
        client_id: claim(claims, &names.client_id, |value| {
            ClientId::new(text(value)?).map_err(|error| error.to_string())
        })?,
        expires: claim(claims, "exp", seconds)?.map(|it| unix_time(it) + config.leeway),
        rules: Arc::new(rules.map_err(|error| format!("a rule of the token is invalid: {error}"))?),
        context: None,
    })
}

/// The rules of one direction; `None` permits all topics. Rules that should be there and are not found permit nothing,
/// so that a wrong name in the config cannot open all topics.
fn rules(
    claims: &Claims,
    named: Option<&str>,
    notice: &Notice,
) -> Result<Option<Vec<String>>, String> {
    let name = named.unwrap_or(notice.direction);
    let found = claim(claims, name, list)?;
    if found.is_some() || (named.is_none() && !has(claims, FOREIGN_RULES)) {
        return Ok(found);
    }
    notice.is_logged.call_once(|| {
        let (method, direction) = (&notice.method, notice.direction);
        tracing::warn!(
            method,
            "a token lacks the claim {name:?}, so it may {direction} to no topic; if its rules are in another \
             claim, name that in {direction}_claim. Further such tokens are not logged"
        );
    });
    Ok(Some(Vec::new()))
}

/// The claim with this name, else the nested claim to which the name is a path, such as `acl.pub`. The names on that
/// path may have dots too, as in `https://example.com/mqtt.publish`.
fn find<'a>(claims: &'a Claims, name: &str) -> Option<&'a Value> {
    claims.get(name).or_else(|| {
        name.rmatch_indices('.').find_map(|(dot, _)| {
            let outer = claims.get(&name[..dot])?.as_object()?;
            find(outer, &name[dot + 1..])
        })
    })
}

fn has(claims: &Claims, name: &str) -> bool {
    find(claims, name).is_some_and(|value| !value.is_null())
}

/// Parses a claim, if the token has it.
fn claim<T>(
    claims: &Claims,
    name: &str,
    parse: impl FnOnce(&Value) -> Result<T, String>,
) -> Result<Option<T>, String> {
    let parsed = find(claims, name).map(parse).transpose();
    parsed.map_err(|error| format!("the claim {name:?} is invalid: {error}"))
}

fn text(value: &Value) -> Result<&str, String> {
    value.as_str().ok_or_else(|| "it is no text".to_owned())
}

fn list(value: &Value) -> Result<Vec<String>, String> {
    serde_json::from_value(value.clone()).map_err(|_| "it is no list of texts".to_owned())
}
