//! TLS for client connections.

use std::path::Path;
use std::sync::Arc;

use anyhow::Context as _;
use bifrust_tls_files::{ServerCheck, identity};
use rustls::pki_types::ServerName;
use rustls::sign::SingleCertAndKey;
use rustls::{ClientConfig, ClientConnection};

/// TLS settings that all connections to one host share.
#[derive(Clone)]
pub struct Config {
    client: Arc<ClientConfig>,
    host: ServerName<'static>,
}

impl Config {
    /// Reads the authorities, and the certificate and key that are `shown` to the broker.
    pub fn read(
        host: &str,
        alpn: &str,
        authorities: Option<&Path>,
        shown: Option<(&Path, &Path)>,
        is_insecure: bool,
    ) -> anyhow::Result<Self> {
        let check = match authorities {
            Some(path) if is_insecure => ServerCheck::of_file(path)?.for_any_name(),
            Some(path) => ServerCheck::of_file(path)?,
            None if is_insecure => ServerCheck::insecure(),
            None => ServerCheck::of_system().context(
                "no certificate authority was found to check the broker's certificate; name one with --cafile, or ca_file in a config",
            )?,
        };
        let builder = check.builder();
        let mut client = match shown {
            None => builder.with_no_client_auth(),
            Some((cert, key)) => {
                let identity = identity(cert, key)?;
                builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(identity)))
            }
        };
        client.alpn_protocols = vec![alpn.as_bytes().to_vec()];
        Ok(Self {
            client: Arc::new(client),
            host: ServerName::try_from(host.to_owned())?,
        })
    }

    /// The TLS state of a new connection.
    pub fn connection(&self) -> anyhow::Result<ClientConnection> {
        let mut connection = ClientConnection::new(self.client.clone(), self.host.clone())?;
        connection.set_buffer_limit(None);
        Ok(connection)
    }
}
