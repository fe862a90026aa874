//! Finds the members of declared groups that subscribe with QoS 0. Release 0.5.0 accepts them.

use std::collections::BTreeSet;

use serde::Deserialize;

use super::{Found, Old, list, quoted};
use crate::manage::segment;

#[derive(Deserialize)]
struct Queue {
    filter: String,
    declared: bool,
}

#[derive(Deserialize)]
struct Group {
    filter: String,
    members: Vec<Member>,
}

#[derive(Deserialize)]
struct Member {
    client_id: String,
}

#[derive(Deserialize)]
struct Subscription {
    filter: String,
    qos: u8,
}

pub(super) fn check(old: &Old<'_>, found: &mut Vec<Found>) -> anyhow::Result<()> {
    for tenant in old.tenants.iter().map(|it| it.name.as_str()) {
        let queues: Vec<Queue> = list(old.node, tenant, "groups", found)?;
        let declared = BTreeSet::from_iter(
            queues
                .into_iter()
                .filter_map(|it| it.declared.then_some(it.filter)),
        );
        if declared.is_empty() {
            continue;
        }
        // A queue lists neither absent members nor the QoS of their subscriptions.
        let mut groups: Vec<Group> = list(old.node, tenant, "shared-groups", found)?;
        groups.retain(|it| declared.contains(&it.filter));
        let members = groups.into_iter().flat_map(|it| it.members);
        for client in BTreeSet::from_iter(members.map(|it| it.client_id)) {
            let path = format!("clients/{}/subscriptions", segment(&client));
            let mut refused: Vec<Subscription> = list(old.node, tenant, &path, found)?;
            refused.retain(|it| it.qos == 0 && declared.contains(&it.filter));
            found.extend(refused.iter().map(|it| {
                Found::Warning(format!(
                    "the client {} of the tenant {tenant} will get no message of the declared group {}, because it \
                     subscribes with QoS 0; let it subscribe with QoS 1",
                    quoted(&client),
                    quoted(&it.filter)
                ))
            }));
        }
    }
    Ok(())
}
