//! Bans of the operator and of tenants. A check costs the same however many there are.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::SystemTime;

use bifrust_egress::{IpNet, network};
use bifrust_model::{ClientId, ClientInfo, TenantName};
use bifrust_mqtt::Bans;
use bifrust_registry::{Object, Target};
use bifrust_text::time;
use parking_lot::RwLock;

use crate::fields::BanFields;
use crate::objects::entering::parse;
use crate::{Fields, Objects, in_field, stored_fields};

/// Maximum length of the reason of a ban.
const REASON_BYTES_MAX: usize = 1024;

#[derive(Clone, PartialEq, Eq, Hash)]
enum Subject {
    Client(ClientId),
    User(Arc<str>),
    Network(IpNet),
}

pub(crate) struct Ban {
    subject: Subject,
    expires: SystemTime,
}

impl Ban {
    pub(crate) fn open(fields: &Fields) -> Result<Self, String> {
        let fields: BanFields = parse(fields)?;
        let subject = match (fields.client_id, fields.user, fields.network) {
            (Some(id), None, None) => {
                Subject::Client(ClientId::new(&id).map_err(in_field("client_id"))?)
            }
            (None, Some(user), None) if !user.is_empty() => Subject::User(user.into()),
            (None, None, Some(text)) => Subject::Network(
                network(text.trim())
                    .ok_or("network: write an address, or a network such as 203.0.113.0/24")?,
            ),
            _ => return Err("a ban needs exactly one of client_id, user and network".to_owned()),
        };
        if fields.reason.is_some_and(|it| it.len() > REASON_BYTES_MAX) {
            return Err(format!(
                "reason: it is longer than {REASON_BYTES_MAX} bytes"
            ));
        }
        let expires = fields.expires_at.as_deref().map(time::parse).transpose();
        let expires = expires
            .map_err(in_field("expires_at"))?
            .unwrap_or_else(|| time::from_seconds(u64::MAX));
        Ok(Self { subject, expires })
    }
}

/// The bans of one owner.
#[derive(Default)]
struct List {
    by_name: HashMap<Arc<str>, Ban>,
    by_subject: HashMap<Subject, Ends>,
    ends: Ends,
    /// The number of networks with each length of prefix.
    prefixes: BTreeMap<u8, usize>,
}

/// The expiries of some bans, with their names.
type Ends = BTreeSet<(SystemTime, Arc<str>)>;

impl List {
    fn add(&mut self, name: Arc<str>, ban: Ban) {
        if let Subject::Network(network) = ban.subject {
            *self.prefixes.entry(network.prefix_len()).or_default() += 1;
        }
        let end = (ban.expires, name.clone());
        self.by_subject
            .entry(ban.subject.clone())
            .or_default()
            .insert(end.clone());
        self.ends.insert(end);
        self.by_name.insert(name, ban);
    }

    fn remove(&mut self, name: &str) {
        let Some((name, Ban { subject, expires })) = self.by_name.remove_entry(name) else {
            return;
        };
        if let Subject::Network(network) = subject
            && let Some(count @ 2..) = self.prefixes.remove(&network.prefix_len())
        {
            self.prefixes.insert(network.prefix_len(), count - 1);
        }
        let (end, mut ends) = (
            (expires, name),
            self.by_subject.remove(&subject).unwrap_or_default(),
        );
        self.ends.remove(&end);
        ends.remove(&end);
        if !ends.is_empty() {
            self.by_subject.insert(subject, ends);
        }
    }

    fn has(&self, subject: &Subject, now: SystemTime) -> bool {
        self.by_subject
            .get(subject)
            .and_then(Ends::last)
            .is_some_and(|(end, _)| now < *end)
    }

    fn has_address(&self, address: IpAddr, now: SystemTime) -> bool {
        let mut networks = self
            .prefixes
            .keys()
            .flat_map(|bits| IpNet::new(address.to_canonical(), *bits));
        networks.any(|network| self.has(&Subject::Network(network.trunc()), now))
    }
}

/// The list of `None` applies to all tenants.
#[derive(Default)]
pub(crate) struct BanLists {
    lists: RwLock<HashMap<Option<TenantName>, List>>,
    version: AtomicU64,
}

impl BanLists {
    pub(crate) fn replace(&self, target: &Target, object: Option<&Object>) {
        let ban = object.map(|it| Ban::open(&stored_fields(it))).transpose();
        let ban = ban.inspect_err(|why| tracing::warn!(why, "this node cannot use the {target}"));
        let mut lists = self.lists.write();
        let list = lists.entry(target.tenant.clone()).or_default();
        list.remove(&target.name);
        if let Ok(Some(ban)) = ban {
            list.add(target.name.as_str().into(), ban);
            self.version.fetch_add(1, Ordering::Release);
        } else if list.by_name.is_empty() {
            lists.remove(&target.tenant);
        }
    }

    /// The names of up to `limit` bans of this owner that have ended.
    pub(crate) fn expired(
        &self,
        owner: Option<&TenantName>,
        now: SystemTime,
        limit: usize,
    ) -> Vec<Arc<str>> {
        self.ask(owner, |list| {
            let ended = list.ends.iter().take_while(|(end, _)| *end <= now);
            ended.take(limit).map(|(_, name)| name.clone()).collect()
        })
    }

    fn ask<T: Default>(&self, owner: Option<&TenantName>, ask: impl FnOnce(&List) -> T) -> T {
        if self.version.load(Ordering::Acquire) == 0 {
            return T::default();
        }
        let lists = self.lists.read();
        lists.get(&owner.cloned()).map(ask).unwrap_or_default()
    }
}

impl Bans for Objects {
    fn version(&self) -> u64 {
        self.bans.version.load(Ordering::Acquire)
    }

    fn covers_address(&self, address: IpAddr, now: SystemTime) -> bool {
        self.bans.ask(None, |list| list.has_address(address, now))
    }

    fn covers(&self, client: &ClientInfo, now: SystemTime) -> bool {
        let covers = |list: &List| {
            list.has(&Subject::Client(client.client.clone()), now)
                || client
                    .user
                    .clone()
                    .is_some_and(|user| list.has(&Subject::User(user), now))
                || client
                    .peer
                    .is_some_and(|peer| list.has_address(peer.ip(), now))
        };
        self.bans.ask(None, covers) || self.bans.ask(Some(&client.tenant), covers)
    }

    fn has_withdrawn(&self, tenant: &TenantName, certificates: &[u128]) -> bool {
        self.of(tenant).has_withdrawn(certificates)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_network_is_banned_until_the_last_of_its_bans_ends() {
        let mut list = List::default();
        for (name, text, end) in [
            ("a", "10.1.0.0/16", 10),
            ("b", "10.1.9.9/16", 20),
            ("c", "fd00::/16", 20),
        ] {
            list.add(
                name.into(),
                Ban {
                    subject: Subject::Network(network(text).unwrap()),
                    expires: time::from_seconds(end),
                },
            );
        }
        let has = |list: &List, text: &str, at| {
            list.has_address(text.parse().unwrap(), time::from_seconds(at))
        };
        assert!(has(&list, "::ffff:10.1.2.3", 19) && has(&list, "fd00::1", 19));
        assert!(!has(&list, "10.1.2.3", 20) && !has(&list, "10.2.0.0", 0));
        list.remove("b");
        list.remove("c");
        assert!(has(&list, "10.1.2.3", 9) && !has(&list, "10.1.2.3", 10));
        list.remove("a");
        assert!(list.by_subject.is_empty() && list.ends.is_empty() && list.prefixes.is_empty());
    }
}
