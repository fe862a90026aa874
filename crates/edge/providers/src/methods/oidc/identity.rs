//! What the issuer says about a person or a program.

use std::borrow::Cow;

use serde_json::Value;

use crate::methods::jwt::claims::{Claims, claim, find, text};
use crate::methods::short;

/// Maximum size of the claim `sub` (OpenID Connect Core, 2).
const SUBJECT_BYTES_MAX: usize = 255;

/// The claims of a verified token, or of the UserInfo endpoint.
#[derive(Clone, Debug)]
pub struct Identity {
    subject: String,
    claims: Claims,
}

impl Identity {
    /// Fails without a usable claim `sub`.
    pub fn new(claims: Claims) -> Result<Self, String> {
        let subject = claim(&claims, "sub", |value| {
            let subject = text(value)?;
            if subject.len() > SUBJECT_BYTES_MAX || subject.contains(char::is_control) {
                return Err(format!(
                    "it has control characters, or more than {SUBJECT_BYTES_MAX} bytes"
                ));
            }
            Ok(subject.into_owned())
        })?;
        Ok(Self {
            subject: subject.ok_or("the token lacks the claim \"sub\"")?,
            claims,
        })
    }

    /// The claim `sub`, which the issuer never gives to somebody else.
    pub fn subject(&self) -> &str {
        &self.subject
    }

    /// A name for people to read. It may change, and need not be unique.
    pub fn name(&self) -> String {
        let names = ["preferred_username", "email"].into_iter();
        let mut names = names.filter_map(|name| self.claims.get(name)?.as_str());
        short(names.find(|name| !name.is_empty()).unwrap_or(&self.subject))
    }

    /// The value of a claim, the entries of its list, the names in its object, or the words of a scope. The name may be a path, such as `realm_access.roles`.
    pub fn values(&self, name: &str) -> Vec<Cow<'_, str>> {
        if name == "email" && !self.has_verified_email() {
            return Vec::new();
        }
        match find(&self.claims, name) {
            None => Vec::new(),
            Some(Value::Array(list)) => list.iter().filter_map(|it| text(it).ok()).collect(),
            Some(Value::Object(members)) => {
                let granted = members.iter().filter(|(_, value)| is_grant(value));
                granted.map(|(name, _)| name.as_str().into()).collect()
            }
            Some(Value::Bool(truth)) => vec![truth.to_string().into()],
            // RFC 8693, 4.2. A rule may also name the whole text.
            Some(Value::String(all)) if matches!(name, "scope" | "scp") && all.contains(' ') => {
                let words = all.split_ascii_whitespace().chain([all.as_str()]);
                words.map(Cow::Borrowed).collect()
            }
            Some(one) => text(one).into_iter().collect(),
        }
    }

    /// Why a claim has no values, as the end of a sentence about it.
    pub fn why_empty(&self, name: &str) -> &'static str {
        let is_elsewhere = self
            .claims
            .get("_claim_names")
            .is_some_and(|names| names.get(name).is_some());
        if is_elsewhere || (name == "groups" && self.claims.contains_key("hasgroups")) {
            "has too many values, so the issuer has left it out; let the issuer send only the groups of this application, \
             or use roles"
        } else if name == "email" && self.is_foreign_to_google() {
            "does not count, because the account belongs to neither Gmail nor a Google Workspace"
        } else if name == "email" && self.claims.contains_key(name) {
            "does not count, because email_verified is not true"
        } else if find(&self.claims, name).is_some_and(|it| it.is_number() || is_grant(it)) {
            "has a form that rules cannot match; let the issuer send a text or a list of texts"
        } else {
            "is missing or empty"
        }
    }

    /// Adds the claims that only `other` has. Nothing is added if it describes somebody else (Core, 5.3.2).
    pub fn complete(&mut self, other: Self) {
        if other.subject != self.subject {
            return;
        }
        // `email_verified` is about the address beside it.
        let has_other_email =
            (self.claims.get("email")).is_some_and(|own| Some(own) != other.claims.get("email"));
        for (name, value) in other.claims {
            if name != "email_verified" || !has_other_email {
                self.claims.entry(name).or_insert(value);
            }
        }
    }

    /// At many issuers, people can enter any address themselves.
    fn has_verified_email(&self) -> bool {
        (self.claims.get("email_verified")).is_some_and(|it| *it == true || *it == "true")
            && !self.is_foreign_to_google()
    }

    /// A private Google account stays verified for a company's address after the company has closed that mailbox.
    fn is_foreign_to_google(&self) -> bool {
        let text = |name| {
            self.claims
                .get(name)
                .and_then(Value::as_str)
                .unwrap_or_default()
        };
        text("iss").trim_start_matches("https://") == "accounts.google.com"
            && text("hd").is_empty()
            && !text("email").ends_with("@gmail.com")
    }
}

/// Whether the value of a member says that the person has its name as a role. Zitadel lists the role's organisations there.
fn is_grant(value: &Value) -> bool {
    match value {
        Value::Bool(truth) => *truth,
        Value::Object(members) => !members.is_empty(),
        Value::Array(list) => !list.is_empty(),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn rules_see_the_values_of_each_form_of_claim() {
        let claims = json!({
            "sub": "7",
            "urn:roles": {"admins": {"17": "example.test"}},
            "flags": {"on": true, "off": false, "none": null, "text": "false", "empty": {}},
            "is_admin": true,
            "scope": "read admin",
            "team": "not admin",
            "objects": [{"name": "admins"}],
        });
        let identity = Identity::new(serde_json::from_value(claims).unwrap()).unwrap();
        for (name, expected) in [
            ("urn:roles", &["admins"][..]),
            ("urn:roles.admins", &[]),
            ("urn:roles.admins.17", &["example.test"]),
            ("flags", &["on"]),
            ("is_admin", &["true"]),
            ("scope", &["read", "admin", "read admin"]),
            ("team", &["not admin"]),
            ("objects", &[]),
        ] {
            assert_eq!(identity.values(name), expected, "{name}");
        }
        assert!(identity.why_empty("objects").contains("cannot match"));
        assert!(identity.why_empty("other").contains("missing"));
    }
}
