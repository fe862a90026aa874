//! Turns a password hash of EMQX into the form that the registry stores.
//!
//! EMQX keeps a hash in hex, and its salt as a text whose characters are the bytes of the salt. The algorithm is in its
//! config, so a file does not say which one it is. Only a hash of bcrypt describes itself.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use bifrust_providers::check_imported_hash;
use serde::Deserialize;
use utoipa::{IntoParams, ToSchema};

use super::{Password, Remarks, foreign};

const NO_SALT_POSITION: &str = "the file does not say whether the salt stands before or after the password; give the \
     salt position `prefix` or `suffix` (--salt-position), as in EMQX's `password_hash_algorithm.salt_position`. For PBKDF2, give the \
     algorithm and the iterations instead (--algorithm, --iterations)";

const UNSUPPORTED: &str =
    "this hash is damaged, or of a kind that cannot be imported; give this user a new password";

const UNUSED_SALT: &str = "the file has salts, but the salt position `disable` ignores them; if EMQX uses the salts, the \
     passwords will not match";

const MISSING_SALT: &str = "a salt position is given, but some hashes have no salt; if their salts were lost, these \
     passwords will not match";

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
enum Algorithm {
    Sha256,
    Sha512,
    Bcrypt,
    Pbkdf2Sha1,
    Pbkdf2Sha224,
    Pbkdf2Sha256,
    Pbkdf2Sha384,
    Pbkdf2Sha512,
    Plain,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
enum SaltPosition {
    Prefix,
    Suffix,
    Disable,
}

/// How the hashes of a file were computed.
#[derive(Clone, Debug, Default, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct HashOptions {
    /// The algorithm of hashes in hex, as in EMQX's `password_hash_algorithm`. Left out: SHA-256 or SHA-512, by the length
    /// of the hash. A hash that begins with `$` names its own algorithm.
    #[param(inline)]
    algorithm: Option<Algorithm>,
    /// Whether SHA-2 got the salt before the password, after it, or not at all. Needed if the file has such salts.
    #[param(inline)]
    salt_position: Option<SaltPosition>,
    /// The number of iterations of PBKDF2.
    #[param(minimum = 1)]
    iterations: Option<u32>,
}

impl Algorithm {
    /// The hash function, if this is PBKDF2.
    fn of_pbkdf2(self) -> Option<&'static str> {
        match self {
            Self::Pbkdf2Sha1 => Some("sha1"),
            Self::Pbkdf2Sha224 => Some("sha224"),
            Self::Pbkdf2Sha256 => Some("sha256"),
            Self::Pbkdf2Sha384 => Some("sha384"),
            Self::Pbkdf2Sha512 => Some("sha512"),
            Self::Sha256 | Self::Sha512 | Self::Bcrypt | Self::Plain => None,
        }
    }
}

impl HashOptions {
    /// Whether the options say that the file has hashes.
    pub(super) fn expects_hashes(&self) -> bool {
        match self.algorithm {
            Some(algorithm) => algorithm != Algorithm::Plain,
            None => self.salt_position.is_some(),
        }
    }

    /// Fails if the options contradict each other.
    pub fn check(&self) -> Result<(), &'static str> {
        match (
            self.algorithm.and_then(Algorithm::of_pbkdf2),
            self.iterations,
        ) {
            (Some(_), None | Some(0)) => Err(
                "PBKDF2 needs the number of iterations, which is EMQX's `password_hash_algorithm.iterations`",
            ),
            (None, Some(_)) => {
                Err("only PBKDF2 has iterations; also give an algorithm such as `pbkdf2-sha256`")
            }
            _ => Ok(()),
        }
    }

    /// The password that the cells `password_hash` and `salt` stand for.
    pub(super) fn password(
        &self,
        hash: String,
        salt: &str,
        remarks: &mut Remarks,
    ) -> Result<Password, String> {
        let stored = match self.algorithm {
            Some(Algorithm::Plain) if salt.is_empty() => return Ok(Password::Plain(hash)),
            Some(Algorithm::Plain) => {
                return Err("the algorithm `plain` has no salt, but this user has one; give the algorithm that EMQX uses".to_owned());
            }
            _ if hash.starts_with('$') => hash,
            _ if foreign::is_hash(&hash) => foreign::convert(&hash).ok_or(UNSUPPORTED)?,
            Some(Algorithm::Bcrypt) => {
                return Err("a hash of bcrypt begins with $2a$, $2b$ or $2y$; give the algorithm that EMQX uses".to_owned());
            }
            _ => self.of_hex(&hash, salt, remarks)?,
        };
        check_imported_hash(&stored)?;
        Ok(Password::Hash(stored))
    }

    fn of_hex(&self, hash: &str, salt: &str, remarks: &mut Remarks) -> Result<String, String> {
        let output = foreign::from_hex(hash).ok_or(
            "password_hash is neither a whole hash in hex nor one that begins with $; for plain passwords, name the \
             column `password`",
        )?;
        let (output, salt) = (STANDARD_NO_PAD.encode(output), STANDARD_NO_PAD.encode(salt));
        if let Some(digest) = self.algorithm.and_then(Algorithm::of_pbkdf2) {
            let iterations = self.iterations.unwrap_or_default();
            return Ok(format!("$pbkdf2-{digest}${iterations}${salt}${output}"));
        }
        let digest = match (self.algorithm, hash.len()) {
            (None | Some(Algorithm::Sha256), 64) => "sha256",
            (None | Some(Algorithm::Sha512), 128) => "sha512",
            (_, digits) => return Err(wrong_length(digits)),
        };
        match (self.salt_position, salt.is_empty()) {
            (Some(SaltPosition::Disable), false) => remarks.warn(None, UNUSED_SALT),
            (Some(SaltPosition::Prefix | SaltPosition::Suffix), true) => {
                remarks.warn(None, MISSING_SALT)
            }
            _ => {}
        }
        let (position, salt) = match self.salt_position {
            None if !salt.is_empty() => return Err(NO_SALT_POSITION.to_owned()),
            _ if salt.is_empty() => ("suffix", ""),
            None | Some(SaltPosition::Disable) => ("suffix", ""),
            Some(SaltPosition::Prefix) => ("prefix", &salt[..]),
            Some(SaltPosition::Suffix) => ("suffix", &salt[..]),
        };
        if self.algorithm.is_none() {
            let guess = format!(
                "no algorithm is given, so hashes of {} hex digits are read as {digest}; if EMQX uses PBKDF2, give that \
                 algorithm, or the passwords will not match",
                hash.len()
            );
            remarks.warn(None, &guess);
        }
        Ok(format!("${digest}${position}${salt}${output}"))
    }
}

fn wrong_length(digits: usize) -> String {
    let advice = match digits {
        32 | 40 => "MD5 and SHA-1 cannot be imported, so give these users new passwords",
        _ => "check the algorithm, and that the hash is complete",
    };
    format!("this hash has {digits} hex digits, but sha256 has 64 and sha512 has 128; {advice}")
}
