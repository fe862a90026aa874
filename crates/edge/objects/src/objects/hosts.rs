//! Host names of tenants, and the TLS settings that a requested name leads to.

use std::sync::Arc;

use bifrust_model::TenantName;
use bifrust_mqtt::{GrantedHosts, Listener};
use bifrust_plugin_api::PeerTls;
use bifrust_registry::Kind;
use bifrust_tls_files::host_identity;
use bifrust_transport::{Choice, Chooser};
use rustls::sign::CertifiedKey;

use crate::entry::Opened;
use crate::fields::HostFields;
use crate::{Objects, required};

pub(crate) fn open(name: &str, fields: &HostFields) -> Result<Option<Arc<CertifiedKey>>, String> {
    if fields.certificate.is_none() && fields.key.is_none() {
        return Ok(None);
    }
    let identity = host_identity(
        name,
        required("certificate", &fields.certificate)?,
        required("key", &fields.key)?,
    )?;
    Ok(Some(Arc::new(identity)))
}

impl GrantedHosts for Objects {
    fn tenant_of(&self, host: &str) -> Option<TenantName> {
        self.hosts.pin().get(host).map(|entry| entry.tenant.clone())
    }
}

impl Objects {
    /// Lets a listener serve the hosts of tenants, and ask for the certificates of their devices.
    pub fn serve_at(self: &Arc<Self>, listener: &mut Listener) {
        listener.granted_hosts = Some(self.clone());
        let chooser = Arc::new(AtListener {
            objects: self.clone(),
            listener: listener.clone(),
        });
        listener.tls = listener.tls.take().map(|tls| tls.with_chooser(chooser));
    }
}

#[derive(Debug)]
struct AtListener {
    objects: Arc<Objects>,
    listener: Listener,
}

impl Chooser for AtListener {
    /// Depends on no other tenant than that of the name.
    fn choose(&self, host: Option<&str>) -> Choice {
        let mut hello = PeerTls::default();
        hello.server_name = host.map(str::to_owned);
        let Ok(Some(tenant)) = self.listener.tenant_of(Some(&hello)) else {
            // A browser would ask its user to choose a certificate.
            return Choice {
                identity: None,
                asks_for_certificate: !self.listener.kind.is_websocket(),
            };
        };
        let owned = self.objects.of(&tenant);
        Choice {
            identity: host.and_then(|host| match &owned.find(Kind::Host, host)?.opened {
                Ok(Opened::Host(identity)) => identity.clone(),
                _ => None,
            }),
            asks_for_certificate: !owned.all(Kind::Authority).is_empty()
                && owned.uses_certificates(),
        }
    }
}
