//! Recognizes the password hashes of other products that contain their own salt, and converts the supported ones.
//!
//! ```text
//! Base64 of SALT and HEX              EMQX 4: SHA-2 of a salt of 4 bytes and the password
//! SALT:ITERATIONS:HASH                HiveMQ's file RBAC extension: PBKDF2 with SHA-512
//! PBKDF2$sha512$ITERATIONS$SALT$HASH  mosquitto-go-auth
//! pbkdf2_sha256$ITERATIONS$SALT$HASH  Django, whose salt is text and not Base64
//! ```

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;

/// The lengths of MD5, SHA-1, SHA-256 and SHA-512.
const DIGEST_BYTES: [usize; 4] = [16, 20, 32, 64];

/// Minimum length of a hash with its prefix. A shorter text is a password.
const PREFIXED_BYTES_MIN: usize = 28;

/// How the hashes of crypt, Django, Werkzeug, LDAP, Spring and PostgreSQL begin, in lower case.
const PREFIXES: &str = "$1$ $2$ $2a$ $2b$ $2x$ $2y$ $5$ $6$ $7$ $y$ $p$ $apr1$ $argon2 $pbkdf2 $scrypt$ $sha1$ $sha256$ \
     $sha512$ argon2$ bcrypt$ bcrypt_sha256$ md5$ sha1$ sha256$ scrypt$ scrypt: pbkdf2$ pbkdf2_ pbkdf2: scram-sha- {md5} \
     {smd5} {sha {ssha {crypt} {bcrypt} {scrypt {pbkdf2 {argon2";

/// The form that the registry stores, if the text has one of the formats above.
pub(super) fn convert(text: &str) -> Option<String> {
    let fields: Vec<_> = text.splitn(6, ['$', ':']).collect();
    let (digest, iterations, salt, output) = match fields[..] {
        [_] => return of_emqx_4(text),
        [salt, count, output] if !text.contains('$') => (
            "sha512",
            count,
            decode(salt)?,
            decode(output).filter(|it| it.len() == 64)?,
        ),
        ["PBKDF2", digest, count, salt, output] => (digest, count, decode(salt)?, decode(output)?),
        [name, count, salt, output] => {
            let output = decode(output).filter(|it| DIGEST_BYTES.contains(&it.len()))?;
            (name.strip_prefix("pbkdf2_")?, count, salt.into(), output)
        }
        _ => return None,
    };
    let iterations: u32 = iterations.parse().ok()?;
    let [salt, output] = [salt, output].map(|it| STANDARD_NO_PAD.encode(it));
    Some(format!("$pbkdf2-{digest}${iterations}${salt}${output}"))
}

/// Whether the text is a hash, even if it is unsupported, too costly or cut off.
pub(super) fn is_hash(text: &str) -> bool {
    let has = |prefix: &str| {
        text.get(..prefix.len())
            .is_some_and(|it| it.eq_ignore_ascii_case(prefix))
    };
    // Django writes this for a user who must not log in with a password.
    let is_unusable = text
        .strip_prefix('!')
        .is_some_and(|it| it.len() == 40 && it.bytes().all(|it| it.is_ascii_alphanumeric()));
    (text.len() >= PREFIXED_BYTES_MIN && PREFIXES.split(' ').any(has))
        || is_unusable
        || parts_of_emqx_4(text).is_some()
        || convert(text).is_some()
}

/// Whether the text can be a bare digest in hex or Base64. Generated passwords can look the same.
pub(super) fn is_like_digest(text: &str) -> bool {
    from_hex(text).is_some_and(|it| DIGEST_BYTES.contains(&it.len()))
        // RabbitMQ puts a salt of 4 bytes first.
        || (text.len().is_multiple_of(4) && decode(text).is_some_and(|it| matches!(it.len(), 32 | 36 | 64 | 68)))
}

fn of_emqx_4(text: &str) -> Option<String> {
    let parts = parts_of_emqx_4(text)?;
    let bits = parts[1].len() * 8;
    let [salt, output] = parts.map(|it| STANDARD_NO_PAD.encode(it));
    (bits >= 256).then(|| format!("$sha{bits}$prefix${salt}${output}"))
}

/// The salt and the digest.
fn parts_of_emqx_4(text: &str) -> Option<[Vec<u8>; 2]> {
    let bytes = decode(text)?;
    let (salt, hex) = bytes.split_at_checked(4)?;
    let output = from_hex(str::from_utf8(hex).ok()?)?;
    DIGEST_BYTES
        .contains(&output.len())
        .then(|| [salt.to_vec(), output])
}

fn decode(text: &str) -> Option<Vec<u8>> {
    STANDARD_NO_PAD.decode(text.trim_end_matches('=')).ok()
}

pub(super) fn from_hex(text: &str) -> Option<Vec<u8>> {
    let (pairs, rest) = text.as_bytes().as_chunks::<2>();
    let digit = |byte: u8| char::from(byte).to_digit(16);
    let byte = |[high, low]: &[u8; 2]| u8::try_from(digit(*high)? * 16 + digit(*low)?).ok();
    rest.is_empty().then(|| pairs.iter().map(byte).collect())?
}
