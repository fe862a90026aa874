//! The certificate authorities of the operating system.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::{env, fs};

use rustls::pki_types::CertificateDer;

use crate::certificates::{Entry, Purpose, of_block};
use crate::pem;

/// The authorities that may sign the certificates of servers: those in `SSL_CERT_FILE` and `SSL_CERT_DIR` if either is
/// set, else those where the distribution keeps them. What cannot be read is skipped, because the files are not ours.
pub fn system_authorities() -> Vec<CertificateDer<'static>> {
    let mut file = env::var_os("SSL_CERT_FILE").map(PathBuf::from);
    let folders = env::var_os("SSL_CERT_DIR").unwrap_or_default();
    let folders = env::split_paths(&folders).filter(|path| !path.as_os_str().is_empty());
    let mut folders: Vec<_> = folders.collect();
    if file.is_none() && folders.is_empty() {
        let usual = openssl_probe::probe();
        (file, folders) = (usual.cert_file, usual.cert_dir);
    }
    let entries = folders.iter().flat_map(fs::read_dir).flatten().flatten();
    // Such folders have several links to each file.
    let in_folders = entries.flat_map(|entry| fs::canonicalize(entry.path()));
    let files: BTreeSet<_> = in_folders.filter(|it| it.is_file()).chain(file).collect();
    let mut all = Vec::new();
    for bytes in files.iter().flat_map(crate::read_bytes) {
        let text = pem::text(&bytes).unwrap_or_default();
        for block in pem::blocks(&text) {
            if let Ok(Entry::Trusted(certificate)) = of_block(&block, &[Purpose::ServerAuth]) {
                all.push(certificate);
            }
        }
    }
    all.sort_unstable_by(|a, b| a[..].cmp(b));
    all.dedup();
    all
}
