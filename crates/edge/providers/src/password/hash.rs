//! Password hashes: argon2id, and the two SHA-512 formats of Mosquitto's password files.

use std::num::NonZeroU32;

use argon2::password_hash::PasswordVerifier as _;
use argon2::password_hash::phc::PasswordHash;
use argon2::{Algorithm, Argon2, Params, Version};
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD};
use ring::{digest, pbkdf2};

/// Maximum memory for one check in KiB. Hashes that need more are refused.
const MEMORY_KIB_MAX: u32 = 1 << 20;
/// Maximum number of passes of argon2id for one check.
const PASSES_MAX: u32 = 100;
/// Maximum number of PBKDF2 iterations for one check, which take about a second.
const ITERATIONS_MAX: u32 = 1_000_000;
/// Length in bytes of the hashes that Mosquitto writes, and of its longest salts.
const MOSQUITTO_BYTES: usize = 64;

const NOT_ARGON2ID: &str = "the password must be a $argon2id$ hash, as `bifrust user add` makes it";

/// A valid hash whose check is within the limits.
#[derive(Clone, Debug)]
pub(crate) enum Hash {
    Argon2id(Box<PasswordHash>),
    Mosquitto(Box<Salted>),
}

/// A hash as `mosquitto_passwd` writes it.
#[derive(Clone, Debug)]
pub(crate) struct Salted {
    function: Function,
    salt: Vec<u8>,
    output: [u8; MOSQUITTO_BYTES],
}

#[derive(Clone, Debug)]
enum Function {
    /// `$6$`: SHA-512 of password and salt.
    Sha512,
    /// `$7$`: PBKDF2 with HMAC-SHA-512 and this number of iterations.
    Pbkdf2(NonZeroU32),
    /// argon2id with a salt that is too long for [`PasswordHash`].
    Argon2id(Params),
}

/// What the time of a check depends on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Cost {
    Sha512,
    Pbkdf2(NonZeroU32),
    /// Memory, passes and lanes.
    Argon2id([u32; 3]),
}

impl Hash {
    /// Parses a hash of any supported format.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let fields: Vec<&str> = text.splitn(7, '$').collect();
        let (function, salt, output, base64) = match fields[..] {
            ["", "6", salt, output] => (Function::Sha512, salt, output, STANDARD),
            ["", "7", count, salt, output] => {
                (Function::Pbkdf2(iterations(count)?), salt, output, STANDARD)
            }
            ["", "6" | "7", ..] => return Err(damaged()),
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
        Ok(Self::Mosquitto(Box::new(Salted {
            function,
            salt: salt
                .filter(|salt| (8..=MOSQUITTO_BYTES).contains(&salt.len()))
                .ok_or_else(damaged)?,
            output: output
                .and_then(|output| output.try_into().ok())
                .ok_or_else(damaged)?,
        })))
    }

    /// Parses a hash in the format that `bifrust user add` writes.
    pub(crate) fn argon2id(text: &str) -> Result<Self, String> {
        parse_argon2id(text).map(|(hash, _)| Self::Argon2id(Box::new(hash)))
    }

    pub(crate) fn cost(&self) -> Cost {
        let of = |it: &Params| Cost::Argon2id([it.m_cost(), it.t_cost(), it.p_cost()]);
        match self {
            Self::Argon2id(hash) => of(&Params::try_from(&**hash).unwrap_or_default()),
            Self::Mosquitto(salted) => match &salted.function {
                Function::Sha512 => Cost::Sha512,
                Function::Pbkdf2(count) => Cost::Pbkdf2(*count),
                Function::Argon2id(params) => of(params),
            },
        }
    }

    /// Whether this is the hash of the password. The comparison takes constant time.
    pub(crate) fn is_of(&self, password: &[u8]) -> bool {
        match self {
            Self::Argon2id(hash) => Argon2::default().verify_password(password, &**hash).is_ok(),
            Self::Mosquitto(salted) => (salted.compute(password))
                .is_some_and(|output| blake3::hash(&output) == blake3::hash(&salted.output)),
        }
    }
}

impl Salted {
    fn compute(&self, password: &[u8]) -> Option<[u8; MOSQUITTO_BYTES]> {
        let (salt, mut output) = (&self.salt[..], [0; MOSQUITTO_BYTES]);
        match &self.function {
            Function::Sha512 => {
                let hash = digest::digest(&digest::SHA512, &[password, salt].concat());
                output.copy_from_slice(hash.as_ref());
            }
            Function::Pbkdf2(count) => {
                let algorithm = pbkdf2::PBKDF2_HMAC_SHA512;
                pbkdf2::derive(algorithm, *count, salt, password, &mut output);
            }
            Function::Argon2id(params) => {
                let argon2 = Argon2::new(Algorithm::Argon2id, Version::V0x13, params.clone());
                let done = argon2.hash_password_into(password, salt, &mut output);
                done.ok()?;
            }
        }
        Some(output)
    }
}

fn damaged() -> String {
    "the password's hash is incomplete or damaged; set the password again".to_owned()
}

fn iterations(text: &str) -> Result<NonZeroU32, String> {
    let count: NonZeroU32 = text.parse().map_err(|_| damaged())?;
    if count.get() > ITERATIONS_MAX {
        return Err(format!(
            "the password's hash asks for {count} iterations; the maximum is {ITERATIONS_MAX}"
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
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Hashes of "s3cret": by `mosquitto_passwd` 2.0, and with the long salts of 2.1 by Python's hashlib and the
    /// reference library of argon2.
    const HASHES: [&str; 4] = [
        "$6$sqH++ceniJobW7c5$g3YZuntI08vvTedumeJK9YdLAvgD5J5aXIOtJfKRjIVYE0C7BdFYmAtjdE7ZCMcuCkUbuAEW50VNYpU6Uyz/Xg==",
        "$7$101$soVbRER6qI3iKMct$sCLyGNsZfZmpJisaXyDN+ZO8c3GeSVNlPeFM0aWxbtEGAoAgLBTvbOMa4nWSMRFbRdI6Tl8spzqXe7xlF5+rzg==",
        "$7$1000$370qc6oubIK53Dmc+HHEJ9xIBOcyUDJYuxNeJIV9qrJOXwb7lDshqi/SJe61kUsshTAPq38enQ+N12o00RXWHQ==$4bYBhXBGOOWvam9ElSG44jALYQ643EpNlPmJJCBcicsR5zzs47Rt3y1MpWHnpT3B+oH3t2w+Y9+5ndc7+C02iw==",
        "$argon2id$v=19$m=64,t=1,p=1$370qc6oubIK53Dmc+HHEJ9xIBOcyUDJYuxNeJIV9qrJOXwb7lDshqi/SJe61kUsshTAPq38enQ+N12o00RXWHQ$7ER8MMNCpkUThqIJXRidbpVBGLQnaZmt7a/bcsNpcDyJR6QXlzxgm4gsEfQn8RdHT0/3gnZKBcHyr4UCUiXsCg",
    ];

    #[test]
    fn mosquittos_hashes_accept_only_their_password() {
        for text in HASHES {
            let hash = Hash::parse(text).unwrap();
            assert!(hash.is_of(b"s3cret"), "{text}");
            assert!(!hash.is_of(b"s3creT") && !hash.is_of(b""), "{text}");
            assert!(Hash::argon2id(text).is_err(), "{text}");
        }
    }

    #[test]
    fn costly_hashes_are_refused() {
        for (text, from, to) in [
            (HASHES[1], "$101$", "$1000001$"),
            (HASHES[3], "m=64,", "m=1048577,"),
            (HASHES[3], "t=1,", "t=101,"),
        ] {
            let error = Hash::parse(&text.replace(from, to)).unwrap_err();
            assert!(error.contains("the maximum is"), "{error}");
        }
    }

    proptest! {
        #[test]
        fn a_hash_that_lost_a_piece_of_its_end_accepts_no_password(text in prop::sample::select(&HASHES[..]), from in 1..80_usize, len in 1..40_usize) {
            let start = text.len() - from;
            let cut = format!("{}{}", &text[..start], &text[text.len().min(start + len)..]);
            prop_assert!(!Hash::parse(&cut).is_ok_and(|hash| hash.is_of(b"s3cret")));
        }

        #[test]
        fn any_text_is_parsed_without_a_panic(text in r"(\$(6|7|argon2id|v=19|m=8,t=1,p=1|[0-9]{0,12}|\PC{0,20})){0,7}") {
            prop_assert!(Hash::parse(&text).is_err() || text.starts_with("$argon2id$"));
        }
    }
}
