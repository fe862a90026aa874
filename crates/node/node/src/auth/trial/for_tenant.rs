//! Limits a trial by a tenant's admin to that tenant.
//!
//! The report must not tell which authenticators the operator has, which users they know, or whether credentials are valid
//! for another tenant.

use bifrust_api::types::{AuthTest, MethodAnswer, MethodResult};
use bifrust_model::TenantName;
use bifrust_mqtt::Listener;
use bifrust_plugin_api::PeerTls;

use crate::auth::chain::Owner;

/// The name under which the operator's methods appear. No method can have this name.
const OPERATOR: &str = "(operator)";

const REFUSED: &str = "the credentials are wrong, or not valid for this tenant";

/// Whether the tenant's clients can use the listener without a certificate of the operator's CA that names the tenant.
pub(super) fn may_use(listener: &Listener, own: &TenantName) -> bool {
    listener.tenant.as_ref().is_none_or(|only| only == own) && listener.certificate_tenant.is_none()
}

/// The listener without its address, which can be one of the operator's private network.
pub(super) fn name_of(listener: &Listener) -> String {
    format!("port {}", listener.address.port())
}

/// Refuses a made-up certificate, and a host name of others. An unknown host gets the same error as another tenant's.
pub(super) fn check(test: &AuthTest, listener: &Listener, own: &TenantName) -> Result<(), String> {
    if test.common_name.is_some() {
        return Err(
            "only the operator can try a common name, because it counts as signed by the listener's CA; \
             `bifrust ca show` says why a device's certificate was refused"
                .to_owned(),
        );
    }
    // The trial itself reports a host name at a listener without TLS.
    let Some(host) = test.host.as_deref().filter(|_| listener.kind.has_tls()) else {
        return Ok(());
    };
    let mut tls = PeerTls::default();
    tls.server_name = Some(super::requested(host));
    match listener.tenant_of(Some(&tls)) {
        Ok(Some(tenant)) if tenant == *own => Ok(()),
        _ => Err(not_own(own)),
    }
}

/// The error for a trial that does not name the caller's tenant.
pub(super) fn not_own(own: &TenantName) -> String {
    format!(
        "this key can try only clients of the tenant {own}; give one of the tenant's host names, or no host name and a \
         user name such as {own}/USER"
    )
}

/// The answers as the tenant may see them. `is_accepted` says whether the client has entered that tenant.
///
/// The operator's methods become one row. So do the built-in methods behind them, because it depends on the users that
/// the operator's methods know whether these are asked.
pub(super) fn answers(all: Vec<(Owner, MethodAnswer)>, is_accepted: bool) -> Vec<MethodAnswer> {
    let mut shown: Vec<MethodAnswer> = Vec::new();
    let mut merged: Option<usize> = None;
    for (owner, it) in all {
        let answer = match it.answer {
            MethodResult::Accepted if !is_accepted => MethodResult::Refused,
            answer => answer,
        };
        match (owner, merged) {
            (Owner::Tenant, _) => shown.push(it),
            (Owner::BuiltIn, None) if answer == MethodResult::Passed => shown.push(it),
            (Owner::BuiltIn, None) => shown.push(concealed(&it.method, answer)),
            (Owner::Operator, None) => {
                merged = Some(shown.len());
                shown.push(concealed(OPERATOR, answer));
            }
            (_, Some(_)) if answer == MethodResult::NotAsked => {}
            (_, Some(at)) => shown[at] = concealed(OPERATOR, answer),
        }
    }
    // At the end of the chain, an unknown user must look like a wrong password.
    if let Some(last) = shown.last_mut()
        && last.method == OPERATOR
        && last.answer == MethodResult::Passed
    {
        *last = concealed(OPERATOR, MethodResult::Refused);
    }
    shown
}

/// An answer without its own reason, which can name servers, keys of the config and other tenants.
fn concealed(method: &str, answer: MethodResult) -> MethodAnswer {
    MethodAnswer {
        method: method.to_owned(),
        answer,
        reason: (answer == MethodResult::Refused).then(|| REFUSED.to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use bifrust_api::types::MethodResult::{Accepted, Failed, NotAsked, Passed, Refused};

    use super::*;

    /// What a tenant sees of a chain with its own method, `password`, two methods of the operator, and `anonymous`.
    fn seen(last: [MethodResult; 3], is_accepted: bool) -> String {
        let steps = [
            (Owner::Tenant, "tokens", Passed),
            (Owner::BuiltIn, "password", Passed),
            (Owner::Operator, "staff", last[0]),
            (Owner::Operator, "web", last[1]),
            (Owner::BuiltIn, "anonymous", last[2]),
        ];
        let all = steps.map(|(owner, name, answer)| {
            let it = MethodAnswer {
                method: name.to_owned(),
                answer,
                reason: Some(format!("why {name}")),
            };
            (owner, it)
        });
        let shown = answers(Vec::from(all), is_accepted);
        let rows: Vec<_> = (shown.into_iter())
            .map(|it| {
                format!(
                    "{} {:?} {}",
                    it.method,
                    it.answer,
                    it.reason.unwrap_or_default()
                )
            })
            .collect();
        rows.join("; ")
    }

    #[test]
    fn a_tenant_cannot_tell_the_refusals_of_the_operators_methods_apart() {
        let known = "tokens Passed why tokens; password Passed why password; (operator)";
        for last in [
            [Refused, NotAsked, NotAsked],
            [Passed, Refused, NotAsked],
            [Passed, Passed, Passed],
            [Accepted, NotAsked, NotAsked],
        ] {
            assert_eq!(seen(last, false), format!("{known} Refused {REFUSED}"));
        }
        let accepted = seen([Passed, Accepted, NotAsked], true);
        assert_eq!(accepted, format!("{known} Accepted "));
        let failed = seen([Failed, NotAsked, NotAsked], false);
        assert_eq!(failed, format!("{known} Failed "));
    }
}
