//! Reads certificates, keys and revocation lists from files, and converts them for rustls. Accepts
//! the many ways in which people save such files. No other code of the program reads PEM.
//!
//! ```text
//! file -> pem: text, blocks with their lines -> certificates, system, identity, revocation, public_keys
//!                   '- no block of the right kind -> contents: what the file is, and what converts it
//! ```
//!
//! A certificate or list that cannot be read is an error with its line. Text outside blocks, blocks that are
//! commented out and blocks of other kinds are skipped, as OpenSSL does.

mod authority;
mod certificates;
mod contents;
mod identity;
mod issued;
mod lists;
mod names;
mod path;
mod pem;
mod public_keys;
mod revocation;
mod revoked;
mod servers;
mod system;
mod validity;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::crypto::CryptoProvider;

pub use self::authority::{Authority, Untrusted};
pub use self::certificates::{
    Purpose, authorities, certificates, count_subjects, subject_and_issuer,
};
pub use self::identity::{host_identity, identity, node_identity};
pub use self::issued::{Issued, Issuer, Serial};
pub use self::lists::{Lists, UnknownSigner};
pub use self::path::Flaw;
pub use self::public_keys::{KeyKind, PublicKey, public_keys};
pub use self::revocation::{ClientCheck, RevocationList, client_check};
pub use self::revoked::Revoked;
pub use self::servers::ServerCheck;
pub use self::system::system_authorities;
pub use self::validity::Validity;

/// The cryptography of TLS connections: ring, which builds with a C compiler alone.
#[expect(deprecated, reason = "ring has no post-quantum key exchange")]
pub fn crypto_provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

/// The cryptography of listeners. rustls chooses ML-KEM or P-384 whenever a client offers them. ring lacks the first and
/// is slow at the second, so with the feature `aws-lc` these two come from aws-lc-rs.
pub fn listener_crypto_provider() -> Arc<CryptoProvider> {
    let provider = crypto_provider();
    #[cfg(feature = "aws-lc")]
    let provider = {
        use rustls::crypto::aws_lc_rs::kx_group::{SECP384R1, X25519MLKEM768};
        use rustls::crypto::ring::kx_group::{SECP256R1, X25519};
        Arc::new(CryptoProvider {
            kx_groups: vec![X25519MLKEM768, SECP384R1, X25519, SECP256R1],
            ..Arc::unwrap_or_clone(provider)
        })
    };
    provider
}

/// Why a file cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("{path} cannot be used: {cause}")]
pub struct FileError {
    /// Which file.
    pub path: PathBuf,
    /// What the system said, or what is wrong with the contents and what mends it.
    pub cause: io::Error,
}

impl FileError {
    fn new(path: &Path, cause: impl Into<String>) -> Self {
        Self {
            path: path.to_owned(),
            cause: invalid(cause),
        }
    }
}

/// Contents that cannot be used.
fn invalid(cause: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, cause.into())
}

/// The name of a text that is no file, in the commands that errors suggest.
fn any_file() -> &'static Path {
    Path::new("FILE")
}

/// The blocks of a PEM text, without those that have a private key and without the text between them.
pub fn without_private_keys(text: &str) -> String {
    let text = pem::without_zeros(text);
    let public = (pem::blocks(&text).into_iter()).filter(|it| !it.label.contains("PRIVATE KEY"));
    let written = public.map(|block| {
        let lines: Vec<_> = pem::base64_lines(block.body.unwrap_or_default()).collect();
        format!(
            "-----BEGIN {0}-----\n{1}\n-----END {0}-----\n",
            block.label,
            lines.join("\n")
        )
    });
    written.collect()
}

fn read_bytes(path: impl AsRef<Path>) -> io::Result<Vec<u8>> {
    // The revocation list of a large authority has millions of entries.
    bifrust_text::text_file::read_at_most(std::fs::File::open(path)?, 128 << 20)
}

fn read<T>(path: &Path, parse: impl FnOnce(&[u8]) -> Result<T, io::Error>) -> Result<T, FileError> {
    let parsed = read_bytes(path).and_then(|bytes| parse(&bytes));
    parsed.map_err(|cause| FileError {
        path: path.to_owned(),
        cause,
    })
}
