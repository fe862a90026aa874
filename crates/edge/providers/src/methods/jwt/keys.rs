//! Parses the keys that verify tokens: PEM, JWKS (RFC 7517) or a secret.

use std::io::ErrorKind;

use bifrust_tls_files::{KeyKind, PublicKey, public_keys};
use jsonwebtoken::jwk::Jwk;
use jsonwebtoken::{Algorithm, AlgorithmFamily, DecodingKey, DecodingKeyKind, Header};
use serde_json::Value;

use crate::text_file::decode_text;

/// Maximum number of keys. A token without a key id is tried with each one.
const KEYS_MAX: usize = 100;
/// Size of the smallest RSA modulus that is accepted, 2048 bits.
const RSA_BYTES_MIN: usize = 256;
/// Size of the shortest secret that RFC 7518 allows for HS256.
const SECRET_BYTES_MIN: usize = 32;
const SUPPORTED: &str = "RSA with 2048 to 8192 bits, P-256, P-384 or Ed25519";
const EMPTY_FILE: &str = "it is empty, like a file that is being written; add a key, or withdraw all keys of a \
                          running node with a file that has only a comment, such as \"# no keys\"";

/// A key, bound to the algorithms that it may verify.
pub(super) struct Key {
    pub(super) key: DecodingKey,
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
    pub(super) fn fits(&self, header: &Header) -> bool {
        let ids = self.id.as_ref().zip(header.kid.as_ref());
        self.algorithms.contains(&header.alg) && ids.is_none_or(|(own, named)| own == named)
    }
}

/// The size of a key in bytes.
fn size(key: &DecodingKey) -> usize {
    match key.kind() {
        DecodingKeyKind::SecretOrDer(bytes) => bytes.len(),
        DecodingKeyKind::RsaModulusExponent { n, .. } => n.len(),
    }
}

/// The key of HS256, HS384 and HS512.
pub(super) fn of_secret(secret: &str) -> Result<Vec<Key>, String> {
    if secret.contains("-----BEGIN") {
        return Err("the secret is a PEM text; use key_file for public keys".to_owned());
    }
    let key = DecodingKey::from_secret(secret.as_bytes()).map_err(|_| "the secret is empty")?;
    limited(Key::new(key, None).into_iter().collect())
}

/// The keys in a file, which has PEM or a JWKS. The list is empty if the file withdraws all keys.
pub(super) fn of_file(bytes: Vec<u8>) -> Result<Vec<Key>, String> {
    // Byte-order marks and the zeros of UTF-16 are not graphic.
    let Some(first) = bytes.iter().find(|byte| byte.is_ascii_graphic()) else {
        return Err(EMPTY_FILE.to_owned());
    };
    if *first == b'{' {
        let text = decode_text(bytes).map_err(|error| format!("line {}: {error}", error.line))?;
        return of_jwks(&text, true);
    }
    let found = public_keys(&bytes).map_err(|error| match error.kind() {
        ErrorKind::NotFound => format!(
            "it is neither PEM nor a JWKS with keys: {error}; the secret of HS256 goes into secret_file"
        ),
        _ => error.to_string(),
    })?;
    limited(found.iter().map(of_public_key).collect::<Result<_, _>>()?)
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
pub(super) fn of_jwks(text: &str, may_have_secrets: bool) -> Result<Vec<Key>, String> {
    let set: Value =
        serde_json::from_str(text).map_err(|error| format!("it is no valid JSON: {error}"))?;
    let all = (set["keys"].as_array()).ok_or("it is no JWKS, because it has no list \"keys\"")?;
    let keys: Vec<Key> = (all.iter().filter_map(of_jwk))
        .filter(|key| may_have_secrets || key.key.family() != AlgorithmFamily::Hmac)
        .collect();
    // With an empty list, an issuer withdraws all its keys.
    if keys.is_empty() && !all.is_empty() {
        return Err(format!("it has no signature key of the kinds {SUPPORTED}"));
    }
    limited(keys)
}

fn of_jwk(json: &Value) -> Option<Key> {
    if json["use"].as_str().is_some_and(|purpose| purpose != "sig") {
        return None;
    }
    let jwk: Jwk = serde_json::from_value(json.clone()).ok()?;
    let mut key = Key::new(DecodingKey::from_jwk(&jwk).ok()?, jwk.common.key_id)?;
    if let Some(name) = json["alg"].as_str() {
        let only: Algorithm = name.parse().ok()?;
        key.algorithms.retain(|algorithm| *algorithm == only);
    }
    (!key.algorithms.is_empty()).then_some(key)
}

fn limited(keys: Vec<Key>) -> Result<Vec<Key>, String> {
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
    Ok(keys)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn count(text: &str) -> Result<usize, String> {
        of_file(text.into()).map(|keys| keys.len())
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
    fn an_empty_key_file_is_an_error_that_says_how_to_withdraw_all_keys() {
        for text in ["", " \n", "\u{feff}"] {
            assert_eq!(count(text), Err(EMPTY_FILE.to_owned()), "{text:?}");
        }
    }
}
