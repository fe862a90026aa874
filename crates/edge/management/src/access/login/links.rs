//! The links that this node has made and nobody has used yet.

use std::collections::{BTreeSet, HashMap};

use super::Login;
use crate::access::holder::{Account, Holder};
use crate::error::{Error, ErrorKind};

/// How long a link works, in seconds.
const LINK_SECONDS: u64 = 300;

/// Maximum number of unused links of one tenant's keys.
const OF_TENANT_MAX: usize = 16;

/// The same for a key of all tenants, such as that of a portal.
const OF_OPERATOR_MAX: usize = 10_000;

struct Unused {
    login: Login,
    maker: Holder,
    expires_at: u64,
}

#[derive(Default)]
pub(super) struct Links {
    /// By number. Numbers are random, so that no link fits one of a later run of the node.
    unused: HashMap<u64, Unused>,
    /// The expiry and the number of each.
    by_expiry: BTreeSet<(u64, u64)>,
    counts: HashMap<Holder, usize>,
}

impl Links {
    /// Returns the number of the new link, and when it expires.
    pub(super) fn add(
        &mut self,
        maker: Holder,
        login: Login,
        now: u64,
    ) -> Result<(u64, u64), Error> {
        while let Some(&(_, number)) = self.by_expiry.first().filter(|(at, _)| *at <= now) {
            self.by_expiry.pop_first();
            self.take(number, now);
        }
        let max = match maker {
            Holder::Account(Account::Tenant(_)) => OF_TENANT_MAX,
            _ => OF_OPERATOR_MAX,
        };
        let count = self.counts.entry(maker.clone()).or_default();
        if *count >= max {
            let why = format!(
                "{max} links of this key, or of the keys of its tenant, are unused; use one, or wait {LINK_SECONDS} s until they expire"
            );
            return Err(Error::new(ErrorKind::TooMany, why));
        }
        *count += 1;
        let (number, expires_at) = (fastrand::u64(..), now + LINK_SECONDS);
        self.unused.insert(
            number,
            Unused {
                login,
                maker,
                expires_at,
            },
        );
        self.by_expiry.insert((expires_at, number));
        Ok((number, expires_at))
    }

    /// The login of a link, unless the link has expired.
    pub(super) fn get(&self, number: u64, now: u64) -> Option<Login> {
        let link = self.unused.get(&number)?;
        (now < link.expires_at).then(|| link.login.clone())
    }

    /// Removes a link. Returns its login unless it has expired.
    pub(super) fn take(&mut self, number: u64, now: u64) -> Option<Login> {
        let link = self.unused.remove(&number)?;
        self.by_expiry.remove(&(link.expires_at, number));
        match self.counts.get_mut(&link.maker) {
            Some(count) if *count > 1 => *count -= 1,
            _ => drop(self.counts.remove(&link.maker)),
        }
        (now < link.expires_at).then_some(link.login)
    }
}

#[cfg(test)]
mod tests {
    use bifrust_model::TenantName;

    use super::*;
    use crate::access::login::tests::login;

    fn tenant(name: &str) -> Holder {
        Holder::Account(Account::Tenant(TenantName::new(name).unwrap()))
    }

    #[test]
    fn a_link_works_once_and_only_in_time() {
        let mut links = Links::default();
        let [first, second] = [(); 2].map(|()| links.add(tenant("a"), login(), 0).unwrap().0);
        assert_eq!(links.take(first, LINK_SECONDS - 1), Some(login()));
        assert_eq!(links.take(first, 0), None);
        assert_eq!(links.take(second, LINK_SECONDS), None);
        assert!(links.unused.is_empty() && links.by_expiry.is_empty() && links.counts.is_empty());
    }

    #[test]
    fn the_unused_links_of_a_tenant_are_limited_and_take_nothing_from_others() {
        let mut links = Links::default();
        let made = (0..100).filter(|_| links.add(tenant("a"), login(), 0).is_ok());
        assert_eq!(made.count(), OF_TENANT_MAX);
        links.add(tenant("b"), login(), 0).unwrap();
        links.add(tenant("a"), login(), LINK_SECONDS).unwrap();
        assert_eq!(links.unused.len(), 1);
    }
}
