//! Password hashes: argon2id, and the kinds that users bring from other brokers.
//!
//! ```text
//! $argon2id$v=19$m=19456,t=2,p=1$SALT$HASH     the broker's own
//! $secret$HASH                                 BLAKE3 of a secret that the broker has generated
//! $6$SALT$HASH, $7$ITERATIONS$SALT$HASH        Mosquitto's SHA-512 and PBKDF2
//! $2a$COST$SALTHASH, $2b$..., $2y$...          bcrypt
//! $sha256$prefix$SALT$HASH                     SHA-2 of salt and password; `suffix` puts the salt last
//! $pbkdf2-sha256$ITERATIONS$SALT$HASH          PBKDF2
//! ```
//!
//! The last two have their salt and their hash in Base64 without padding.

use std::num::NonZeroU32;

use argon2::password_hash::PasswordVerifier as _;
use argon2::password_hash::phc::PasswordHash;
use argon2::{Algorithm, Argon2, Params, Version};
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD};

use super::cost::Cost;
use super::digest::Digest;

/// Maximum memory for one check in KiB. Hashes that need more are refused.
const MEMORY_KIB_MAX: u32 = 1 << 20;
/// Maximum number of passes of argon2id for one check.
const PASSES_MAX: u32 = 100;
/// Maximum number of PBKDF2 iterations for one check, which take about a second.
const ITERATIONS_MAX: u32 = 1_000_000;
/// Maximum cost of bcrypt, which takes about a second.
const BCRYPT_COST_MAX: u32 = 14;
/// Length in bytes of the hashes that Mosquitto writes, and of its longest salts.
const MOSQUITTO_BYTES: usize = 64;
/// Maximum length in bytes of the salt of SHA-2 or PBKDF2.
const SALT_BYTES_MAX: usize = 256;
/// The lengths in bytes of an output of PBKDF2. With a shorter one, other passwords would match by chance.
const PBKDF2_BYTES: std::ops::RangeInclusive<usize> = 16..=128;

const NOT_ARGON2ID: &str = "the password must be a $argon2id$ hash, as `bifrust user add` makes it";

/// A valid hash whose check is within the limits.
#[derive(Clone, Debug)]
pub(crate) enum Hash {
    Argon2id(Box<PasswordHash>),
    Bcrypt { cost: u32, text: Box<str> },
    Salted(Box<Salted>),
    Secret(blake3::Hash),
}

/// A hash that is computed by a function of a password and a salt.
#[derive(Clone, Debug)]
pub(crate) struct Salted {
    function: Function,
    salt: Vec<u8>,
    output: Vec<u8>,
}

#[derive(Clone, Debug)]
enum Function {
    SaltThenPassword(Digest),
    PasswordThenSalt(Digest),
    /// With the number of iterations.
    Pbkdf2(Digest, NonZeroU32),
    /// argon2id with a salt that is too long for [`PasswordHash`].
    Argon2id(Params),
}

impl Hash {
    /// Whether the hash has a salt that is long enough to tell it from other hashes.
    pub(super) fn has_own_salt(&self) -> bool {
        /// EMQX 4 draws the shortest salts.
        const BYTES_MIN: usize = 4;
        !matches!(self, Self::Salted(it) if it.salt.len() < BYTES_MIN)
    }

    /// Parses a hash of any supported format.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let fields: Vec<&str> = text.splitn(7, '$').collect();
        let (function, salt, output, base64) = match fields[..] {
            ["", "secret", output] => {
                let output = STANDARD_NO_PAD.decode(output).ok();
                let output = output.and_then(|it| blake3::Hash::from_slice(&it).ok());
                return output.map(Self::Secret).ok_or_else(damaged);
            }
            ["", "6", salt, output] => {
                let function = Function::PasswordThenSalt(Digest::Sha512);
                (function, salt, output, STANDARD)
            }
            ["", "7", count, salt, output] => {
                let function = Function::Pbkdf2(Digest::Sha512, iterations(count, 1)?);
                (function, salt, output, STANDARD)
            }
            ["", "6" | "7", ..] => return Err(damaged()),
            ["", "2a" | "2b" | "2y", ..] => return Self::bcrypt(text),
            ["", name, ref rest @ ..] if name.starts_with("sha") || name.starts_with("pbkdf2-") => {
                return Ok(Self::Salted(Box::new(Salted::imported(name, rest)?)));
            }
            ["", "argon2id", "v=19", cost, salt, output] if Self::argon2id(text).is_err() => {
                // The library parses and limits the cost, in a hash with a shorter salt.
                let shorter = format!("$argon2id$v=19${cost}$c2FsdHNhbHQ${output}");
                let (_, params) = parse_argon2id(&shorter)?;
                (Function::Argon2id(params), salt, output, STANDARD_NO_PAD)
            }
            _ => return Self::argon2id(text),
        };
        let salt = base64.decode(salt).ok();
        let output = base64.decode(output).ok();
        Ok(Self::Salted(Box::new(Salted {
            function,
            salt: salt
                .filter(|salt| (8..=MOSQUITTO_BYTES).contains(&salt.len()))
                .ok_or_else(damaged)?,
            output: output
                .filter(|output| output.len() == MOSQUITTO_BYTES)
                .ok_or_else(damaged)?,
        })))
    }

    /// Parses a hash of a user in the registry. Nodes of older versions read every argon2id hash there, so those must
    /// have the format that `bifrust user add` writes.
    pub(crate) fn of_registry(text: &str) -> Result<Self, String> {
        if text.starts_with("$argon2id$") {
            Self::argon2id(text)
        } else {
            Self::parse(text)
        }
    }

    /// Parses a hash in the format that `bifrust user add` writes.
    pub(crate) fn argon2id(text: &str) -> Result<Self, String> {
        parse_argon2id(text).map(|(hash, _)| Self::Argon2id(Box::new(hash)))
    }

    fn bcrypt(text: &str) -> Result<Self, String> {
        let parts: bcrypt::HashParts = text.parse().map_err(|_| damaged())?;
        match parts.get_cost() {
            ..4 => Err(damaged()),
            cost @ 4..=BCRYPT_COST_MAX => Ok(Self::Bcrypt {
                cost,
                text: text.into(),
            }),
            cost => Err(format!(
                "the password's hash asks for the cost {cost}; the maximum is {BCRYPT_COST_MAX}"
            )),
        }
    }

    pub(crate) fn cost(&self) -> Cost {
        let of = |it: &Params| Cost::Argon2id([it.m_cost(), it.t_cost(), it.p_cost()]);
        match self {
            Self::Argon2id(hash) => of(&Params::try_from(&**hash).unwrap_or_default()),
            Self::Bcrypt { cost, .. } => Cost::Bcrypt(*cost),
            Self::Secret(_) => Cost::Secret,
            Self::Salted(salted) => match &salted.function {
                Function::SaltThenPassword(digest) | Function::PasswordThenSalt(digest) => {
                    Cost::Digest(*digest)
                }
                Function::Pbkdf2(digest, count) => {
                    let blocks = blocks(*digest, &salted.output);
                    Cost::Pbkdf2(*digest, count.get().saturating_mul(blocks))
                }
                Function::Argon2id(params) => of(params),
            },
        }
    }

    /// Whether this is the hash of the password. The comparison takes constant time.
    pub(crate) fn is_of(&self, password: &[u8]) -> bool {
        match self {
            Self::Argon2id(hash) => Argon2::default().verify_password(password, &**hash).is_ok(),
            Self::Bcrypt { text, .. } => bcrypt::verify(password, text).unwrap_or(false),
            Self::Secret(hash) => super::secret::matches(password, hash),
            Self::Salted(salted) => (salted.compute(password))
                .is_some_and(|output| blake3::hash(&output) == blake3::hash(&salted.output)),
        }
    }
}

impl Salted {
    /// Parses the fields that follow the name of SHA-2 or PBKDF2.
    fn imported(name: &str, fields: &[&str]) -> Result<Self, String> {
        let [parameter, salt, output] = *fields else {
            return Err(damaged());
        };
        let decode = |text| STANDARD_NO_PAD.decode(text).map_err(|_| damaged());
        let (salt, output) = (decode(salt)?, decode(output)?);
        if salt.len() > SALT_BYTES_MAX {
            return Err(format!("a salt has at most {SALT_BYTES_MAX} bytes"));
        }
        let function = if let Some(name) = name.strip_prefix("pbkdf2-") {
            let digest = Digest::named(name).ok_or_else(damaged)?;
            if !PBKDF2_BYTES.contains(&output.len()) {
                let (min, max) = PBKDF2_BYTES.into_inner();
                return Err(format!("a hash of PBKDF2 has {min} to {max} bytes"));
            }
            Function::Pbkdf2(digest, iterations(parameter, blocks(digest, &output))?)
        } else {
            let fits = |it: &Digest| *it != Digest::Sha1 && it.bytes() == output.len();
            match (Digest::named(name).filter(fits), parameter) {
                (Some(digest), "prefix") => Function::SaltThenPassword(digest),
                (Some(digest), "suffix") => Function::PasswordThenSalt(digest),
                _ => return Err(damaged()),
            }
        };
        Ok(Self {
            function,
            salt,
            output,
        })
    }

    fn compute(&self, password: &[u8]) -> Option<Vec<u8>> {
        let (salt, mut output) = (&self.salt[..], vec![0; self.output.len()]);
        match &self.function {
            Function::SaltThenPassword(digest) => output = digest.of(&[salt, password].concat()),
            Function::PasswordThenSalt(digest) => output = digest.of(&[password, salt].concat()),
            Function::Pbkdf2(digest, count) => digest.pbkdf2(*count, salt, password, &mut output),
            Function::Argon2id(params) => {
                let argon2 = Argon2::new(Algorithm::Argon2id, Version::V0x13, params.clone());
                let done = argon2.hash_password_into(password, salt, &mut output);
                done.ok()?;
            }
        }
        Some(output)
    }
}

/// PBKDF2 runs all its iterations again for each block of its output.
fn blocks(digest: Digest, output: &[u8]) -> u32 {
    u32::try_from(output.len().div_ceil(digest.bytes())).unwrap_or(u32::MAX)
}

fn damaged() -> String {
    "the password's hash is incomplete or damaged; set the password again".to_owned()
}

fn iterations(text: &str, blocks: u32) -> Result<NonZeroU32, String> {
    let count: NonZeroU32 = text.parse().map_err(|_| damaged())?;
    let all = count.get().saturating_mul(blocks);
    if all > ITERATIONS_MAX {
        return Err(format!(
            "the password's hash asks for {all} iterations; the maximum is {ITERATIONS_MAX}"
        ));
    }
    Ok(count)
}

fn parse_argon2id(text: &str) -> Result<(PasswordHash, Params), String> {
    let hash = PasswordHash::new(text).map_err(|error| format!("{NOT_ARGON2ID} ({error})"))?;
    if Algorithm::try_from(hash.algorithm.as_str()) != Ok(Algorithm::Argon2id) {
        return Err(NOT_ARGON2ID.to_owned());
    }
    let params = Params::try_from(&hash).map_err(|error| format!("{NOT_ARGON2ID} ({error})"))?;
    if params.m_cost() > MEMORY_KIB_MAX || params.t_cost() > PASSES_MAX {
        return Err(format!(
            "the password's hash asks for {} KiB and {} passes; the maximum is {MEMORY_KIB_MAX} \
             KiB and {PASSES_MAX} passes",
            params.m_cost(),
            params.t_cost()
        ));
    }
    if hash.salt.is_none() || hash.hash.is_none() {
        return Err(NOT_ARGON2ID.to_owned());
    }
    Ok((hash, params))
}

#[cfg(test)]
mod tests;
