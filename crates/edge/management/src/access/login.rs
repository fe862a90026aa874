//! Logins of browsers to the console.
//!
//! ```text
//! API key or access token --------------.
//! link (works once, at any node) --------+--> POST /v1/login --> cookie: a sealed Login --> Caller of each request
//! the answer of the OpenID issuer ------'
//! ```
//!
//! No node stores a login, so it works on all nodes and survives their restarts. It has no rights of its own: each request
//! looks up the key that it came from. A login of single sign-on has the rights that the issuer has last confirmed.

mod links;
mod seal;

use std::future::ready;
use std::sync::Arc;

use bifrust_formats::types::Role;
use bifrust_model::NodeId;
use bifrust_providers::oidc::{Attempt, RefreshToken};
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

/// Maximum time that a person can take to log in at the issuer, in seconds.
pub const ATTEMPT_SECONDS: u64 = 900;

/// Seals the cookies of single sign-on.
const OF_PERSON: &str = "cookie of a person";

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
    /// The hash of the key that it came from; `None` for a local administrator and for single sign-on.
    pub key: Option<[u8; 32]>,
    /// The name of the key, `oidc:NAME`, or `uid:N`.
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
    /// `ISSUER#SUB`, for a login of single sign-on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub person: Option<String>,
    /// Renews a login of single sign-on at the issuer. Without it, such a login ends an hour after it has begun.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub refresh_token: Option<RefreshToken>,
    /// Seconds after which a refresh token that the issuer has just sent should be used. The cookie does not have it.
    #[serde(skip)]
    pub renew_after: Option<u64>,
}

impl Login {
    /// The login after a request at this time.
    pub fn renewed(&self, now: u64) -> Self {
        Self {
            expires_at: self.ends_at.min(now + IDLE_SECONDS),
            ..self.clone()
        }
    }

    /// Makes a login of single sign-on end an hour after the issuer's last confirmation, because there will be no other.
    pub fn drop_refresh_token(&mut self, confirmed_at: u64) {
        (self.refresh_token, self.renew_after) = (None, None);
        self.ends_at = self.ends_at.min(confirmed_at + IDLE_SECONDS);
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
        let purpose = login.person.as_ref().map_or("cookie", |_| OF_PERSON);
        self.seal.close(purpose, login)
    }

    /// `None` if the value is forged or has expired.
    pub fn of_cookie(&self, value: &str, now: u64) -> Option<Login> {
        let mut purposes = ["cookie", OF_PERSON].into_iter();
        let login: Login = purposes.find_map(|purpose| self.seal.open(purpose, value))?;
        (now < login.expires_at).then_some(login)
    }

    /// The value of the cookie that a browser keeps while the person is at the issuer.
    pub fn cookie_of_attempt(&self, attempt: &Attempt, now: u64) -> Result<String, Error> {
        self.seal
            .close("attempt", &(attempt, now + ATTEMPT_SECONDS))
    }

    /// `None` if the value is forged or has expired.
    pub fn attempt_of_cookie(&self, value: &str, now: u64) -> Option<Attempt> {
        let (attempt, expires_at): (Attempt, u64) = self.seal.open("attempt", value)?;
        (now < expires_at).then_some(attempt)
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
            person: None,
            refresh_token: None,
            renew_after: None,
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

    #[test]
    fn the_cookie_of_a_person_is_none_for_an_older_node() {
        let (own, person) = (logins(1, None), Some("https://id.test#7".to_owned()));
        let login = Login {
            key: None,
            person,
            ..login()
        };
        let cookie = own.cookie_of(&login).unwrap();
        assert_eq!(own.of_cookie(&cookie, IDLE_SECONDS - 1), Some(login));
        assert_eq!(own.of_cookie(&cookie, IDLE_SECONDS), None);
        assert_eq!(own.seal.open::<Login>("cookie", &cookie), None);
    }

    #[test]
    fn an_attempt_expires_and_is_no_login() {
        let (own, attempt) = (logins(1, None), Attempt::new(String::new()).unwrap());
        let cookie = own.cookie_of_attempt(&attempt, 0).unwrap();
        assert!(
            own.attempt_of_cookie(&cookie, ATTEMPT_SECONDS - 1)
                .is_some()
        );
        assert!(own.attempt_of_cookie(&cookie, ATTEMPT_SECONDS).is_none());
        assert_eq!(own.of_cookie(&cookie, 0), None);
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
