//! Warns of listeners on which passwords and tokens may cross the internet without encryption.

use bifrust_plugin_api::AuthMethod;

use crate::assemble::Assembly;
use crate::assemble::chains::ChainNames;
use crate::assemble::cluster::is_public;
use crate::value_kind::auth_method;
use crate::{Chains, Listener, Transport};

impl Assembly<'_> {
    /// `listeners` come from the config, each with the key of its address.
    pub(super) fn warn_of_plain_passwords(
        &mut self,
        listeners: &[(String, Listener)],
        chains: &Chains,
        has_self_service: bool,
    ) {
        for (key, listener) in listeners {
            let (plain, secure) = match listener.transport {
                Transport::Tcp => ("TCP", "tls"),
                Transport::Ws => ("WebSocket", "wss"),
                Transport::Tls | Transport::Wss => continue,
            };
            let address = listener.address;
            // An address such as 0.0.0.0 counts as public, because it includes all addresses of the machine. A listener
            // with the PROXY protocol accepts only its proxies, and the config does not show whether these use TLS.
            let is_exposed = is_public(address.ip()) && !listener.proxies.has_header;
            if is_exposed && (has_self_service || takes_passwords(listener, chains)) {
                let message = format!(
                    "{address} accepts passwords over plain {plain}, so others on the network can read them; use a \
                     {secure} listener instead (`bifrust init` writes such a config), or listen on a loopback or \
                     private address"
                );
                self.warn(key, message);
            }
        }
    }
}

/// Whether a client of the listener can log in with a password or a token.
fn takes_passwords(listener: &Listener, chains: &Chains) -> bool {
    // Named methods read the password of CONNECT too.
    let reads_password = |chain: &ChainNames| {
        let mut methods = chain.names.iter().map(|name| auth_method(name));
        methods.any(|method| matches!(method, None | Some(AuthMethod::Password)))
    };
    let mut of_tenants = (chains.tenants.iter())
        .filter(|(tenant, _)| listener.tenant.as_ref().is_none_or(|own| own == *tenant));
    listener.auth.contains(&AuthMethod::Password)
        || listener.chain.is_some()
        || of_tenants.any(|(_, chain)| reads_password(chain))
}

#[cfg(test)]
mod tests {
    use crate::{Flags, Sources};

    /// The keys of the listeners that get the warning.
    fn warned(text: &str, flags: Flags) -> Vec<String> {
        let sources = Sources {
            file: Some(("b.toml".into(), text.to_owned())),
            flags,
            ..Sources::default()
        };
        let warnings = sources.load().unwrap().warnings.0.into_iter();
        let warnings = warnings.filter(|it| it.message.contains("accepts passwords over plain"));
        warnings.map(|warning| warning.key).collect()
    }

    #[test]
    fn only_public_listeners_that_take_passwords_without_tls_get_a_warning() {
        let both = ["listen.tcp", "listen.ws"];
        let token = "[auth.jwt.m]\nsecret = 'a secret that is long enough for HS256'\npublish = []\nsubscribe = []";
        let open = |lines: &str| format!("tcp = '0.0.0.0:1'\nws = '0.0.0.0:2'\n{lines}");
        for (text, expected) in [
            ("", &both[..0]),
            (&open(""), &both[..]),
            ("tcp = '203.0.113.7:1'\nws = '10.0.0.7:1'", &both[..1]),
            ("tcp = '127.0.0.1:1'\nws = '[::]:2'", &both[1..]),
            (&open("auth = ['anonymous']"), &[]),
            (
                &open("auth = ['anonymous']\n[tenants.a]\nauth = ['password']"),
                &both,
            ),
            (&open(&format!("auth = ['m']\n{token}")), &both),
            (
                &open("proxy_protocol = true\ntrusted_proxies = ['10.0.0.0/8']"),
                &[],
            ),
            (
                "tcp = 'off'\nws = 'off'\ntls = '0.0.0.0:1'\ncert = 'c'\nkey = 'k'",
                &[],
            ),
        ] {
            let text = format!("[listen]\n{text}\n");
            assert_eq!(warned(&text, Flags::default()), expected, "{text}");
        }
        let without_passwords = Flags {
            is_dev_insecure: true,
            ..Flags::default()
        };
        assert!(warned("[listen]\ntcp = '0.0.0.0:1'\n", without_passwords).is_empty());
    }
}
