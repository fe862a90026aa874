//! Finds what the registry has of one tenant among the rows of a backup.

use std::collections::HashMap;

use bifrust_model::record::RecordError;
use bifrust_model::{TenantName, TenantNumber};
use bytes::Bytes;

use crate::schema::item::{self, Id, Stored};
use crate::{Item, Target, tenant_of_row};

/// Decodes a row of [`keyspaces`](crate::keyspaces). `None`: it is not the row of an item.
pub fn item_of_row(key: &[u8], value: Bytes) -> Result<Option<(Target, Item)>, RecordError> {
    if !key.starts_with(&item::PREFIX) {
        return Ok(None);
    }
    let (id, stored) = (Id::of_key(key)?, item::decode(value)?);
    let target = Target {
        tenant: stored.tenant,
        kind: id.kind,
        name: id.name,
    };
    Ok(Some((target, stored.item)))
}

/// The value of the row for which [`item_of_row`] returns this item.
pub fn row_value(target: &Target, item: Item) -> Bytes {
    item::encode(&Stored {
        tenant: target.tenant.clone(),
        item,
        is_deleted: false,
    })
}

/// Selects the rows of a tenant's number, of the plan that it names, of its state and of what it owns.
pub struct TenantRows {
    name: TenantName,
    number: Option<TenantNumber>,
    /// The rows of plans by name. They precede the state that names one.
    plans: HashMap<String, (Bytes, Bytes)>,
}

impl TenantRows {
    /// Begins before the first row of the registry.
    pub fn of(name: &TenantName) -> Self {
        Self {
            name: name.clone(),
            number: None,
            plans: HashMap::new(),
        }
    }

    /// The tenant's number, once its row was seen.
    pub fn number(&self) -> Option<TenantNumber> {
        self.number
    }

    /// Takes the next row, and returns the rows that are selected by now, in order.
    pub fn select(&mut self, key: Bytes, value: Bytes) -> Result<Vec<(Bytes, Bytes)>, RecordError> {
        if let Some((name, number)) = tenant_of_row(&key, value.clone())?
            && name == self.name
        {
            self.number = Some(number);
            return Ok(vec![(key, value)]);
        }
        let is_own = self
            .number
            .is_some_and(|number| key.starts_with(&item::prefix(number)));
        let plan = match item_of_row(&key, value.clone())? {
            Some((target, Item::Plan(_))) => {
                self.plans.insert(target.name, (key.clone(), value.clone()));
                None
            }
            Some((_, Item::Tenant(state))) if is_own => {
                state.plan.and_then(|name| self.plans.remove(&name))
            }
            _ => None,
        };
        Ok(plan
            .into_iter()
            .chain(is_own.then_some((key, value)))
            .collect())
    }
}
