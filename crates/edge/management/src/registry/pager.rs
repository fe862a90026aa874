//! Collects a page of the registry's items in small steps.

use bifrust_formats::paging::Paging;
use bifrust_formats::types::Page;
use bifrust_model::TenantName;
use bifrust_registry::{Item, Kind, Registry, Target};
use bifrust_text::search::Search;
use serde::Serialize;

use crate::error::Error;

/// Maximum number of tenants that one page of users or keys searches.
const SEARCHED_MAX: usize = 2_000;

/// Size of a page of users or keys, as JSON, at which it ends. One user can have 32 KiB of rules.
pub(super) const PAGE_BYTES_MAX: usize = 1 << 20;

/// Number of items that one step looks at, under the lock of the registry.
const STEP_ITEMS: usize = 64;

/// Maximum number of items that one page looks at.
const READ_MAX: usize = 500_000;

pub(super) struct Pager<'a, T> {
    pub(super) page: Page<T>,
    registry: &'a Registry,
    /// The last item that was read.
    at: Target,
    has_one_owner: bool,
    limit: usize,
    bytes: usize,
    items_read: usize,
    tenants_read: usize,
}

impl<'a, T: Serialize> Pager<'a, T> {
    pub(super) fn new(
        registry: &'a Registry,
        kind: Kind,
        only: Option<&TenantName>,
        paging: &Paging,
    ) -> Result<Self, Error> {
        let limit = paging.limit()?;
        let wrong = || Error::invalid("after must be the value of `next` in the previous page");
        let position = paging.after.as_deref().unwrap_or("/");
        let (tenant, name) = position.split_once('/').ok_or_else(wrong)?;
        let tenant = (!tenant.is_empty()).then(|| TenantName::new(tenant));
        let tenant = tenant.transpose().map_err(|_| wrong())?;
        Ok(Self {
            page: Page {
                items: Vec::new(),
                next: None,
            },
            registry,
            at: Target {
                tenant: only.cloned().or(tenant),
                kind,
                name: name.to_owned(),
            },
            has_one_owner: only.is_some() || kind == Kind::Ban,
            limit,
            bytes: 0,
            items_read: 0,
            tenants_read: 0,
        })
    }

    /// Reads the next few items, and copies only those whose names match. Returns false when the page is complete.
    pub(super) fn step(
        &mut self,
        search: &Search,
        show: &impl Fn(Target, Item) -> Option<T>,
    ) -> bool {
        let (mut count, mut goes_on_after) = (0, None);
        let some = self.registry.list_where(&self.at, STEP_ITEMS, |name| {
            count += 1;
            goes_on_after = (count == STEP_ITEMS).then(|| name.to_owned());
            search.matches(name)
        });
        self.items_read += count;
        for (name, item) in some {
            self.at.name = name;
            if let Some(shown) = show(self.at.clone(), item) {
                self.bytes += serde_json::to_vec(&shown).map_or(0, |json| json.len());
                self.page.items.push(shown);
            }
            if self.page.items.len() == self.limit || self.bytes >= PAGE_BYTES_MAX {
                self.leave_rest();
                return false;
            }
        }
        if let Some(name) = goes_on_after {
            self.at.name = name;
        } else {
            let following = self.registry.tenants(self.at.tenant.as_ref(), 1).pop();
            let Some(following) = following.filter(|_| !self.has_one_owner) else {
                return false;
            };
            self.at.tenant = Some(following.name.clone());
            self.at.name.clear();
            self.tenants_read += 1;
        }
        let goes_on = self.tenants_read < SEARCHED_MAX && self.items_read < READ_MAX;
        if !goes_on {
            self.leave_rest();
        }
        goes_on
    }

    /// Leaves the items after the last one that was read to the next page.
    fn leave_rest(&mut self) {
        let tenant = self.at.tenant.as_ref().map_or("", TenantName::as_str);
        self.page.next = Some(format!("{tenant}/{}", self.at.name));
    }
}
