//! Encrypts values for browsers to keep, so that they can neither read nor change them.

use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::error::Error;

/// The first key seals.
pub(super) struct Seal(Vec<LessSafeKey>);

impl Seal {
    pub(super) fn new(secret: [u8; 32], accepted: impl Iterator<Item = [u8; 32]>) -> Self {
        let key = |secret: [u8; 32]| {
            LessSafeKey::new(
                UnboundKey::new(&CHACHA20_POLY1305, &secret).expect("the algorithm takes 32 bytes"),
            )
        };
        Self(std::iter::once(secret).chain(accepted).map(key).collect())
    }

    /// The result opens only for the same `purpose`.
    pub(super) fn close(&self, purpose: &str, value: &impl Serialize) -> Result<String, Error> {
        let sealed = || {
            let mut nonce = [0; NONCE_LEN];
            getrandom::fill(&mut nonce).ok()?;
            let mut bytes = serde_json::to_vec(value).ok()?;
            (self.0[0].seal_in_place_append_tag(
                Nonce::assume_unique_for_key(nonce),
                Aad::from(purpose),
                &mut bytes,
            ))
            .ok()?;
            Some(BASE64_URL_SAFE_NO_PAD.encode([&nonce[..], &bytes].concat()))
        };
        sealed().ok_or_else(|| Error::unavailable("the system gave no random bytes"))
    }

    pub(super) fn open<T: DeserializeOwned>(&self, purpose: &str, text: &str) -> Option<T> {
        let bytes = BASE64_URL_SAFE_NO_PAD.decode(text).ok()?;
        let (nonce, sealed) = bytes.split_first_chunk()?;
        self.0.iter().find_map(|key| {
            let (nonce, mut sealed) = (Nonce::assume_unique_for_key(*nonce), sealed.to_vec());
            serde_json::from_slice(
                key.open_in_place(nonce, Aad::from(purpose), &mut sealed)
                    .ok()?,
            )
            .ok()
        })
    }
}
