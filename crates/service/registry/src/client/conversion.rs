//! Lets a node convert the users and authorities of releases in which a missing rule allowed all topics.
//!
//! The conversion uses the command of those releases, with a [`Stage`] that they skip. The stage changes the effect of a
//! command only once the cluster version keeps them out.

use std::sync::Arc;

use bifrust_kv::{Ack, ExecuteError};
use bifrust_versions::NO_RULE_NO_RIGHT;

use super::OWN_LANE;
use crate::schema::command::{Bounds, Command, Stage};
use crate::schema::tenant;
use crate::store::Reply;
use crate::{CHANGES_MAX, Change, ChangeError, Item, Registry, Target, Then};

/// The items that a node has just read; `None` for one that was removed.
pub type ReadItems<'a> = &'a mut dyn Iterator<Item = (Target, Option<Item>)>;

/// Takes part in all changes until the cluster version is [`NO_RULE_NO_RIGHT`].
pub trait Converter: Send + Sync {
    /// Amends or refuses this node's changes, so that older programs read no further rights in them.
    fn restrict(&self, registry: &Registry, changes: &mut [Change]) -> Result<(), ChangeError>;

    /// Is called before changes take effect on this node, and must not wait for [`Registry::catch_up`]. Returns whether it
    /// may have converted some of the items. They then take effect in their new form.
    fn complete(&self, read: ReadItems<'_>) -> bool;
}

impl Registry {
    /// Whether the cluster version rules out all programs in which a missing rule allows all topics.
    pub fn is_converted(&self) -> bool {
        self.cluster_version() >= NO_RULE_NO_RIGHT
    }

    /// Sets the converter, which the registry drops once it [is converted](Self::is_converted).
    pub fn set_converter(&self, converter: Arc<dyn Converter>) {
        self.items.set_converter(Some(converter));
        self.drop_needless_converter();
    }

    pub(super) fn drop_needless_converter(&self) {
        if self.is_converted() {
            self.items.set_converter(None);
        }
    }

    /// Makes all changes of a conversion or none. No limit of size applies, because an upgrade must not depend on room. Once
    /// any node has changed the registry at the new cluster version, the result is a conflict. This node's copy gets
    /// the changes later.
    pub fn convert(&self, changes: Vec<Change>, done: Then<Result<(), ChangeError>>) {
        if changes.len() > CHANGES_MAX || !changes.iter().all(Change::is_valid) {
            return done(Err(ChangeError::Invalid));
        }
        let targets: Vec<_> = changes.iter().map(|it| it.target.clone()).collect();
        let command = Command::Declare {
            changes,
            bounds: Bounds {
                tenants_max: 0,
                tenant_bytes_max: u64::MAX,
                bytes_max: u64::MAX,
            },
            stage: Stage::Converting,
        };
        let replied = Box::new(move |reply: Result<Reply, ExecuteError>| {
            done(match reply {
                Ok(Reply::Done) => Ok(()),
                Ok(Reply::Refused { index, .. }) => {
                    let target = targets.into_iter().nth(index as usize);
                    Err(target.map_or(ChangeError::Damaged, ChangeError::Conflict))
                }
                Ok(_) => Err(ChangeError::Damaged),
                Err(error) if error.is_known_not_applied() => Err(ChangeError::Refused(error)),
                Err(_) => Err(ChangeError::Unknown),
            });
        });
        (self.range).execute(OWN_LANE, &tenant::PREFIX, command, Ack::Durable, replied);
    }

    /// The stage of the changes that operators make through this node.
    pub(super) fn stage(&self) -> Stage {
        match self.is_converted() {
            true => Stage::Converted,
            false => Stage::Unconverted,
        }
    }
}
