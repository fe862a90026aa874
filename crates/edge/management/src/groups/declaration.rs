//! Turns the fields of a request into the declaration of a group, and checks it.

use bifrust_dist::{Order, QueueRoute};
use bifrust_formats::types::{GroupFields, GroupOrder};
use bifrust_inbox::{Declaration, GroupSize};
use bifrust_model::{FilterScope, Settings, TopicFilter};

use crate::error::Error;

const DEFAULT_MESSAGES: u64 = 1_000_000;
const DEFAULT_BYTES: u64 = 1 << 30;

/// The highest limit. Programs that read JSON numbers as doubles still get it right.
const LIMIT_MAX: u64 = 1_000_000_000_000_000;

/// Maximum number of partitions of all groups of a tenant. Each one has a route, and its leader watches it.
const TENANT_PARTITIONS_MAX: usize = 1_000;

/// Maximum length of a group's filter in bytes: the highest value of the setting `MaxTopicLength`.
const FILTER_BYTES_MAX: usize = 16_384;

/// The highest limits that a caller may declare.
#[derive(Clone, Copy, Debug)]
pub struct Ceiling {
    messages: u64,
    bytes: u64,
}

impl Ceiling {
    /// For a caller that may change the tenant's settings.
    pub const NONE: Self = Self {
        messages: LIMIT_MAX,
        bytes: LIMIT_MAX,
    };

    /// What the queues of the largest group of the tenant could hold without a declaration.
    pub fn of_tenant(settings: &Settings) -> Self {
        let members = u64::from(settings.max_shared_group_members).max(1);
        Self {
            messages: members.saturating_mul(settings.session_inbox_size.into()),
            bytes: members.saturating_mul(settings.session_inbox_bytes),
        }
    }

    /// Checks the limits that a change raises.
    pub fn check(self, before: Option<&Declaration>, new: &Declaration) -> Result<(), String> {
        let (messages, bytes) = before.map_or((0, 0), |it| (it.messages, it.bytes));
        if new.messages > self.messages.max(messages) || new.bytes > self.bytes.max(bytes) {
            return Err(format!(
                "limits above {} messages or {} bytes need an admin key of the whole cluster; these are the tenant's \
                 SessionInboxSize and SessionInboxBytes times its MaxSharedGroupMembers",
                self.messages, self.bytes
            ));
        }
        Ok(())
    }
}

/// Parses the filter that names a group.
pub fn group_filter(text: &str) -> Result<TopicFilter, Error> {
    if text.len() > FILTER_BYTES_MAX {
        return Err(Error::invalid(format!(
            "the filter is longer than {FILTER_BYTES_MAX} bytes"
        )));
    }
    let filter = crate::parse::topic_filter(text)?;
    if !filter.is_shared() {
        return Err(Error::invalid(format!(
            "{text:?} is not a shared filter; name the group as its members subscribe to it, such as \
             '$share/workers/jobs/#', in single quotes if a shell reads it"
        )));
    }
    Ok(filter)
}

/// The declaration that results if `fields` change `before`. A new group gets defaults within the ceiling, or
/// what its automatic queue has if that is more.
pub fn declaration_of(
    filter: &TopicFilter,
    fields: &GroupFields,
    before: Option<&Declaration>,
    ceiling: Ceiling,
) -> Result<Declaration, String> {
    let is_ordered = matches!(filter.scope(), FilterScope::OrderedShare(_));
    let default = Declaration {
        messages: DEFAULT_MESSAGES.min(ceiling.messages),
        bytes: DEFAULT_BYTES.min(ceiling.bytes),
        refuses_publishers: false,
        order: if is_ordered {
            Order::Publisher
        } else {
            Order::None
        },
        partitions: 1,
        max_inflight: None,
        max_returns: None,
        is_automatic: false,
    };
    let base = match before.copied() {
        Some(before) if before.is_automatic => Declaration {
            messages: before.messages.max(default.messages),
            bytes: before.bytes.max(default.bytes),
            ..before
        },
        before => before.unwrap_or(default),
    };
    let new = Declaration {
        messages: fields.max_messages.unwrap_or(base.messages),
        bytes: fields.max_bytes.unwrap_or(base.bytes),
        refuses_publishers: fields.refuse_publishers.unwrap_or(base.refuses_publishers),
        order: fields.order.map_or(base.order, |order| match order {
            GroupOrder::None => Order::None,
            GroupOrder::Publisher => Order::Publisher,
            GroupOrder::Topic => Order::Topic,
        }),
        partitions: fields.partitions.unwrap_or(base.partitions),
        max_inflight: fields
            .max_inflight
            .map_or(base.max_inflight, |it| (it > 0).then_some(it)),
        max_returns: fields
            .max_deliveries
            .map_or(base.max_returns, |it| it.checked_sub(1)),
        is_automatic: false,
    };
    for (name, limit) in [
        ("max_messages", fields.max_messages),
        ("max_bytes", fields.max_bytes),
    ] {
        if limit.is_some_and(|limit| !(1..=LIMIT_MAX).contains(&limit)) {
            return Err(format!("{name} must be between 1 and {LIMIT_MAX}"));
        }
    }
    if !(1..=QueueRoute::PARTITIONS_MAX).contains(&new.partitions) {
        return Err(format!(
            "partitions must be between 1 and {}",
            QueueRoute::PARTITIONS_MAX
        ));
    }
    if is_ordered && new.order == Order::None {
        return Err(
            "an $oshare group keeps an order; choose the order publisher or topic".to_owned(),
        );
    }
    Ok(new)
}

/// A warning for each limit of `new` that is below the limit of the present queue, or below what that queue holds.
pub(super) fn limit_warnings(
    before: &Declaration,
    size: &GroupSize,
    new: &Declaration,
) -> Vec<String> {
    let effect = if new.refuses_publishers {
        "refuses publishers"
    } else {
        "drops messages (withheld and set-aside ones if that makes room, otherwise new ones)"
    };
    let limits = [
        (
            "max_messages",
            before.messages,
            size.messages(),
            new.messages,
        ),
        ("max_bytes", before.bytes, size.bytes, new.bytes),
    ];
    let mut warnings = Vec::new();
    for (name, before, used, new) in limits {
        if new < before {
            warnings.push(format!("{name} falls from {before} to {new}"));
        }
        if new < used {
            warnings.push(format!(
                "{name} is {new}, but the queue holds {used}; it keeps the waiting messages, and {effect} until it has room"
            ));
        }
    }
    warnings
}

/// Checks the number of partitions that a tenant's declared groups have together.
pub fn check_partitions<'a>(groups: impl Iterator<Item = &'a Declaration>) -> Result<(), String> {
    let count: usize = groups
        .filter(|it| !it.is_automatic)
        .map(|it| usize::from(it.partitions))
        .sum();
    if count > TENANT_PARTITIONS_MAX {
        return Err(format!(
            "the tenant's groups would have {count} partitions together, and the limit is {TENANT_PARTITIONS_MAX}; \
             delete a group, or declare fewer partitions"
        ));
    }
    Ok(())
}

/// All fields of a declaration.
pub fn fields_of(declaration: &Declaration) -> GroupFields {
    GroupFields {
        max_messages: Some(declaration.messages.min(LIMIT_MAX)),
        max_bytes: Some(declaration.bytes.min(LIMIT_MAX)),
        refuse_publishers: Some(declaration.refuses_publishers),
        order: Some(match declaration.order {
            Order::None => GroupOrder::None,
            Order::Publisher => GroupOrder::Publisher,
            Order::Topic => GroupOrder::Topic,
        }),
        partitions: Some(declaration.partitions),
        max_inflight: Some(declaration.max_inflight.unwrap_or(0)),
        max_deliveries: Some(declaration.max_returns.map_or(0, |it| it.saturating_add(1))),
    }
}
