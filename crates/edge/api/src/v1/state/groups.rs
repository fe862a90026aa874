//! The declared groups in a document. They are stored with their queues, and not in the registry.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use bifrust_formats::declared_state::{DeclaredState, Mistake};
use bifrust_formats::fields::Table;
use bifrust_inbox::Declaration;
use bifrust_management::broker::Broker;
use bifrust_management::error::ErrorKind;
use bifrust_management::groups::{
    self, Ceiling, call, check_joinable, check_partitions, declaration_of, fields_of, group_filter,
};
use bifrust_model::{Settings, TenantName, TenantNumber, TopicFilter};
use bifrust_registry::{Change, Kind, Registry, Target};
use serde_json::{Value, json};

use super::pruning::Pruning;
use crate::problem::Problem;
use crate::types::{Difference, FieldDifference, GroupFields};
use crate::v1::groups::joining::names_members;

/// The declarations of each tenant's groups.
pub(super) type Declarations = BTreeMap<TenantName, BTreeMap<TopicFilter, Declaration>>;

/// A group that a document creates, changes or prunes.
pub(super) struct GroupChange {
    tenant: TenantName,
    filter: TopicFilter,
    before: Option<Declaration>,
    after: Option<Declaration>,
    /// What `after` would be without pruning.
    unpruned: Option<Declaration>,
    /// See [`GroupFields::anyone`].
    anyone: bool,
    warnings: Vec<String>,
}

pub(super) async fn read(broker: &Broker) -> Result<Declarations, Problem> {
    let mut all = Declarations::new();
    for group in groups::list(broker, None).await? {
        if let Some(tenant) = broker.services.registry.by_number(group.tenant) {
            all.entry(tenant.name.clone())
                .or_default()
                .insert(group.filter, group.declaration);
        }
    }
    Ok(all)
}

/// The declared groups of a tenant, as an export shows them.
pub(super) fn exported(
    all: &Declarations,
    registry: &Registry,
    tenant: &TenantName,
) -> Table<String, GroupFields> {
    let own = all.get(tenant).into_iter().flatten();
    let declared = own.filter(|(_, it)| !it.is_automatic);
    let groups = declared.map(|(filter, declaration)| {
        let rule = Target::new(Some(tenant), Kind::JoinRule, filter.as_str());
        // Without this field, the document could not create the group in another cluster.
        let fields = GroupFields {
            anyone: !names_members(&rule, registry.get(&rule).as_ref()),
            ..fields_of(declaration)
        };
        (filter.to_string(), fields)
    });
    groups.collect()
}

/// Whether the document can change a group. Other documents can be applied while the queues do not answer.
pub(super) fn are_concerned(state: &DeclaredState, prunes: bool) -> bool {
    prunes
        || state
            .tenants
            .0
            .values()
            .any(|tenant| !tenant.groups.is_empty())
}

/// The groups of a tenant that the document lacks are not listed, because they stay or go with the tenant.
pub(super) fn changes(
    state: &DeclaredState,
    mut all: Declarations,
    settings: &HashMap<TenantName, Settings>,
    prunes: bool,
) -> Result<Vec<GroupChange>, Mistake> {
    let mut changes = Vec::new();
    for (name, tenant) in &state.tenants.0 {
        let (mut unnamed, mut named) = (all.remove(&name.0).unwrap_or_default(), Vec::new());
        let mistake = |keys: &[&str], message| Mistake {
            path: ["tenants", name.0.as_str(), "groups"]
                .iter()
                .chain(keys)
                .map(|it| (*it).to_owned())
                .collect(),
            message,
        };
        for (text, fields) in &tenant.groups.0 {
            let filter =
                group_filter(text).map_err(|error| mistake(&[text], error.detail.into_owned()))?;
            let before = unnamed.remove(&filter);
            if let Some(settings) = settings.get(&name.0).filter(|_| before.is_none()) {
                check_joinable(&filter, settings).map_err(|why| mistake(&[text], why))?;
            }
            let after = changed(&filter, fields, before.as_ref(), prunes)
                .map_err(|why| mistake(&[text], why))?;
            named.push(after);
            if before != Some(after) {
                changes.push(GroupChange {
                    tenant: name.0.clone(),
                    before: before.filter(|it| !it.is_automatic),
                    after: Some(after),
                    unpruned: changed(&filter, fields, before.as_ref(), false).ok(),
                    anyone: fields.anyone,
                    filter,
                    warnings: Vec::new(),
                });
            }
        }
        check_partitions(named.iter().chain(unnamed.values().filter(|_| !prunes)))
            .map_err(|why| mistake(&[], why))?;
        changes.extend(
            unnamed
                .into_iter()
                .filter(|(_, it)| prunes && !it.is_automatic)
                .map(|(filter, before)| GroupChange {
                    tenant: name.0.clone(),
                    filter,
                    before: Some(before),
                    after: None,
                    unpruned: None,
                    anyone: false,
                    warnings: Vec::new(),
                }),
        );
    }
    Ok(changes)
}

/// Fails for a new group of which neither the document nor the registry says who may join. `changes` include those of
/// join rules.
pub(super) fn check_joining(
    groups: &[GroupChange],
    changes: &[Change],
    registry: &Registry,
) -> Result<(), Mistake> {
    let rules = changes.iter().filter(|it| it.target.kind == Kind::JoinRule);
    let rules = BTreeMap::from_iter(rules.map(|it| (&it.target, &it.after)));
    let lacks_rule = |group: &&GroupChange| {
        let target = group.join_rule();
        let rule = rules
            .get(&target)
            .map_or_else(|| registry.get(&target), |it| (*it).clone());
        !names_members(&target, rule.as_ref())
    };
    let mut new = groups.iter().filter(|it| it.before.is_none() && !it.anyone);
    let Some(GroupChange { tenant, filter, .. }) = new.find(lacks_rule) else {
        return Ok(());
    };
    Err(Mistake {
        path: ["tenants", tenant.as_str(), "groups", filter.as_str()].map(str::to_owned).into(),
        message: "is new and does not say who may join, although a member takes its messages; add users or roles under \
                  join_rules with the same filter, or anyone = true"
            .to_owned(),
    })
}

/// Adds warnings about the messages that the changes cost. Returns the changes to make, and the deletions to leave out.
pub(super) async fn weigh(
    broker: &Broker,
    changes: Vec<GroupChange>,
    pruning: Pruning,
) -> Result<(Vec<GroupChange>, Vec<GroupChange>), Problem> {
    let (mut made, mut kept, keeps) = (Vec::new(), Vec::new(), pruning == Pruning::KeepsData);
    for mut change in changes {
        // The document may also create the tenant.
        let Some(tenant) = broker
            .services
            .registry
            .known(&change.tenant)
            .map(|it| it.number)
        else {
            made.push(change);
            continue;
        };
        if let Some(after) = change.after {
            change.warnings =
                groups::shrink_warnings(broker, tenant, &change.filter, &after).await?;
            // A field that the document leaves out keeps its value if its default would cost messages.
            if let Some(unpruned) = change
                .unpruned
                .filter(|_| keeps && !change.warnings.is_empty())
            {
                change.warnings =
                    groups::shrink_warnings(broker, tenant, &change.filter, &unpruned).await?;
                change.after = Some(unpruned);
            }
            made.extend((change.before != change.after).then_some(change));
            continue;
        }
        match change.messages(broker, tenant).await? {
            0 => made.push(change),
            count if keeps => {
                change.warnings = vec![format!(
                    "it stays, because it has messages: {count}; --delete-data deletes it"
                )];
                kept.push(change);
            }
            count => {
                change.warnings = vec![format!("its messages are deleted with it: {count}")];
                made.push(change);
            }
        }
    }
    Ok((made, kept))
}

/// Describes these groups as kept, and returns their join rules. Those stay too, or other clients could take the messages.
pub(super) fn keep(groups: &[GroupChange], kept: &mut Vec<Difference>) -> BTreeSet<Target> {
    kept.extend(groups.iter().map(|it| Difference {
        action: "keep".to_owned(),
        ..it.difference()
    }));
    groups.iter().map(GroupChange::join_rule).collect()
}

/// Pruning returns the fields that the document leaves out to their defaults.
fn changed(
    filter: &TopicFilter,
    fields: &GroupFields,
    before: Option<&Declaration>,
    prunes: bool,
) -> Result<Declaration, String> {
    let mut after = declaration_of(filter, fields, before.filter(|_| !prunes), Ceiling::NONE)?;
    after.options.is_paused = before.is_some_and(|it| it.options.is_paused);
    after.options.has_old_defaults = before.is_some_and(|it| it.options.has_old_defaults);
    // Partitions cannot be taken away, and an automatic queue may have had several.
    after.partitions = fields
        .partitions
        .or_else(|| before.map(|it| it.partitions))
        .unwrap_or(after.partitions);
    match before.and_then(|it| it.conflict(&after)) {
        Some(why) => Err(why.to_owned()),
        None => Ok(after),
    }
}

impl GroupChange {
    /// Whether this deletes a group only because it has no messages.
    pub(super) fn must_be_empty(&self, pruning: Pruning) -> bool {
        self.after.is_none() && pruning != Pruning::DeletesData
    }

    fn join_rule(&self) -> Target {
        Target::new(Some(&self.tenant), Kind::JoinRule, self.filter.as_str())
    }

    /// The number of messages in the group's queue and history.
    async fn messages(&self, broker: &Broker, tenant: TenantNumber) -> Result<u64, Problem> {
        let inbox = &broker.services.inbox;
        match call(&self.filter, |done| {
            inbox.group(tenant, self.filter.clone(), done)
        })
        .await
        {
            Ok(state) => Ok(state.size.messages() + state.history.map_or(0, |it| it.messages)),
            Err(error) if error.kind == ErrorKind::NotFound => Ok(0),
            Err(error) => Err(error.into()),
        }
    }

    pub(super) async fn make(&self, broker: &Broker, pruning: Pruning) -> Result<(), Problem> {
        let (tenant, inbox, filter) = (
            broker.existing_tenant(&self.tenant).await?.number,
            &broker.services.inbox,
            self.filter.clone(),
        );
        if self.must_be_empty(pruning) && self.messages(broker, tenant).await? > 0 {
            return Err(Problem::conflict(format!(
                "the group {:?} has got messages meanwhile; try again",
                filter.as_str()
            )));
        }
        let made = call(&self.filter, |done| match self.after {
            Some(declaration) => inbox.declare_group(tenant, filter, declaration, done),
            None => inbox.delete_group(tenant, filter, done),
        });
        Ok(made.await?)
    }

    pub(super) fn difference(&self) -> Difference {
        let [before, after] = [self.before, self.after].map(|it| json!(it.as_ref().map(fields_of)));
        let names = [&before, &after]
            .into_iter()
            .filter(|_| self.after.is_some())
            .filter_map(Value::as_object)
            .flat_map(|it| it.keys());
        let differing = BTreeSet::from_iter(names)
            .into_iter()
            .filter(|name| before[name] != after[name]);
        let fields = differing.map(|name| FieldDifference {
            name: name.clone(),
            before: before[name].clone(),
            after: after[name].clone(),
        });
        let action = match (self.before, self.after) {
            (None, _) => "create",
            (_, None) => "delete",
            _ => "change",
        };
        Difference {
            action: action.to_owned(),
            kind: "group".to_owned(),
            tenant: Some(self.tenant.to_string()),
            name: self.filter.to_string(),
            fields: fields.collect(),
            warnings: self.warnings.clone(),
        }
    }
}
