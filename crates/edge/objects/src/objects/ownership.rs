//! Keeps the devices of one certificate authority in one tenant.
//!
//! A device names its tenant itself, so it could enter each tenant that has its authority. The tenant that registers an
//! authority first therefore keeps it, unless the operator has listed it as shared. Two tenants can still have one
//! authority after simultaneous requests, a restore or an upgrade. Nothing tells whose it is, so it then admits no device.
//!
//! An intermediate authority keeps its devices if another tenant registers the root later. A registration thus never takes
//! away a device that names its tenant. No text names the other tenant.

use std::sync::Arc;

use bifrust_model::TenantName;
use bifrust_registry::{Kind, Object};
use bifrust_tls_files::{Authority, Issued, Issuer};

use crate::{Entry, Objects, stored_fields};

const TAKEN: &str = "another tenant has registered this CA too, so it admits no device; ask the operator to remove one \
    registration, or to list the CA in self_service.shared_ca_file";

impl Objects {
    fn is_shared(&self, identity: Issuer) -> bool {
        (self.opener.as_ref()).is_some_and(|it| it.shared_authorities.contains(&identity))
    }

    /// The registrations that other tenants have of this authority, unless it is shared.
    fn rivals(&self, identity: Issuer, tenant: &TenantName) -> Vec<Arc<Entry>> {
        if self.is_shared(identity) {
            return Vec::new();
        }
        self.issuers.of_others(identity, tenant)
    }

    /// Why an authority that has verified a chain must not admit its device. `is_named`: the device has named the tenant.
    pub(super) fn why_not_own(
        &self,
        (tenant, signer): (&TenantName, &Authority),
        chain: &[Issued],
        is_named: bool,
    ) -> Option<&'static str> {
        if self.is_shared(signer.identity()) {
            // Whether or not a second tenant has it at present, so that its registration changes nothing.
            return (!is_named).then_some(
                "the CA is shared, so the device has to connect by its tenant's host name",
            );
        }
        if !self.rivals(signer.identity(), tenant).is_empty() {
            return Some(TAKEN);
        }
        let mut below = (chain.iter().skip(1)).flat_map(|it| self.rivals(it.identity, tenant));
        below
            .any(|entry| (entry.authority()).is_some_and(|it| signer.has_signed(&it.signer)))
            .then_some(
                "the device belongs to an intermediate CA that another tenant has registered",
            )
    }

    /// Refuses an authority that would take devices from another tenant. Its proof must have been checked, so that only
    /// somebody who can have it sign learns that it is registered.
    pub(super) fn check_unclaimed(
        &self,
        tenant: &TenantName,
        object: &Object,
    ) -> Result<(), String> {
        let fields = stored_fields(object);
        let text = fields.get("certificate").and_then(|it| it.as_str());
        let new = Authority::of_text(text.unwrap_or_default())?;
        if self.is_shared(new.identity()) {
            return Ok(());
        }
        // A tenant can change and renew what it already has.
        let owned = self.of(tenant);
        let present =
            (owned.all(Kind::Authority).iter()).filter_map(|it| Some(&it.authority()?.signer));
        let present: Vec<_> = present
            .filter(|it| it.identity() == new.identity())
            .collect();
        let is_new_parent = |parent: &Authority| {
            !self.is_shared(parent.identity())
                && parent.has_signed(&new)
                && !present.iter().any(|it| parent.has_signed(it))
        };
        let mut named = new.parents().map(|it| self.issuers.of_others(it, tenant));
        let parents = named.find(|found| !found.is_empty()).unwrap_or_default();
        let what = if present.is_empty() && !self.rivals(new.identity(), tenant).is_empty() {
            "this CA"
        } else if (parents.iter().filter_map(|it| it.authority()))
            .any(|it| is_new_parent(&it.signer))
        {
            "the CA that has signed this one"
        } else {
            return Ok(());
        };
        Err(format!(
            "certificate: another tenant has registered {what}, so devices could enter both tenants; use a CA of your \
             own, or ask the operator to list it in self_service.shared_ca_file"
        ))
    }
}
