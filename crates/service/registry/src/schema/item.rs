//! The row of a declared item. Its key begins with the number of its tenant, so that the rows of a deleted tenant
//! never belong to a later one of the same name.

use std::collections::BTreeMap;
use std::sync::Arc;

use bifrust_model::SettingValue;
use bifrust_model::record::{self, RecordError};
use bifrust_model::{TenantName, TenantNumber};
use bytes::Bytes;
use serde_json::Value;

use crate::{
    Adjustable, ApiKey, Creator, Item, Kind, Limits, Object, OldPassword, Overrides, Placement,
    Plan, Quota, Role, TenantState, User, Weight,
};

const VERSION: u8 = 1;

/// Bytes that an item counts in addition to its row, for the memory that each node needs for it.
pub(crate) const ITEM_OVERHEAD: usize = 512;

/// The prefix of the keys of all items.
pub(crate) const PREFIX: [u8; 1] = [super::ITEM];

/// The owner of items that belong to no tenant.
pub(crate) const CLUSTER: TenantNumber = TenantNumber(0);

/// Identifies a row. Ids have the order of their keys.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Id {
    pub(crate) owner: TenantNumber,
    pub(crate) kind: Kind,
    pub(crate) name: String,
}

impl Id {
    /// The row with the state of a tenant. It is the first of the tenant's rows.
    pub(crate) fn tenant(owner: TenantNumber) -> Self {
        Self {
            owner,
            kind: Kind::Tenant,
            name: String::new(),
        }
    }

    pub(crate) fn key(&self) -> Bytes {
        let (owner, name) = (prefix(self.owner), self.name.as_bytes());
        [&owner[..], &[self.kind as u8], name].concat().into()
    }

    pub(crate) fn of_key(key: &[u8]) -> Result<Self, RecordError> {
        let invalid = || RecordError::Invalid("key of an item");
        let rest = key.strip_prefix(&PREFIX).ok_or_else(invalid)?;
        let (owner, rest) = rest.split_first_chunk().ok_or_else(invalid)?;
        let (number, name) = rest.split_first().ok_or_else(invalid)?;
        Ok(Self {
            owner: TenantNumber(u64::from_be_bytes(*owner)),
            kind: kind((*number).into())?,
            name: str::from_utf8(name).map_err(|_| invalid())?.to_owned(),
        })
    }
}

/// The prefix of the keys of one owner's items.
pub(crate) fn prefix(owner: TenantNumber) -> Vec<u8> {
    [&PREFIX[..], &owner.key()].concat()
}

pub(super) fn kind(number: u32) -> Result<Kind, RecordError> {
    (Kind::all().find(|kind| *kind as u32 == number)).ok_or(RecordError::Invalid("item kind"))
}

/// The value of a row.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Stored {
    /// The name of the owner; `None` for the cluster.
    pub(crate) tenant: Option<TenantName>,
    pub(crate) item: Item,
    /// The item is a tenant that was deleted, and whose data may still exist.
    pub(crate) is_deleted: bool,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Record {
    #[prost(string, optional, tag = "1")]
    tenant: Option<String>,
    #[prost(message, optional, tag = "2")]
    item: Option<ItemRecord>,
    #[prost(bool, tag = "3")]
    is_deleted: bool,
}

/// An item of any kind. The fields of other kinds are empty.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct ItemRecord {
    #[prost(uint32, tag = "1")]
    kind: u32,
    #[prost(bool, tag = "2")]
    is_suspended: bool,
    #[prost(message, repeated, tag = "3")]
    settings: Vec<Named>,
    #[prost(message, repeated, tag = "4")]
    quotas: Vec<Named>,
    #[prost(string, tag = "5")]
    password_hash: String,
    #[prost(string, optional, tag = "6")]
    scram: Option<String>,
    #[prost(message, optional, tag = "7")]
    publish: Option<Rules>,
    #[prost(message, optional, tag = "8")]
    subscribe: Option<Rules>,
    #[prost(bytes = "vec", tag = "9")]
    key_hash: Vec<u8>,
    #[prost(uint32, tag = "10")]
    role: u32,
    #[prost(uint64, optional, tag = "11")]
    expires_at: Option<u64>,
    #[prost(string, repeated, tag = "12")]
    node_roles: Vec<String>,
    /// Missing for the default.
    #[prost(uint64, optional, tag = "13")]
    weight: Option<u64>,
    #[prost(string, optional, tag = "14")]
    plan: Option<String>,
    #[prost(message, repeated, tag = "15")]
    chosen: Vec<Named>,
    #[prost(btree_map = "string, string", tag = "16")]
    labels: BTreeMap<String, String>,
    #[prost(message, repeated, tag = "17")]
    adjustable: Vec<AdjustableRecord>,
    #[prost(string, tag = "18")]
    json: String,
    #[prost(message, optional, tag = "19")]
    acl: Option<Rules>,
    #[prost(message, optional, tag = "24")]
    topic_roles: Option<Rules>,
    #[prost(message, optional, tag = "25")]
    old_password: Option<OldPasswordRecord>,
    #[prost(message, optional, tag = "26")]
    creator: Option<CreatorRecord>,
    #[prost(bool, tag = "40")]
    is_suspended_by_apply: bool,
    #[prost(uint64, tag = "41")]
    since: u64,
    #[prost(string, tag = "42")]
    text: String,
    #[prost(bool, tag = "30")]
    binds_client_id: bool,
}

#[derive(Clone, PartialEq, prost::Message)]
struct CreatorRecord {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(string, optional, tag = "2")]
    person: Option<String>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct OldPasswordRecord {
    #[prost(string, tag = "1")]
    hash: String,
    #[prost(uint64, tag = "2")]
    until: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
struct AdjustableRecord {
    #[prost(string, tag = "1")]
    name: String,
    /// The lowest and the highest value, or nothing.
    #[prost(uint64, repeated, tag = "2")]
    bounds: Vec<u64>,
}

impl AdjustableRecord {
    fn of((name, adjustable): (&String, &Adjustable)) -> Self {
        let bounds = match *adjustable {
            Adjustable::Freely => Vec::new(),
            Adjustable::Between(min, max) => vec![min, max],
        };
        Self {
            name: name.clone(),
            bounds,
        }
    }

    fn read(self) -> Result<(String, Adjustable), RecordError> {
        match self.bounds[..] {
            [] => Ok((self.name, Adjustable::Freely)),
            [min, max] => Ok((self.name, Adjustable::Between(min, max))),
            _ => Err(RecordError::Invalid("bounds of a setting")),
        }
    }
}

/// A setting or quota. Its value is the switch or the word if there is one, else the number.
#[derive(Clone, PartialEq, prost::Message)]
struct Named {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(uint64, tag = "2")]
    number: u64,
    #[prost(bool, optional, tag = "3")]
    switch: Option<bool>,
    #[prost(string, optional, tag = "4")]
    word: Option<String>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Rules {
    #[prost(string, repeated, tag = "1")]
    filters: Vec<String>,
}

/// Roles with their stored numbers.
const ROLES: [(Role, u32); 3] = [(Role::Viewer, 1), (Role::Operator, 2), (Role::Admin, 3)];

pub(crate) fn encode(stored: &Stored) -> Bytes {
    let record = Record {
        tenant: stored.tenant.as_ref().map(ToString::to_string),
        item: Some((&stored.item).into()),
        is_deleted: stored.is_deleted,
    };
    record::encode(VERSION, &record)
}

pub(crate) fn decode(bytes: Bytes) -> Result<Stored, RecordError> {
    let record: Record = record::decode(bytes, VERSION)?;
    let item = record.item.ok_or(RecordError::Invalid("item"))?;
    Ok(Stored {
        tenant: owner(record.tenant)?,
        item: item.try_into()?,
        is_deleted: record.is_deleted,
    })
}

pub(super) fn owner(name: Option<String>) -> Result<Option<TenantName>, RecordError> {
    let name = name.map(|name| TenantName::new(&name)).transpose();
    name.map_err(|_| RecordError::Invalid("tenant name"))
}

/// An item without its owner, in the form in which a node keeps users in memory.
pub(crate) fn pack(item: &Item) -> Arc<[u8]> {
    prost::Message::encode_to_vec(&ItemRecord::from(item)).into()
}

pub(crate) fn unpack(bytes: &[u8]) -> Item {
    let record = <ItemRecord as prost::Message>::decode(bytes).ok();
    (record.and_then(|it| it.try_into().ok())).expect("`pack` has made the bytes")
}

/// What an item counts towards the limits of size: its row, and [`ITEM_OVERHEAD`].
pub(crate) fn charge(name: &str, tenant: Option<&TenantName>, item: &Item) -> u64 {
    let stored = Stored {
        tenant: tenant.cloned(),
        item: item.clone(),
        is_deleted: false,
    };
    let key = Id::tenant(CLUSTER).key().len() + name.len();
    (key + encode(&stored).len() + ITEM_OVERHEAD) as u64
}

/// The size of an item in its row, in bytes.
pub(crate) fn size(item: &Item) -> usize {
    prost::Message::encoded_len(&ItemRecord::from(item))
}

impl From<&Item> for ItemRecord {
    fn from(item: &Item) -> Self {
        let mut record = Self {
            kind: item.kind() as u32,
            ..Self::default()
        };
        match item {
            Item::Tenant(state) => {
                record.is_suspended = state.is_suspended;
                record.is_suspended_by_apply = state.is_suspended_by_apply;
                record.weight =
                    (state.weight != Weight::default()).then(|| state.weight.get().into());
                record.settings = named_settings(&state.settings);
                record.quotas = named_limits(&state.quotas);
                record.plan = state.plan.clone();
                record.chosen = named_settings(&state.chosen);
                record.labels = state.labels.clone();
            }
            Item::Plan(plan) => {
                record.settings = named_settings(&plan.settings);
                record.quotas = named_limits(&plan.quotas);
                record.adjustable = plan.adjustable.iter().map(AdjustableRecord::of).collect();
            }
            Item::Mark { since, text } => (record.since, record.text) = (*since, text.clone()),
            Item::Object(object) => record.json = object.json.to_string(),
            Item::User(user) => {
                record.password_hash = user.password_hash.clone();
                record.scram = user.scram.clone();
                record.old_password = (user.old_password.clone())
                    .map(|OldPassword { hash, until }| OldPasswordRecord { hash, until });
                record.publish = user.publish.clone().map(|filters| Rules { filters });
                record.subscribe = user.subscribe.clone().map(|filters| Rules { filters });
                record.acl = user.acl.clone().map(|filters| Rules { filters });
                record.binds_client_id = user.binds_client_id;
                record.topic_roles = user.roles.clone().map(|filters| Rules { filters });
            }
            Item::Key(key) => {
                record.key_hash = key.hash.to_vec();
                let role = ROLES.iter().find(|(role, _)| *role == key.role);
                record.role = role.map_or(0, |(_, number)| *number);
                record.expires_at = key.expires_at;
                record.creator = (key.creator.as_deref().cloned())
                    .map(|Creator { name, person }| CreatorRecord { name, person });
            }
            Item::Placement(placement) => record.node_roles = placement.roles.clone(),
        }
        record
    }
}

fn named_settings(settings: &Overrides) -> Vec<Named> {
    settings
        .values()
        .map(|(name, value)| named(name, value))
        .collect()
}

fn named_limits(limits: &Limits) -> Vec<Named> {
    limits
        .iter()
        .map(|(quota, limit)| named(quota.name(), &SettingValue::Number(limit)))
        .collect()
}

fn named(name: &str, value: &SettingValue) -> Named {
    let mut named = Named {
        name: name.to_owned(),
        ..Named::default()
    };
    match value {
        SettingValue::Switch(is_on) => named.switch = Some(*is_on),
        SettingValue::Number(number) => named.number = *number,
        SettingValue::Word(word) => named.word = Some(word.clone()),
    }
    named
}

impl TryFrom<ItemRecord> for Item {
    type Error = RecordError;

    fn try_from(record: ItemRecord) -> Result<Self, RecordError> {
        Ok(match kind(record.kind)? {
            Kind::Tenant => Self::Tenant(TenantState {
                weight: Weight::new(record.weight.unwrap_or(1))
                    .map_err(|_| RecordError::Invalid("weight"))?,
                is_suspended: record.is_suspended,
                is_suspended_by_apply: record.is_suspended_by_apply,
                settings: settings(record.settings)?,
                quotas: (record.quotas.iter().map(quota)).collect::<Result<_, _>>()?,
                plan: record.plan,
                chosen: settings(record.chosen)?,
                labels: record.labels,
            }),
            Kind::Plan => Self::Plan(Plan {
                settings: settings(record.settings)?,
                quotas: (record.quotas.iter().map(quota)).collect::<Result<_, _>>()?,
                adjustable: (record.adjustable.into_iter().map(AdjustableRecord::read))
                    .collect::<Result<_, _>>()?,
            }),
            kind @ (Kind::Host
            | Kind::Authority
            | Kind::Method
            | Kind::Chain
            | Kind::Sink
            | Kind::Ban
            | Kind::Role
            | Kind::JoinRule) => Self::Object(Object {
                kind,
                json: record.json.into(),
            }),
            Kind::User => Self::User(User {
                password_hash: record.password_hash,
                scram: record.scram,
                old_password: (record.old_password)
                    .map(|OldPasswordRecord { hash, until }| OldPassword { hash, until }),
                publish: record.publish.map(|rules| rules.filters),
                subscribe: record.subscribe.map(|rules| rules.filters),
                acl: record.acl.map(|rules| rules.filters),
                roles: record.topic_roles.map(|names| names.filters),
                binds_client_id: record.binds_client_id,
            }),
            Kind::Key => {
                let role = ROLES.iter().find(|(_, number)| *number == record.role);
                let hash = record.key_hash.try_into();
                Self::Key(ApiKey {
                    hash: hash.map_err(|_| RecordError::Invalid("hash of a key"))?,
                    role: role.ok_or(RecordError::Invalid("role"))?.0,
                    expires_at: record.expires_at,
                    creator: (record.creator)
                        .map(|CreatorRecord { name, person }| Box::new(Creator { name, person })),
                })
            }
            Kind::Mark => Self::Mark {
                since: record.since,
                text: record.text,
            },
            Kind::Placement => Self::Placement(Placement {
                roles: record.node_roles,
            }),
        })
    }
}

fn settings(all: Vec<Named>) -> Result<Overrides, RecordError> {
    let mut settings = Overrides::default();
    for named in all {
        let value = (named.switch.map(Value::from))
            .or_else(|| named.word.map(Value::from))
            .unwrap_or_else(|| named.number.into());
        (settings.set(&named.name, &value)).map_err(|_| RecordError::Invalid("setting"))?;
    }
    Ok(settings)
}

fn quota(named: &Named) -> Result<(Quota, u64), RecordError> {
    let quota = Quota::ALL.iter().find(|quota| quota.name() == named.name);
    Ok((*quota.ok_or(RecordError::Invalid("quota"))?, named.number))
}

#[cfg(test)]
pub(super) mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    fn states() -> impl Strategy<Value = TenantState> {
        let settings = prop::sample::subsequence(
            vec![
                ("MaxInflight", json!(7)),
                ("MsgPubPerSec", json!(0)),
                ("RetainEnabled", json!(false)),
                ("RetainMessageMatchLimit", json!("none")),
            ],
            0..4,
        );
        let quotas = prop::collection::vec((prop::sample::select(Quota::ALL), any::<u64>()), 0..3);
        (
            any::<bool>(),
            settings,
            quotas,
            1..=3u64,
            prop::option::of("[a-z]{1,3}"),
        )
            .prop_map(|(is_suspended, values, quotas, weight, plan)| {
                let mut settings = Overrides::default();
                for (name, value) in values {
                    settings.set(name, &value).unwrap();
                }
                TenantState {
                    is_suspended,
                    is_suspended_by_apply: is_suspended && weight == 1,
                    chosen: settings.clone(),
                    labels: plan.iter().map(|it| (it.clone(), it.repeat(2))).collect(),
                    plan,
                    settings,
                    quotas: quotas.into_iter().collect(),
                    weight: Weight::new(weight).unwrap(),
                }
            })
    }

    pub(crate) fn items() -> impl Strategy<Value = Item> {
        let texts = || prop::collection::vec(".{0,5}", 0..3);
        let rules = || prop::option::of(texts());
        let user = (".{0,9}", any::<Option<String>>(), rules(), rules(), rules());
        let key = (any::<[u8; 32]>(), 0..ROLES.len(), any::<Option<u64>>());
        prop_oneof![
            states().prop_map(Item::Tenant),
            (any::<u64>(), ".{0,9}").prop_map(|(since, text)| Item::Mark { since, text }),
            (states(), any::<Option<(u64, u64)>>()).prop_map(|(state, bounds)| {
                let bounds =
                    bounds.map_or(Adjustable::Freely, |it| Adjustable::Between(it.0, it.1));
                Item::Plan(Plan {
                    settings: state.settings,
                    quotas: state.quotas,
                    adjustable: [("MaxInflight".to_owned(), bounds)].into(),
                })
            }),
            (prop::sample::select(&Kind::OBJECTS[..]), ".{0,9}").prop_map(|(kind, json)| {
                Item::Object(Object {
                    kind,
                    json: json.into(),
                })
            }),
            (user, rules(), any::<(Option<(String, u64)>, bool)>()).prop_map(
                |(
                    (password_hash, scram, publish, subscribe, acl),
                    roles,
                    (old, binds_client_id),
                )| {
                    Item::User(User {
                        old_password: old.map(|(hash, until)| OldPassword { hash, until }),
                        password_hash,
                        scram,
                        publish,
                        subscribe,
                        acl,
                        roles,
                        binds_client_id,
                    })
                }
            ),
            (key, any::<Option<(String, Option<String>)>>()).prop_map(
                |((hash, role, expires_at), creator)| Item::Key(ApiKey {
                    hash,
                    role: ROLES[role].0,
                    expires_at,
                    creator: creator.map(|(name, person)| Box::new(Creator { name, person })),
                })
            ),
            texts().prop_map(|roles| Item::Placement(Placement { roles })),
        ]
    }

    pub(crate) fn rows() -> impl Strategy<Value = (Id, Stored)> {
        let id = (any::<u64>(), ".{0,5}");
        let tenant = prop::option::of("[a-z]{1,5}");
        (id, tenant, items(), any::<bool>()).prop_map(
            |((owner, name), tenant, item, is_deleted)| {
                let id = Id {
                    owner: TenantNumber(owner),
                    kind: item.kind(),
                    name,
                };
                let stored = Stored {
                    tenant: super::owner(tenant).unwrap(),
                    item,
                    is_deleted,
                };
                (id, stored)
            },
        )
    }

    proptest! {
        #[test]
        fn rows_read_back_and_keep_their_order((id, stored) in rows(), (other, _) in rows()) {
            prop_assert_eq!(&Id::of_key(&id.key()).unwrap(), &id);
            prop_assert_eq!(decode(encode(&stored)).unwrap(), stored);
            prop_assert_eq!(id.cmp(&other), id.key().cmp(&other.key()));
        }

        #[test]
        fn any_bytes_are_a_row_or_not(bytes in any::<Vec<u8>>()) {
            let _ = Id::of_key(&bytes);
            let _ = decode(bytes.into());
        }
    }
}
