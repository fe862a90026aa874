//! Finds the declared groups that drop new messages when they are full. After the upgrade, they refuse publishers.

use serde::Deserialize;

use super::{Found, Old, list, quoted};

/// A queue, as release 0.5.0 lists it.
#[derive(Deserialize)]
struct Queue {
    filter: String,
    declared: bool,
    declaration: Declaration,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Declaration {
    refuse_publishers: bool,
    drop_oldest: bool,
}

pub(super) fn check(old: &Old<'_>, found: &mut Vec<Found>) -> anyhow::Result<()> {
    for tenant in old.tenants.iter().map(|it| it.name.as_str()) {
        let mut queues: Vec<Queue> = list(old.node, tenant, "groups", found)?;
        queues.retain(|it| {
            it.declared && !it.declaration.refuse_publishers && !it.declaration.drop_oldest
        });
        found.extend(queues.iter().map(|it| {
            let filter = quoted(&it.filter);
            Found::Warning(format!(
                "the declared group {filter} of the tenant {tenant} will refuse publishers while it is full; to drop their \
                 messages instead, run `bifrust group declare {filter} --tenant {tenant} --drop-new` after the upgrade"
            ))
        }));
    }
    Ok(())
}
