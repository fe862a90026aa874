//! Logins of browsers to the console.
//!
//! ```text
//! API key ------------------------------.
//! link (works once, at any node) --------+--> POST /v1/login --> cookie: a sealed Login --> Caller of each request
//! ```
//!
//! No node stores a login, so it works on all nodes and survives their restarts. It has no rights of its own: each request
//! looks up the key that it came from.

mod links;
mod seal;

use std::future::ready;
use std::sync::Arc;

use bifrust_formats::types::Role;
use bifrust_model::NodeId;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use self::links::Links;
use self::seal::Seal;
use crate::access::holder::Holder;
use crate::error::{Error, ErrorKind};
use crate::nodes::{NoAnswer, NodeRequest, Nodes};

/// A login ends after this time without a request, in seconds.
pub const IDLE_SECONDS: u64 = 3600;

/// A login ends after this time in any case, in seconds.
pub const LIFETIME_SECONDS: u64 = 12 * 3600;

/// Begins the secret of each link.
const LINK_PREFIX: &str = "bfl_";

/// The answer to a login that is no longer valid.
pub const ENDED: Error = Error::fixed(
    ErrorKind::Unauthenticated,
    "this login has ended, or its API key was deleted; log in again",
);

const SPENT_LINK: Error = Error::fixed(
    ErrorKind::Unauthenticated,
    "this link was used already or has expired; get a new one, for example with `bifrust console`",
);

/// Who has logged in. Nodes of different versions read each other's cookies, so a new field needs a default.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Login {
    /// The hash of the key that it came from; `None` for a local administrator.
    pub key: Option<[u8; 32]>,
    /// The name of the key, or `uid:N`.
    pub name: String,
    /// The highest role that the login can have.
    pub role: Role,
    /// With its number, because a later tenant can have the same name.
    pub tenant: Option<(String, u64)>,
    /// In seconds since 1970: the end unless it is renewed.
    pub expires_at: u64,
    /// The end in any case.
    pub ends_at: u64,
    /// Whether HTTPS requires the prefix `__Host-` of its cookie. False in a link.
    #[serde(default)]
    pub needs_prefix: bool,
}

impl Login {
    /// The login after a request at this time.
    pub fn renewed(&self, now: u64) -> Self {
        Self {
            expires_at: self.ends_at.min(now + IDLE_SECONDS),
            ..self.clone()
        }
    }
}

/// Asks the node that has made a link to hand over its login and to forget it.
#[derive(Serialize, Deserialize)]
struct Redeem {
    number: u64,
    now: u64,
}

impl NodeRequest for Redeem {
    const NAME: &'static str = "login.redeem";
    type Answer = Option<Login>;
}

/// Asks the node that has made a link for its login. The link stays valid.
#[derive(Serialize, Deserialize)]
struct Preview(Redeem);

impl NodeRequest for Preview {
    const NAME: &'static str = "login.preview";
    type Answer = Option<Login>;
}

/// The kinds of links that a request uses up. The request must not log anybody in with another kind.
#[derive(Clone, Copy)]
pub struct Spending {
    /// Links for one tenant.
    pub of_tenant: bool,
    /// Links for all tenants.
    pub of_operator: bool,
}

/// Makes and checks the cookies and links of logins.
pub struct Logins {
    seal: Seal,
    links: Arc<Mutex<Links>>,
    nodes: Nodes,
}

impl Logins {
    /// All nodes of a cluster need the same `secret`. What was sealed with one of `accepted` is valid too.
    pub fn start(
        secret: [u8; 32],
        accepted: impl Iterator<Item = [u8; 32]>,
        nodes: &Nodes,
    ) -> Self {
        let links = Arc::<Mutex<Links>>::default();
        let own = links.clone();
        nodes.serve(move |Redeem { number, now }| ready(own.lock().take(number, now)));
        let own = links.clone();
        nodes.serve(move |Preview(Redeem { number, now })| {
            let links = own.lock();
            ready(links.get(number, now))
        });
        Self {
            seal: Seal::new(secret, accepted),
            links,
            nodes: nodes.clone(),
        }
    }

    /// The value of the cookie.
    pub fn cookie_of(&self, login: &Login) -> Result<String, Error> {
        self.seal.close("cookie", login)
    }

    /// `None` if the value is forged or has expired.
    pub fn of_cookie(&self, value: &str, now: u64) -> Option<Login> {
        let login: Login = self.seal.open("cookie", value)?;
        (now < login.expires_at).then_some(login)
    }

    /// The secret of a new link, and when it expires.
    pub fn link_to(&self, login: Login, maker: Holder, now: u64) -> Result<(String, u64), Error> {
        let mut links = self.links.lock();
        let (number, expires_at) = links.add(maker, login, now)?;
        // Sealed, so that strangers cannot make nodes ask each other.
        let sealed = self.seal.close("link", &(self.nodes.own().0, number))?;
        Ok((format!("{LINK_PREFIX}{sealed}"), expires_at))
    }

    /// The login of a link. `None` if the secret belongs to no login link.
    pub async fn of_link(
        &self,
        secret: &str,
        Spending {
            of_tenant,
            of_operator,
        }: Spending,
        now: u64,
    ) -> Option<Result<Login, Error>> {
        let Some((node, number)) = self.seal.open("link", secret.strip_prefix(LINK_PREFIX)?) else {
            return Some(Err(SPENT_LINK));
        };
        let (node, redeem) = (NodeId(node), Redeem { number, now });
        let preview = if of_tenant && of_operator {
            None
        } else {
            Some(self.nodes.ask(node, &Preview(Redeem { number, now })).await)
        };
        let is_spent = |preview: &Result<Option<Login>, NoAnswer>| match preview {
            Ok(Some(Login {
                tenant: Some(_), ..
            })) => of_tenant,
            Ok(Some(_)) => of_operator,
            // A node of version 0.2.0 has no preview.
            Err(NoAnswer::Unsupported) => of_tenant || of_operator,
            Ok(None) | Err(_) => false,
        };
        let answer = match preview.filter(|it| !is_spent(it)) {
            Some(preview) => preview,
            None => self.nodes.ask(node, &redeem).await,
        };
        Some(match answer {
            Ok(Some(login)) => Ok(login),
            Ok(None) | Err(NoAnswer::NotMember) => Err(SPENT_LINK),
            Err(why) => Err(Error::unavailable(format!(
                "the node that has made this link {why}; get a new link"
            ))),
        })
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) fn login() -> Login {
        Login {
            key: Some([7; 32]),
            name: "k".to_owned(),
            role: Role::Viewer,
            tenant: None,
            expires_at: IDLE_SECONDS,
            ends_at: LIFETIME_SECONDS,
            needs_prefix: false,
        }
    }

    fn logins(secret: u8, accepted: Option<u8>) -> Logins {
        Logins::start(
            [secret; 32],
            accepted.map(|it| [it; 32]).into_iter(),
            &Nodes::new(NodeId(1), None),
        )
    }

    #[test]
    fn a_cookie_is_valid_for_its_time_on_nodes_that_accept_its_secret() {
        let own = logins(1, None);
        let cookie = own.cookie_of(&login()).unwrap();
        assert_eq!(own.of_cookie(&cookie, IDLE_SECONDS - 1), Some(login()));
        assert_eq!(own.of_cookie(&cookie, IDLE_SECONDS), None);
        assert_eq!(logins(2, Some(1)).of_cookie(&cookie, 0), Some(login()));
        assert_eq!(logins(2, None).of_cookie(&cookie, 0), None);
        for cut in 0..cookie.len() {
            assert_eq!(own.of_cookie(&cookie[..cut], 0), None);
        }
    }

    #[tokio::test]
    async fn only_a_request_that_accepts_its_kind_uses_up_a_link() {
        let logins = logins(1, None);
        for tenant in [None, Some(("acme".to_owned(), 1))] {
            let has_tenant = tenant.is_some();
            let (secret, _) = logins
                .link_to(Login { tenant, ..login() }, Holder::Administrators, 0)
                .unwrap();
            for (of_tenant, is_valid) in
                [(!has_tenant, true), (has_tenant, true), (has_tenant, false)]
            {
                let spending = Spending {
                    of_tenant,
                    of_operator: !of_tenant,
                };
                assert_eq!(
                    logins.of_link(&secret, spending, 0).await.unwrap().is_ok(),
                    is_valid
                );
            }
        }
    }

    #[test]
    fn renewals_do_not_lengthen_the_lifetime() {
        assert_eq!(login().renewed(100).expires_at, 100 + IDLE_SECONDS);
        assert_eq!(
            login().renewed(LIFETIME_SECONDS - 5).expires_at,
            LIFETIME_SECONDS
        );
    }
}
