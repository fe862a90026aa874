//! Turns the fields of a request into an object for the registry, and back.

use bifrust_model::TenantName;
use bifrust_registry::{Kind, Object, Target};
use bifrust_tls_files::without_private_keys;
use rustls::pki_types::DnsName;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::authority::changes::STRICT;
use crate::bans::Ban;
use crate::{BUILT_IN, Keyring, Objects, Opener, authority, binding, fields, join_rules, roles};

/// The fields of an object, by name.
pub type Fields = serde_json::Map<String, Value>;

/// The fields that are stored encrypted and never shown.
pub const SECRET_FIELDS: [&str; 3] = ["key", "secret", "token"];

/// What is shown for a secret. In a request, it keeps the secret.
pub const HIDDEN: &str = "(hidden)";

/// The fields with PEM that every viewer can read. People often keep a private key in the same file.
const PEM_FIELDS: [&str; 4] = ["certificate", "proof", "revocation_list", "ca"];

/// An object that can be stored.
pub struct Entered {
    /// The object.
    pub object: Object,
    /// The URL that it sends requests to, if that has changed.
    pub url: Option<String>,
}

/// Checks the name of an object, and returns it as it is stored.
pub fn check_name(kind: Kind, name: &str) -> Result<String, String> {
    match kind {
        Kind::Chain => Ok(String::new()),
        Kind::JoinRule => join_rules::check_filter(name),
        Kind::Host => {
            let host = name.trim_end_matches('.').to_ascii_lowercase();
            let is_valid = DnsName::try_from(host.as_str()).is_ok();
            let why = "a host is a name such as mqtt.example.com, in ASCII and without a port or a wildcard";
            is_valid.then_some(host).ok_or_else(|| why.to_owned())
        }
        Kind::Method if BUILT_IN.contains(&name) => Err(format!(
            "{name} is a built-in authenticator; choose another name"
        )),
        _ => match TenantName::new(name) {
            Ok(_) => Ok(name.to_owned()),
            Err(error) => Err(error.to_string().replacen(
                "a tenant name",
                &format!("a name for {}", kind.table()),
                1,
            )),
        },
    }
}

/// Whether objects of this kind work only with `self_service.enabled`. The nodes report how each of these objects fares.
pub fn needs_self_service(kind: Kind) -> bool {
    !matches!(kind, Kind::Ban | Kind::Role | Kind::JoinRule)
}

/// The fields of an object, with encrypted secrets.
pub fn stored_fields(object: &Object) -> Fields {
    bifrust_text::json::parse(object.json.as_bytes()).unwrap_or_default()
}

/// The fields of an object, with [`HIDDEN`] for its secrets.
pub fn shown_fields(object: &Object) -> Fields {
    let mut fields = without_secrets(object);
    if let Some(is_bound) = binding::shown(object.kind, &fields) {
        fields.insert(binding::FIELD.to_owned(), is_bound.into());
    }
    // A new authority is strict, so an export has to say that this one is not.
    if object.kind == Kind::Authority {
        fields.entry(STRICT).or_insert(Value::Bool(false));
    }
    fields
}

fn without_secrets(object: &Object) -> Fields {
    let mut fields = stored_fields(object);
    for field in SECRET_FIELDS {
        fields
            .entry(field)
            .and_modify(|value| *value = HIDDEN.into());
    }
    fields
}

/// Reads fields as their type. The error names the field, which serde does not do within a tagged enum.
pub(crate) fn parse<T: DeserializeOwned>(fields: &Fields) -> Result<T, String> {
    let only = |name: &str| {
        let some = fields.iter().filter(|it| it.0 == name || it.0 == "kind");
        T::deserialize(
            some.map(|(name, value)| (name.clone(), value.clone()))
                .collect::<Fields>(),
        )
        .err()
    };
    T::deserialize(fields).map_err(|error| {
        let mut names = ["kind"]
            .into_iter()
            .chain(fields.keys().map(String::as_str));
        let located = names.find_map(|name| Some(format!("{name}: {}", only(name)?)));
        located.unwrap_or_else(|| error.to_string())
    })
}

/// A request that lacks what every new object needs was probably meant for an existing object with a similar name.
fn check_creation(target: &Target, fields: &Fields) -> Result<(), String> {
    let (field, remedy) = match target.kind {
        Kind::Authority => ("certificate", "give its certificate and a proof"),
        Kind::Method => ("kind", "give jwt or http"),
        Kind::Sink => ("kind", "give webhook or topic"),
        _ => return Ok(()),
    };
    if fields.contains_key(field) {
        return Ok(());
    }
    Err(format!(
        "the tenant has no {} named {}; check the name. To create one, the field {field} is missing; {remedy}",
        target.kind.name(),
        target.name
    ))
}

/// Runs before nulls are dropped, so that the removal of a misspelt field is an error.
fn check_types(kind: Kind, all: &Fields) -> Result<(), String> {
    match kind {
        Kind::Method if !all.contains_key("kind") => {
            Err("the field kind is missing; give jwt or http".to_owned())
        }
        Kind::Sink if !all.contains_key("kind") => {
            Err("the field kind is missing; give webhook or topic".to_owned())
        }
        Kind::Host => parse::<fields::HostFields>(all).map(drop),
        Kind::Authority => parse::<fields::AuthorityFields>(all).map(drop),
        Kind::Method => parse::<fields::MethodFields>(all).map(drop),
        Kind::Sink => parse::<fields::SinkFields>(all).map(drop),
        Kind::Role => parse::<fields::TopicRoleFields>(all).map(drop),
        Kind::JoinRule => parse::<fields::JoinRuleFields>(all).map(drop),
        _ => Ok(()),
    }
}

impl Objects {
    /// Checks and encrypts the object that results from a request. Null removes a field. With `keeps_others`, fields that
    /// `given` leaves out stay, unless its field `kind` changes or the object is a ban. Takes up to some milliseconds.
    /// An authority has yet to be [completed](crate::StoredAuthorities::complete).
    pub fn enter(
        &self,
        target: &Target,
        given: &Fields,
        before: Option<&Object>,
        keeps_others: bool,
    ) -> Result<Entered, String> {
        let old = before.map(without_secrets).unwrap_or_default();
        let has_same_kind = given
            .get("kind")
            .is_none_or(|it| Some(it) == old.get("kind"));
        let mut fields = if keeps_others && has_same_kind && target.kind != Kind::Ban {
            old.clone()
        } else {
            Fields::new()
        };
        fields.extend(given.clone());
        if before.is_none() {
            check_creation(target, &fields)?;
        }
        check_types(target.kind, &fields)?;
        fields.retain(|_, value| !value.is_null());
        binding::settle(target.kind, &mut fields, before.map(|_| &old))?;
        // Applying an export changes nothing.
        if before.is_some()
            && !old.contains_key(STRICT)
            && fields.get(STRICT) == Some(&Value::Bool(false))
        {
            fields.remove(STRICT);
        }
        let max = target.kind.bytes_max();
        if object(target.kind, fields.clone()).json.len() > max {
            return Err(bifrust_registry::ChangeError::TooLarge(target.clone()).to_string());
        }
        if !needs_self_service(target.kind) {
            match target.kind {
                Kind::Role => roles::open(&fields).map(drop),
                Kind::JoinRule => join_rules::open(&fields).map(drop),
                _ => Ban::open(&fields).map(drop),
            }?;
            return Ok(Entered {
                object: object(target.kind, fields),
                url: None,
            });
        }
        let unchanged = before.filter(|_| fields == old).cloned();
        let entered = self
            .opener()
            .and_then(|opener| check_and_encrypt(opener, target, fields, before));
        let entered = entered.and_then(|entered| match (target.kind, &target.tenant) {
            (Kind::Authority, Some(tenant)) => self
                .check_unclaimed(tenant, &entered.object)
                .map(|()| entered),
            _ => Ok(entered),
        });
        // An object that has stopped working must not keep a document that names it from being applied.
        entered.or_else(|why| {
            unchanged
                .map(|object| Entered { object, url: None })
                .ok_or(why)
        })
    }
}

fn check_and_encrypt(
    opener: &Opener,
    target: &Target,
    mut fields: Fields,
    before: Option<&Object>,
) -> Result<Entered, String> {
    let old = before.map(stored_fields).unwrap_or_default();
    // Before all checks, which have to see exactly the text that is stored.
    drop_private_keys(&mut fields)?;
    reveal_kept_secrets(&opener.keyring, target, &mut fields, &old)?;
    opener.open(target, &fields)?;
    if target.kind == Kind::Method {
        crate::fallback::check(&fields, &old)?;
    }
    if let (Kind::Authority, Some(tenant)) = (target.kind, &target.tenant) {
        authority::check_proof(&parse(&fields)?, tenant)?;
    }
    for field in SECRET_FIELDS {
        if let Some(Value::String(text)) = fields.get_mut(field) {
            *text = opener.keyring.encrypt(target, field, text)?;
        }
    }
    let url = url_of(&fields)
        .filter(|url| Some(*url) != url_of(&old))
        .map(str::to_owned);
    Ok(Entered {
        url,
        object: object(target.kind, fields),
    })
}

fn url_of(fields: &Fields) -> Option<&str> {
    let has_keys = fields.contains_key("secret") || fields.contains_key("public_keys");
    let url = fields.get("url").or_else(|| fields.get("jwks_url"));
    url.or_else(|| fields.get("issuer").filter(|_| !has_keys))?
        .as_str()
}

fn drop_private_keys(fields: &mut Fields) -> Result<(), String> {
    for field in PEM_FIELDS {
        if let Some(Value::String(text)) = fields.get_mut(field)
            && text.contains("PRIVATE KEY")
        {
            *text = without_private_keys(text);
            if text.is_empty() {
                return Err(format!(
                    "{field}: it has only a private key, which does not belong into this field"
                ));
            }
        }
    }
    Ok(())
}

fn reveal_kept_secrets(
    keyring: &Keyring,
    target: &Target,
    fields: &mut Fields,
    old: &Fields,
) -> Result<(), String> {
    let has_same_server = ["url", "ca"]
        .iter()
        .all(|it| fields.get(*it) == old.get(*it));
    for field in SECRET_FIELDS {
        let Some(Value::String(text)) = fields.get_mut(field) else {
            continue;
        };
        let why = match old.get(field).and_then(Value::as_str) {
            _ if text.is_empty() => "it is empty; give it, or remove the field",
            _ if field != "key" && text.trim() != text => {
                "it begins or ends with white space; remove that"
            }
            _ if text != HIDDEN => continue,
            None => "there is none to keep; give the secret itself",
            // Otherwise an admin could have the token sent to a server of their own.
            Some(_) if field == "token" && !has_same_server => {
                "give it again, or remove it, when url or ca changes"
            }
            Some(stored) => {
                *text = keyring.decrypt(target, field, stored)?;
                continue;
            }
        };
        return Err(format!("{field}: {why}"));
    }
    Ok(())
}

/// The object with these fields, whose secrets are encrypted already.
pub fn object(kind: Kind, mut fields: Fields) -> Object {
    fields.sort_keys();
    Object {
        kind,
        json: Value::Object(fields).to_string().into(),
    }
}
