//! The three parts of a token (RFC 7515, 7.1), in the spellings that issuers use.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jsonwebtoken::{Algorithm, DecodingKey};
use serde_json::{Value, json};

use super::claims::Claims;

/// Why a token has no [`Header`].
pub(in crate::methods) const UNSUPPORTED: &str =
    "the token's header is malformed, or its algorithm is not supported";

/// Whether a token has the five parts and the header of an encrypted one (RFC 7516, 9).
pub fn is_encrypted(token: &[u8]) -> bool {
    let mut parts = token.split(|byte| *byte == b'.');
    let header = parts.next().filter(|_| parts.count() == 4).and_then(decode);
    let header = header.and_then(|it| bifrust_text::json::parse::<Value>(&it).ok());
    header.is_some_and(|it| it["enc"].is_string())
}

/// Why [`Token::parse`] has failed.
pub(in crate::methods) fn why_unreadable(token: &[u8]) -> &'static str {
    if is_encrypted(token) {
        "the token is encrypted (JWE), so the node cannot read it; turn the encryption of tokens off at the issuer"
    } else {
        "the token is malformed"
    }
}

/// A token whose signature is not checked yet.
pub(in crate::methods) struct Token<'a> {
    header: &'a [u8],
    pub(in crate::methods) claims: Claims,
    /// The header and the claims as they were signed.
    message: &'a [u8],
    signature: &'a [u8],
}

pub(in crate::methods) struct Header {
    pub(in crate::methods) algorithm: Algorithm,
    pub(in crate::methods) key_id: Option<String>,
    /// The member `typ`.
    pub(in crate::methods) media_type: Option<String>,
}

impl<'a> Token<'a> {
    pub(in crate::methods) fn parse(token: &'a [u8]) -> Option<Self> {
        let parts: Vec<_> = token.splitn(4, |byte| *byte == b'.').collect();
        let [header, claims, signature] = parts[..] else {
            return None;
        };
        Some(Self {
            header,
            claims: bifrust_text::json::parse(&decode(claims)?).ok()?,
            message: &token[..header.len() + 1 + claims.len()],
            signature,
        })
    }

    /// `None` if it is malformed, or needs an algorithm or an extension that is not supported.
    pub(in crate::methods) fn header(&self) -> Option<Header> {
        let header: Value = bifrust_text::json::parse(&decode(self.header)?).ok()?;
        // RFC 7797: `"b64": true` states the default.
        let is_plain = header.get("b64").is_none_or(|b64| *b64 == true);
        let is_understood = header["crit"].is_null() || header["crit"] == json!(["b64"]);
        Some(Header {
            algorithm: algorithm(header["alg"].as_str()?).filter(|_| is_plain && is_understood)?,
            key_id: key_id(&header),
            media_type: header["typ"].as_str().map(str::to_owned),
        })
    }

    pub(super) fn is_signed_by(&self, key: &DecodingKey, algorithm: Algorithm) -> bool {
        decode(self.signature).is_some_and(|signature| {
            let signature = URL_SAFE_NO_PAD.encode(signature);
            jsonwebtoken::crypto::verify(&signature, self.message, key, algorithm).unwrap_or(false)
        })
    }
}

/// The algorithm with this name. RFC 9864 has given EdDSA on the curve Ed25519 a name of its own.
pub(super) fn algorithm(name: &str) -> Option<Algorithm> {
    match name {
        "Ed25519" => Some(Algorithm::EdDSA),
        _ => name.parse().ok(),
    }
}

/// The member `kid` of a header or a key.
pub(super) fn key_id(object: &Value) -> Option<String> {
    match &object["kid"] {
        Value::String(id) if !id.is_empty() => Some(id.clone()),
        Value::Number(id) => Some(id.to_string()),
        _ => None,
    }
}

/// Decodes Base64 of either alphabet, with or without padding and line breaks.
pub(super) fn decode(text: &[u8]) -> Option<Vec<u8>> {
    let letters = text.iter().filter(|byte| !byte.is_ascii_whitespace());
    let mut plain: Vec<u8> = letters
        .map(|byte| match byte {
            b'+' => b'-',
            b'/' => b'_',
            other => *other,
        })
        .collect();
    while plain.pop_if(|last| *last == b'=').is_some() {}
    URL_SAFE_NO_PAD.decode(plain).ok()
}
