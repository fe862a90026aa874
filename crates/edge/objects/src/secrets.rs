//! Encrypts the secrets in objects, with keys that are neither in the registry nor in backups.

use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bifrust_registry::{Object, Target};
use bifrust_text::text_file::{decode_text, read_small};
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};

use crate::{Fields, SECRET_FIELDS, stored_fields};

/// Minimum length of a key in its file.
const KEY_CHARS_MIN: usize = 32;

/// The keys of a node. The first one encrypts, and all decrypt.
#[derive(Default)]
pub struct Keyring(Vec<Key>);

struct Key {
    cipher: LessSafeKey,
    of_nonces: [u8; 32],
}

impl Keyring {
    /// Reads a file with one key per line. Without a file, there is no key.
    pub fn read(path: Option<&Path>) -> Result<Self, String> {
        let Some(path) = path else {
            return Ok(Self::default());
        };
        let read = || {
            let bytes = std::fs::File::open(path)
                .and_then(read_small)
                .map_err(|error| format!("it cannot be read: {error}"))?;
            Self::parse(
                &decode_text(bytes).map_err(|error| format!("line {}: {error}", error.line))?,
            )
        };
        read().map_err(|why| format!("self_service.key_file: {}: {why}", path.display()))
    }

    fn parse(text: &str) -> Result<Self, String> {
        const ADVICE: &str = "make a key with: openssl rand -base64 32";
        let lines = (1..).zip(
            text.lines()
                .flat_map(|line| line.split('\r'))
                .map(str::trim),
        );
        let keys = lines.filter(|(_, line)| !line.is_empty() && !line.starts_with('#')).map(|(number, line)| {
            if line.len() < KEY_CHARS_MIN || line.contains(char::is_whitespace) {
                return Err(format!("line {number}: a key has at least {KEY_CHARS_MIN} characters, and no space; {ADVICE}"));
            }
            let derive = |purpose| blake3::derive_key(purpose, line.as_bytes());
            let cipher = UnboundKey::new(&CHACHA20_POLY1305, &derive("bifrust secrets of tenants v1"));
            Ok(Key {
                cipher: LessSafeKey::new(cipher.expect("it takes 32 bytes")),
                of_nonces: derive("bifrust nonces of secrets v1"),
            })
        });
        let keys: Vec<_> = keys.collect::<Result<_, _>>()?;
        if keys.is_empty() {
            return Err(format!("it has no key; {ADVICE}"));
        }
        Ok(Self(keys))
    }

    /// The nonce is a keyed hash of the secret and its place. So the same secret has the same result there, and entering it
    /// again is no change.
    pub(crate) fn encrypt(
        &self,
        target: &Target,
        field: &str,
        secret: &str,
    ) -> Result<String, String> {
        let key = self.0.first().ok_or_else(|| {
            format!("{field}: this node cannot store secrets until the operator sets self_service.key_file")
        })?;
        let (place, mut bytes) = (place(target, field), secret.as_bytes().to_vec());
        let hash = blake3::keyed_hash(&key.of_nonces, &[place.as_bytes(), &bytes].concat());
        let nonce: [u8; NONCE_LEN] = std::array::from_fn(|at| hash.as_bytes()[at]);
        (key.cipher.seal_in_place_append_tag(
            Nonce::assume_unique_for_key(nonce),
            Aad::from(place),
            &mut bytes,
        ))
        .map_err(|_| format!("{field}: it is too long"))?;
        Ok(STANDARD.encode([&nonce[..], &bytes].concat()))
    }

    pub(crate) fn decrypt(
        &self,
        target: &Target,
        field: &str,
        stored: &str,
    ) -> Result<String, String> {
        let (place, bytes) = (
            place(target, field),
            STANDARD.decode(stored).unwrap_or_default(),
        );
        let decrypted = self.0.iter().find_map(|key| {
            let (nonce, rest) = bytes.split_first_chunk()?;
            let (nonce, mut rest) = (Nonce::assume_unique_for_key(*nonce), rest.to_vec());
            let secret = key
                .cipher
                .open_in_place(nonce, Aad::from(&place), &mut rest)
                .ok()?;
            String::from_utf8(secret.to_vec()).ok()
        });
        decrypted.ok_or_else(|| {
            format!("its {field} has to be entered again, because self_service.key_file lacks the key that encrypted it")
        })
    }

    /// The fields of a stored object, with its secrets in plain text.
    pub(crate) fn plain_fields(&self, target: &Target, object: &Object) -> Result<Fields, String> {
        let mut fields = stored_fields(object);
        let secrets: Vec<_> = SECRET_FIELDS
            .into_iter()
            .filter(|it| fields.contains_key(*it))
            .collect();
        let together = |why| {
            if secrets.len() > 1 {
                format!("{why}; give {} together", secrets.join(" and "))
            } else {
                why
            }
        };
        for (field, value) in fields
            .iter_mut()
            .filter(|it| SECRET_FIELDS.contains(&it.0.as_str()))
        {
            *value = self
                .decrypt(target, field, value.as_str().unwrap_or_default())
                .map_err(together)?
                .into();
        }
        Ok(fields)
    }

    /// Identifies the keys to other nodes, in the order of the file.
    pub(crate) fn fingerprints(&self) -> Vec<String> {
        let all = self.0.iter().map(|key| blake3::hash(&key.of_nonces));
        all.map(|hash| hash.to_string()).collect()
    }

    /// What to tell the operator if these keys cannot decrypt the secrets of an object.
    pub fn warning(&self, target: &Target, object: &Object) -> Option<String> {
        (self.plain_fields(target, object).err()).map(|why| format!("{target}: {why}"))
    }
}

/// Binds a secret to its field. It has the tenant's name and not its number, which a restore changes.
fn place(target: &Target, field: &str) -> String {
    let tenant = target.tenant.as_ref().map_or("", |it| it.as_str());
    format!(
        "{tenant}\0{}\0{}\0{field}\0",
        target.kind as u8, target.name
    )
}

#[cfg(test)]
mod tests {
    use bifrust_model::TenantName;
    use bifrust_registry::Kind;

    use super::*;

    #[test]
    fn a_secret_opens_only_in_its_place_and_with_its_key() {
        let sink = |tenant| Target::new(Some(&TenantName::new(tenant).unwrap()), Kind::Sink, "s");
        let (old, new) = ("o".repeat(32), "n".repeat(32));
        let keys = |text: &str| Keyring::parse(text).unwrap();
        let stored = keys(&old).encrypt(&sink("a"), "token", "plain").unwrap();
        let both = keys(&format!("# keys\r\n{new}\r\n\r\n {old} "));
        assert_eq!(both.decrypt(&sink("a"), "token", &stored).unwrap(), "plain");
        assert!(both.decrypt(&sink("b"), "token", &stored).is_err());
        assert!(both.decrypt(&sink("a"), "secret", &stored).is_err());
        assert!(keys(&new).decrypt(&sink("a"), "token", &stored).is_err());
        let other = keys(&old).encrypt(&sink("a"), "token", "plaim").unwrap();
        assert_ne!(stored[..16], other[..16], "the nonces");
    }

    #[test]
    fn a_weak_key_is_refused_with_its_line() {
        assert!(
            Keyring::parse("\nshort")
                .err()
                .unwrap()
                .starts_with("line 2")
        );
        assert!(Keyring::parse("# none").err().unwrap().contains("no key"));
    }
}
