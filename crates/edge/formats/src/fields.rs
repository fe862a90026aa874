//! Names and values in requests that change the registry. Each is checked while it is parsed, so that an error has the
//! line and the key of the mistake.

use std::collections::BTreeMap;
use std::fmt;
use std::marker::PhantomData;
use std::time::SystemTime;

use bifrust_model::TenantName;
use bifrust_providers::{AccessRule, ScramVerifier, check_acl, check_password_hash};
use bifrust_registry::{Limits, NAME_BYTES_MAX, Overrides, Placement, Quota, TenantState};
use bifrust_text::time::{self, TimeError};
use serde::de::{DeserializeSeed, Error as _, MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::Value;

use super::amounts;

/// Maximum number of a tenant's labels, and length of their texts.
const LABELS_MAX: usize = 32;
const LABEL_BYTES_MAX: usize = 256;

/// Defines texts that are valid if their function, which may also change the spelling, succeeds.
macro_rules! checked_texts {
    ($($(#[$doc:meta])* $visibility:vis $name:ident: $check:expr;)+) => {$(
        $(#[$doc])*
        #[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
        #[serde(try_from = "String")]
        $visibility struct $name($visibility String);

        impl TryFrom<String> for $name {
            type Error = String;

            fn try_from(text: String) -> Result<Self, String> {
                let check: fn(String) -> Result<String, String> = $check;
                check(text).map(Self)
            }
        }
    )+};
}

checked_texts! {
    /// The name of a user.
    pub UserName: |name| {
        let is_valid = (1..=NAME_BYTES_MAX).contains(&name.len()) && !name.contains('\0');
        let error = || format!("the name of a user has 1 to {NAME_BYTES_MAX} bytes, and no U+0000");
        is_valid.then_some(name).ok_or_else(error)
    };
    /// The name of an API key.
    pub KeyName: |name| like_a_tenant(name, "a name for a key");
    /// The name of a plan.
    pub PlanName: |name| like_a_tenant(name, "a name for a plan");
    /// The name of a label.
    pub LabelName: |name| like_a_tenant(name, "a name for a label");
    /// The id of a node, in lower case.
    pub NodeName: |id| hex(id, 32, "the id of a node has 32 hex digits; `bifrust cluster status --json` shows it");
    /// A role in a placement rule.
    pub NodeRole: |role| {
        let error = || format!("a placement rule has the roles {}", Placement::ROLES.join(", "));
        Placement::ROLES.contains(&role.as_str()).then_some(role).ok_or_else(error)
    };
    /// The SHA-256 hash of the secret of an API key, in lower case.
    pub KeyHash: |hash| hex(hash, 64, "the SHA-256 hash of a secret has 64 hex digits");
    /// The hash of a password, as in the users file.
    pub PasswordHash: |hash| check_password_hash(&hash).map(|()| hash);
    /// A SCRAM verifier, as in the users file.
    pub Scram: |text| parsed::<ScramVerifier>(&text).map(|_| text);
    /// A topic rule.
    pub Rule: |text| parsed::<AccessRule>(&text).map(|_| text);
    /// A rule of an `acl`.
    pub AclRule: |text| check_acl(std::slice::from_ref(&text)).map(|()| text);
    /// The name of a setting, as the config spells it.
    pub SettingName: |name| Overrides::name(&name).map(str::to_owned).map_err(|error| error.to_string());
    /// The name of a quota, as the API spells it.
    pub QuotaName: |name| parsed::<Quota>(&name).map(|quota| quota.name().to_owned());
}

/// The weight of a tenant.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(try_from = "u64", into = "u64")]
pub struct Weight(pub bifrust_registry::Weight);

impl Weight {
    /// `None` for the default, which documents leave out.
    pub fn of(state: &TenantState) -> Option<Self> {
        (state.weight != bifrust_registry::Weight::default()).then_some(Self(state.weight))
    }
}

impl TryFrom<u64> for Weight {
    type Error = bifrust_registry::WeightError;

    fn try_from(number: u64) -> Result<Self, Self::Error> {
        bifrust_registry::Weight::new(number).map(Self)
    }
}

impl From<Weight> for u64 {
    fn from(weight: Weight) -> Self {
        weight.0.get().into()
    }
}

fn like_a_tenant(name: String, what: &str) -> Result<String, String> {
    match TenantName::new(&name) {
        Ok(_) => Ok(name),
        Err(error) => Err(error.to_string().replacen("a tenant name", what, 1)),
    }
}

fn hex(text: String, digits: usize, error: &str) -> Result<String, String> {
    let is_valid = text.len() == digits && text.bytes().all(|byte| byte.is_ascii_hexdigit());
    (is_valid.then(|| text.to_ascii_lowercase())).ok_or_else(|| error.to_owned())
}

fn parsed<T: std::str::FromStr<Err: fmt::Display>>(text: &str) -> Result<T, String> {
    text.parse().map_err(|error: T::Err| error.to_string())
}

/// The texts of rules, as the registry stores them.
pub fn texts(rules: &[Rule]) -> Vec<String> {
    rules.iter().map(|rule| rule.0.clone()).collect()
}

/// The name of a tenant.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Tenant(pub TenantName);

impl TryFrom<String> for Tenant {
    type Error = String;

    fn try_from(name: String) -> Result<Self, String> {
        let name = TenantName::new(&name);
        name.map(Self).map_err(|error| error.to_string())
    }
}

impl From<Tenant> for String {
    fn from(tenant: Tenant) -> Self {
        tenant.0.to_string()
    }
}

/// Seconds since 1970, written as in RFC 3339.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(try_from = "Value")]
pub struct Time(pub u64);

impl Time {
    /// The last second of the year 9999, the latest time that RFC 3339 can write.
    pub const MAX: Self = Self(253_402_300_799);

    /// The time of the wall clock.
    pub fn now() -> Self {
        Self::of(SystemTime::now())
    }

    /// Reads a time with the fraction of its second, as milliseconds since 1970.
    pub fn parse_ms(text: &str) -> Option<u64> {
        let since = time::parse_since_1970(text).ok()?;
        since.as_millis().try_into().ok()
    }

    fn of(time: SystemTime) -> Self {
        let since = time.duration_since(SystemTime::UNIX_EPOCH);
        Self(since.unwrap_or_default().as_secs())
    }
}

impl TryFrom<Value> for Time {
    type Error = TimeError;

    fn try_from(value: Value) -> Result<Self, Self::Error> {
        // A time without quotes in TOML arrives as a table with one text.
        let inner = value.as_object().and_then(|table| table.values().next());
        let text = inner.unwrap_or(&value).as_str().unwrap_or_default();
        time::parse_since_1970(text).map(|since| Self(since.as_secs()))
    }
}

impl fmt::Display for Time {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        time::format_seconds(time::from_seconds(self.0)).fmt(f)
    }
}

impl Serialize for Time {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

/// A key of a [`Table`].
pub trait Key<V>: Ord {
    /// Reads the value that the key has.
    fn read<'de, D: Deserializer<'de>>(&self, deserializer: D) -> Result<V, D::Error>
    where
        V: Deserialize<'de>,
    {
        V::deserialize(deserializer)
    }

    /// Checks the value that the key has.
    fn check(&self, _value: &V) -> Result<(), String> {
        Ok(())
    }
}

impl<V> Key<V> for Tenant {}
impl<V> Key<V> for UserName {}
impl<V> Key<V> for KeyName {}
impl<V> Key<V> for NodeName {}
impl<V> Key<V> for PlanName {}
impl<V> Key<V> for String {}

impl Key<Option<String>> for LabelName {
    fn check(&self, text: &Option<String>) -> Result<(), String> {
        let is_valid = text.as_ref().is_none_or(|it| it.len() <= LABEL_BYTES_MAX);
        is_valid
            .then_some(())
            .ok_or_else(|| format!("a label has at most {LABEL_BYTES_MAX} bytes"))
    }
}

impl Key<Value> for SettingName {
    fn read<'de, D: Deserializer<'de>>(&self, deserializer: D) -> Result<Value, D::Error> {
        amounts::of_setting(&self.0, Value::deserialize(deserializer)?).map_err(D::Error::custom)
    }

    fn check(&self, value: &Value) -> Result<(), String> {
        (Overrides::default().set(&self.0, value)).map_err(|error| error.to_string())
    }
}

impl Key<Value> for QuotaName {
    fn read<'de, D: Deserializer<'de>>(&self, deserializer: D) -> Result<Value, D::Error> {
        amounts::of_quota(&self.0, Value::deserialize(deserializer)?).map_err(D::Error::custom)
    }

    fn check(&self, value: &Value) -> Result<(), String> {
        // TOML has no larger numbers.
        let is_valid = value.is_null() || value.as_i64().is_some_and(|limit| limit >= 0);
        let error = || format!("{} must be a whole number from 0 to {}", self.0, i64::MAX);
        is_valid.then_some(()).ok_or_else(error)
    }
}

/// A map in which no key may appear twice.
#[derive(Debug, Serialize)]
#[serde(transparent)]
pub struct Table<K, V>(pub BTreeMap<K, V>);

impl<K, V> Table<K, V> {
    /// Whether the table has no entry.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl<K, V> Default for Table<K, V> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<K: Ord, V> FromIterator<(K, V)> for Table<K, V> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(entries: I) -> Self {
        Self(entries.into_iter().collect())
    }
}

impl<'de, K: Key<V> + Deserialize<'de>, V: Deserialize<'de>> Deserialize<'de> for Table<K, V> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(Self::default())
    }
}

impl<'de, K: Key<V> + Deserialize<'de>, V: Deserialize<'de>> Visitor<'de> for Table<K, V> {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a table of names and their values")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<Self, A::Error> {
        while let Some(key) = map.next_key()? {
            let value = map.next_value_seed(ValueOf {
                key: &key,
                is_repeated: self.0.contains_key(&key),
                value: PhantomData,
            })?;
            self.0.insert(key, value);
        }
        Ok(self)
    }
}

/// Reads and checks the value of a key. The parser gives an error from here the position of the value.
struct ValueOf<'a, K, V> {
    key: &'a K,
    is_repeated: bool,
    value: PhantomData<V>,
}

impl<'de, K: Key<V>, V: Deserialize<'de>> DeserializeSeed<'de> for ValueOf<'_, K, V> {
    type Value = V;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<V, D::Error> {
        if self.is_repeated {
            return Err(D::Error::custom("appears a second time; keep only one"));
        }
        let value = self.key.read(deserializer)?;
        self.key.check(&value).map_err(D::Error::custom)?;
        Ok(value)
    }
}

/// Settings by name. `null` removes one.
pub type Settings = Table<SettingName, Value>;

/// Limits by the name of their quota. `null` removes one.
pub(crate) type Quotas = Table<QuotaName, Value>;

/// Texts by the name of their label. `null` removes one.
pub(crate) type Labels = Table<LabelName, Option<String>>;

impl Settings {
    /// The stored settings as a table. A retired value that [`Self::apply`] would refuse is left out.
    pub fn of(settings: &Overrides) -> Self {
        let entry = |(name, value): (&str, Value)| (SettingName(name.to_owned()), value);
        let is_valid = |it: &(&str, Value)| Overrides::check_retired(it.0, &it.1).is_ok();
        settings.iter().filter(is_valid).map(entry).collect()
    }

    /// Sets or removes each setting of this table.
    pub fn apply(&self, settings: &mut Overrides) -> Result<(), String> {
        let applied = self.0.iter().try_for_each(|(name, value)| {
            Overrides::check_retired(&name.0, value)?;
            settings.set(&name.0, value)
        });
        applied.map_err(|error| error.to_string())
    }
}

impl Quotas {
    /// The stored limits as a table.
    pub fn of(limits: &Limits) -> Self {
        let entry = |(quota, limit): (Quota, u64)| (QuotaName(quota.to_string()), limit.into());
        limits.iter().map(entry).collect()
    }

    /// Sets or removes each limit of this table.
    pub fn apply(&self, limits: &mut Limits) {
        for quota in Quota::ALL {
            if let Some(limit) = self.0.get(&QuotaName(quota.to_string())) {
                limits.set(*quota, limit.as_u64());
            }
        }
    }
}

impl Labels {
    /// The labels of a tenant.
    pub fn of(state: &TenantState) -> Self {
        (state
            .labels
            .iter()
            .map(|(name, text)| (LabelName(name.clone()), Some(text.clone()))))
        .collect()
    }

    /// Sets or removes each label of this table. Fails if the tenant gets too many.
    pub fn apply(&self, state: &mut TenantState) -> Result<(), String> {
        for (name, text) in &self.0 {
            state.labels.remove(&name.0);
            state
                .labels
                .extend(text.clone().map(|text| (name.0.clone(), text)));
        }
        if state.labels.len() > LABELS_MAX {
            return Err(format!("a tenant has at most {LABELS_MAX} labels"));
        }
        Ok(())
    }
}

impl KeyHash {
    /// The hash in hex.
    pub fn of(hash: &[u8; 32]) -> Self {
        Self(hash.iter().map(|byte| format!("{byte:02x}")).collect())
    }

    /// The hash as the registry stores it.
    pub fn bytes(&self) -> [u8; 32] {
        let byte = |at: usize| u8::from_str_radix(&self.0[2 * at..2 * at + 2], 16);
        std::array::from_fn(|at| byte(at).expect("the digits were checked when they were parsed"))
    }
}
