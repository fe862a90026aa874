//! The TLS client of PostgreSQL and Kafka.

use std::sync::Arc;

use anyhow::Context as _;
use bifrust_tls_files::{ServerCheck, identity};
use rustls::ClientConfig;
use rustls::sign::SingleCertAndKey;

use super::broker::TlsFiles;

/// Reads the files. Without `is_checked`, any certificate is accepted.
pub(super) fn tls_client(files: &TlsFiles, is_checked: bool) -> anyhow::Result<ClientConfig> {
    let check = match &files.authorities {
        Some(file) => ServerCheck::of_file(file)?,
        None if is_checked => ServerCheck::of_system()
            .context("the system has no certificate authorities; set ca_file")?,
        None => ServerCheck::insecure(),
    };
    Ok(match &files.identity {
        Some((cert, key)) => check
            .builder()
            .with_client_cert_resolver(Arc::new(SingleCertAndKey::from(identity(cert, key)?))),
        None => check.builder().with_no_client_auth(),
    })
}
