//! Parses the keys that verify tokens: PEM, JWKS (RFC 7517) or a secret.

use std::io::ErrorKind;

use bifrust_tls_files::{KeyKind, PublicKey, public_keys};
use jsonwebtoken::{Algorithm, AlgorithmFamily, DecodingKey, DecodingKeyKind};
use serde_json::Value;

use super::token::{self, Header, Token, decode};
use crate::decode_text;
use crate::methods::short;

/// Maximum number of keys. A token without a key id is tried with each one.
const KEYS_MAX: usize = 100;
/// Maximum number of skipped keys that are reported.
const SKIPPED_NAMED_MAX: usize = 10;
/// Size of the smallest RSA modulus that is accepted, 2048 bits.
const RSA_BYTES_MIN: usize = 256;
/// Size of the shortest secret that RFC 7518 allows for HS256.
const SECRET_BYTES_MIN: usize = 32;
const SUPPORTED: &str = "RSA with 2048 to 8192 bits, P-256, P-384 or Ed25519";
pub(super) const EMPTY_FILE: &str = "it is empty; add a key";

/// The usable keys of a source.
#[derive(Default)]
pub(super) struct Found {
    pub(super) keys: Vec<Key>,
    /// What the operator should know about the source, such as the keys that are skipped.
    pub(super) warnings: Vec<String>,
}

/// A key, bound to the algorithms that it may verify.
pub(in crate::methods) struct Key {
    key: DecodingKey,
    id: Option<String>,
    algorithms: Vec<Algorithm>,
}

impl Key {
    /// `None` if the key has an unsupported curve or size.
    fn new(key: DecodingKey, id: Option<String>) -> Option<Self> {
        let algorithms = match (key.family(), size(&key)) {
            (AlgorithmFamily::Ec, 65) => vec![Algorithm::ES256],
            (AlgorithmFamily::Ec, 97) => vec![Algorithm::ES384],
            (AlgorithmFamily::Ed, 32)
            | (AlgorithmFamily::Rsa, RSA_BYTES_MIN..)
            | (AlgorithmFamily::Hmac, _) => key.family().algorithms().to_vec(),
            _ => return None,
        };
        Some(Self {
            key,
            id,
            algorithms,
        })
    }

    /// Whether this key may have signed a token with this header.
    fn fits(&self, header: &Header) -> bool {
        let ids = self.id.as_ref().zip(header.key_id.as_ref());
        self.algorithms.contains(&header.algorithm) && ids.is_none_or(|(own, named)| own == named)
    }
}

/// None of the keys has signed a token. The issuer may have new keys by now.
#[derive(Clone, Copy)]
pub(in crate::methods) struct Unsigned {
    pub(in crate::methods) has_fitting_key: bool,
}

impl Unsigned {
    pub(in crate::methods) fn why(self) -> &'static str {
        if self.has_fitting_key {
            "the token's signature is wrong"
        } else {
            "no key has the token's key id (kid) and algorithm"
        }
    }
}

pub(in crate::methods) fn check_signature(
    keys: &[Key],
    token: &Token<'_>,
    header: &Header,
) -> Result<(), Unsigned> {
    let mut fitting = keys.iter().filter(|key| key.fits(header)).peekable();
    let has_fitting_key = fitting.peek().is_some();
    let is_signed = fitting.any(|key| token.is_signed_by(&key.key, header.algorithm));
    is_signed.then_some(()).ok_or(Unsigned { has_fitting_key })
}

/// The size of a key in bytes.
fn size(key: &DecodingKey) -> usize {
    match key.kind() {
        DecodingKeyKind::SecretOrDer(bytes) => bytes.len(),
        DecodingKeyKind::RsaModulusExponent { n, .. } => n.len(),
    }
}

/// The key of HS256, HS384 and HS512.
pub(super) fn of_secret(secret: &str) -> Result<Found, String> {
    if secret.contains("-----BEGIN") {
        return Err("the secret is a PEM text; use key_file for public keys".to_owned());
    }
    let is_jwk = secret.trim_start().starts_with('{') && secret.contains("\"kty\"");
    let is_of_ssh = ["ssh-rsa ", "ssh-ed25519 ", "ecdsa-sha2-"]
        .iter()
        .any(|it| secret.starts_with(it));
    if is_jwk || is_of_ssh || bare_key(secret.as_bytes()).is_some() {
        return Err(
            "the secret is a public key or a JWK, so whoever knows it could sign tokens; use key_file for it".to_owned(),
        );
    }
    let key = DecodingKey::from_secret(secret.as_bytes()).map_err(|_| "the secret is empty")?;
    limited(Key::new(key, None).into_iter().collect())
}

/// The keys in a file, which has PEM or a JWKS. The list is empty if the file withdraws all keys.
pub(super) fn of_file(bytes: Vec<u8>) -> Result<Found, String> {
    // Byte-order marks and the zeros of UTF-16 are not graphic.
    let Some(first) = bytes.iter().find(|byte| byte.is_ascii_graphic()) else {
        return Err(EMPTY_FILE.to_owned());
    };
    if *first == b'{' {
        let text = decode_text(bytes).map_err(|error| format!("line {}: {error}", error.line))?;
        return of_jwks(&text, true);
    }
    let found = public_keys(&bytes).or_else(|error| {
        if error.kind() != ErrorKind::NotFound {
            return Err(error.to_string());
        }
        let text = decode_text(bytes).unwrap_or_default();
        let key = bare_key(text.as_bytes()).map(|key| vec![key]);
        key.ok_or_else(|| format!("it is neither PEM nor a JWKS with keys: {error}"))
    })?;
    limited(found.iter().map(of_public_key).collect::<Result<_, _>>()?)
}

/// The keys in a text that is no secret; at least one.
pub(super) fn of_public_text(text: &str) -> Result<Found, String> {
    if text.contains("PRIVATE KEY") || text.contains("\"d\"") || text.contains("\"oct\"") {
        return Err("it has a private key or a secret, which every viewer could read; give only public keys".to_owned());
    }
    let found = if text.trim().is_empty() {
        Found::default()
    } else {
        // A stored text can have the zero bytes of UTF-16, without a byte-order mark.
        of_file(text.replace('\0', "").into())?
    };
    Some(found)
        .filter(|it| !it.keys.is_empty())
        .ok_or_else(|| "it has no key".to_owned())
}

/// A public key or a certificate in Base64 without a BEGIN line, as the consoles of identity providers show them.
fn bare_key(text: &[u8]) -> Option<PublicKey> {
    PublicKey::of_der(&decode(text)?)
}

fn of_public_key(found: &PublicKey) -> Result<Key, String> {
    let key = match found.kind {
        KeyKind::Rsa => Some(DecodingKey::from_rsa_der(&found.bytes)),
        KeyKind::Ec => Some(DecodingKey::from_ec_der(&found.bytes)),
        KeyKind::Ed25519 => Some(DecodingKey::from_ed_der(&found.bytes)),
        KeyKind::Other => None,
    };
    let key = key.and_then(|key| Key::new(key, None));
    key.ok_or_else(|| format!("line {}: this key is not one of {SUPPORTED}", found.line))
}

/// The usable keys of a JWKS; others are skipped (RFC 7517, 5). A JWKS that anybody can fetch has no secrets.
pub(super) fn of_jwks(text: &str, may_have_secrets: bool) -> Result<Found, String> {
    let set: Value = bifrust_text::json::parse(text.as_bytes())
        .map_err(|error| format!("it is no valid JSON: {error}"))?;
    let all = (set["keys"].as_array()).ok_or("it is no JWKS, because it has no list \"keys\"")?;
    let (mut keys, mut warnings) = (Vec::new(), Vec::new());
    let has_other_purpose = !all.iter().all(is_for_encryption);
    for (index, json) in all.iter().enumerate() {
        match of_jwk(json, may_have_secrets) {
            Ok(key) => keys.push(key),
            // Nothing is wrong with an issuer that has such a key too, as Keycloak does.
            Err(_) if has_other_purpose && is_for_encryption(json) => {}
            Err(why) if warnings.len() < SKIPPED_NAMED_MAX => {
                let id = token::key_id(json).map(|id| format!(" (kid {:?})", short(&id)));
                let (number, id) = (index + 1, id.unwrap_or_default());
                warnings.push(format!("key {number}{id} is skipped: {why}"));
            }
            Err(_) => {}
        }
    }
    // With an empty list, an issuer withdraws all its keys.
    if keys.is_empty() && !all.is_empty() {
        let skipped = warnings.join("; ");
        return Err(format!(
            "it has no signature key of the kinds {SUPPORTED}: {skipped}"
        ));
    }
    Ok(Found {
        warnings,
        ..limited(keys)?
    })
}

fn is_for_encryption(key: &Value) -> bool {
    let mut operations = key["key_ops"].as_array().into_iter().flatten();
    let algorithm = key["alg"].as_str().unwrap_or_default();
    key["use"] == "enc"
        || operations.any(|it| it == "encrypt" || it == "wrapKey")
        || algorithm.starts_with("RSA-OAEP")
        || algorithm.starts_with("ECDH-ES")
}

/// The error names the member at fault.
fn of_jwk(json: &Value, may_have_secrets: bool) -> Result<Key, String> {
    let text = |name: &str| json[name].as_str().filter(|text| !text.is_empty());
    let unusable = |name: &str| format!("its \"{name}\" is {}", short(&json[name].to_string()));
    if text("use").is_some_and(|purpose| purpose != "sig") {
        return Err(unusable("use") + ", not \"sig\"");
    }
    // RFC 7517, 4.3. Some issuers write an empty list for no limit.
    let operations = json["key_ops"].as_array().filter(|all| !all.is_empty());
    if operations.is_some_and(|all| all.iter().all(|it| it != "verify"))
        || text("key_ops").is_some_and(|only| only != "verify")
    {
        return Err(unusable("key_ops") + ", without \"verify\"");
    }
    let bytes = |name: &str| {
        let bytes = text(name).and_then(|text| decode(text.as_bytes()));
        bytes.ok_or_else(|| format!("its \"{name}\" is missing or no Base64"))
    };
    // Some issuers add a zero for the sign before a number, and others drop leading zeros.
    let number = |name: &str, len: usize| {
        let digits = bytes(name)?.into_iter().skip_while(|byte| *byte == 0);
        let digits: Vec<u8> = digits.collect();
        Ok::<_, String>([vec![0; len.saturating_sub(digits.len())], digits].concat())
    };
    let point = |len| Ok::<_, String>([vec![4], number("x", len)?, number("y", len)?].concat());
    let (key, sized_by) = match (text("kty"), text("crv")) {
        _ if ["n", "x", "k"].map(text) == [None; 3] && !json["x5c"].is_null() => {
            let first = json["x5c"][0].as_str().or_else(|| text("x5c"));
            let found = first.and_then(|text| bare_key(text.as_bytes()));
            let found = found.ok_or("its \"x5c\" does not begin with a certificate")?;
            (of_public_key(&found).ok().map(|it| it.key), "x5c")
        }
        (Some("RSA"), _) => {
            let (n, e) = (number("n", 0)?, number("e", 0)?);
            (Some(DecodingKey::from_rsa_raw_components(&n, &e)), "n")
        }
        (Some("EC"), Some("P-256")) => (Some(DecodingKey::from_ec_der(&point(32)?)), "x"),
        (Some("EC"), Some("P-384")) => (Some(DecodingKey::from_ec_der(&point(48)?)), "x"),
        (Some("OKP"), Some("Ed25519")) => (Some(DecodingKey::from_ed_der(&bytes("x")?)), "x"),
        (Some("EC" | "OKP"), _) => return Err(unusable("crv")),
        (Some("oct"), _) if may_have_secrets => (DecodingKey::from_secret(&bytes("k")?).ok(), "k"),
        _ => return Err(unusable("kty")),
    };
    let key = key.and_then(|key| Key::new(key, token::key_id(json)));
    let mut key =
        key.ok_or_else(|| format!("its \"{sized_by}\" has a kind or size that is not supported"))?;
    if let Some(name) = text("alg") {
        let only = token::algorithm(name);
        key.algorithms.retain(|algorithm| Some(*algorithm) == only);
    }
    if key.algorithms.is_empty() {
        return Err(unusable("alg") + ", which this key cannot verify");
    }
    Ok(key)
}

fn limited(keys: Vec<Key>) -> Result<Found, String> {
    if keys.len() > KEYS_MAX {
        return Err(format!("it has more than {KEYS_MAX} keys"));
    }
    let is_weak =
        |key: &DecodingKey| key.family() == AlgorithmFamily::Hmac && size(key) < SECRET_BYTES_MIN;
    if keys.iter().any(|key| is_weak(&key.key)) {
        return Err(format!(
            "a secret is shorter than {SECRET_BYTES_MIN} bytes, so it may be guessed from a token; use a longer one"
        ));
    }
    Ok(Found {
        keys,
        warnings: Vec::new(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn count(text: &str) -> Result<usize, String> {
        of_file(text.into()).map(|found| found.keys.len())
    }

    #[test]
    fn a_key_file_with_only_comments_withdraws_all_keys() {
        for text in ["#", "# all retired\n", "\u{feff}# one\r\n\r\n  # two\r\n"] {
            assert_eq!(count(text), Ok(0), "{text:?}");
        }
        for text in ["# keys\n-----BEG", "text\n# comment\n"] {
            assert!(count(text).is_err(), "{text:?}");
        }
    }

    #[test]
    fn a_key_whose_operations_lack_verify_is_skipped() {
        for (operations, is_used) in [
            (r#"["sign","verify"]"#, true),
            ("[]", true),
            ("null", true),
            (r#"["sign"]"#, false),
            (r#""encrypt""#, false),
        ] {
            let x = "A".repeat(43);
            let key =
                format!(r#"{{"kty":"OKP","crv":"Ed25519","x":"{x}","key_ops":{operations}}}"#);
            match count(&format!(r#"{{"keys":[{key}]}}"#)) {
                Ok(count) => assert!(is_used && count == 1, "{operations}"),
                Err(why) => assert!(!is_used && why.contains("key_ops"), "{why}"),
            }
        }
    }

    #[test]
    fn an_empty_key_file_is_an_error() {
        for text in ["", " \n", "\u{feff}"] {
            assert_eq!(count(text), Err(EMPTY_FILE.to_owned()), "{text:?}");
        }
    }
}
