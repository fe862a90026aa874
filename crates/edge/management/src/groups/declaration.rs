//! Turns the fields of a request into the declaration of a group, and checks it.

use bifrust_dist::{Order, QueueRoute};
use bifrust_formats::types::{GroupFields, GroupOrder};
use bifrust_inbox::{Declaration, GroupHistory, GroupOptions, GroupSize};
use bifrust_model::{FilterScope, Settings, TopicFilter};

use crate::error::Error;
use crate::when_full::WhenFull;

/// The highest limit.
const LIMIT_MAX: u64 = Declaration::NO_LIMIT;
const _: () = assert!(LIMIT_MAX == GroupFields::NO_LIMIT);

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
        let of_all = |each: Option<u64>| {
            each.map_or(LIMIT_MAX, |it| members.saturating_mul(it).min(LIMIT_MAX))
        };
        Self {
            messages: of_all(settings.session_inbox_size.map(u64::from)),
            bytes: of_all(settings.session_inbox_bytes),
        }
    }

    /// Checks the limits that a change raises.
    pub fn check(self, before: Option<&Declaration>, new: &Declaration) -> Result<(), String> {
        let (messages, bytes) = before.map_or((0, 0), |it| (it.messages, it.bytes));
        let history_bytes = before.map_or(0, Declaration::history_bytes);
        if new.messages > self.messages.max(messages)
            || new.bytes > self.bytes.max(bytes)
            || new.history_bytes() > self.bytes.max(history_bytes)
        {
            return Err(format!(
                "limits above {} messages or {} bytes need an admin key of the whole cluster; these are the tenant's \
                 SessionInboxSize and SessionInboxBytes times its MaxSharedGroupMembers",
                self.messages, self.bytes
            ));
        }
        Ok(())
    }
}

/// Whether a declaration lets a tenant store more on disk than the declaration before.
pub fn takes_more_disk(before: Option<&Declaration>, new: &Declaration) -> bool {
    before.filter(|it| !it.is_automatic).is_none_or(|it| {
        new.messages > it.messages
            || new.bytes > it.bytes
            || new.history_bytes() > it.history_bytes()
    })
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

/// Fails for the filter of a new group if the tenant's settings let no client subscribe to it.
pub fn check_joinable(filter: &TopicFilter, settings: &Settings) -> Result<(), String> {
    match bifrust_mqtt::refusal_of_filter(filter, settings) {
        None => Ok(()),
        Some((_, setting)) => Err(format!(
            "no client could join the group, because the tenant's setting {setting} does not allow its filter; change the \
             filter or the setting"
        )),
    }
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
        messages: ceiling.messages,
        bytes: ceiling.bytes,
        refuses_publishers: true,
        order: if is_ordered {
            Order::Publisher
        } else {
            Order::None
        },
        partitions: 1,
        max_inflight: None,
        max_returns: None,
        is_automatic: false,
        options: GroupOptions::NONE,
    };
    let base = match before.copied() {
        Some(before) if before.is_automatic => Declaration {
            messages: before.messages.max(default.messages).min(LIMIT_MAX),
            bytes: before.bytes.max(default.bytes).min(LIMIT_MAX),
            ..before
        },
        before => before.unwrap_or(default),
    };
    let chosen = before.filter(|it| !it.is_automatic).map(|it| WhenFull {
        refuses_publishers: it.refuses_publishers,
        drops_oldest: it.options.drops_oldest,
    });
    let when_full = (chosen.unwrap_or(WhenFull::DEFAULT))
        .changed(fields.refuse_publishers, fields.drop_oldest)?;
    let new = Declaration {
        messages: fields.max_messages.unwrap_or(base.messages),
        bytes: fields.max_bytes.unwrap_or(base.bytes),
        refuses_publishers: when_full.refuses_publishers,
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
        options: GroupOptions {
            drops_oldest: when_full.drops_oldest,
            is_paused: base.options.is_paused,
            has_old_defaults: base.options.has_old_defaults,
            sets_aside_refused: true,
            ack_timeout_seconds: fields
                .ack_timeout_seconds
                .or_else(|| before.and_then(ack_timeout_of))
                .unwrap_or(GroupOptions::ACK_TIMEOUT_SECONDS_DEFAULT),
            keep_seconds: fields.keep_seconds.unwrap_or(base.options.keep_seconds),
            keep_bytes: fields.keep_bytes.unwrap_or(base.options.keep_bytes),
        },
    };
    if fields.set_aside_refused == Some(false) {
        return Err(
            "set_aside_refused is retired: a declared group always sets a refused message aside; remove this field, and \
             delete such messages with `bifrust group purge --set-aside`"
                .to_owned(),
        );
    }
    if new.options.keep_bytes > LIMIT_MAX {
        return Err(format!("keep_bytes must be at most {LIMIT_MAX}"));
    }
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

/// `None` for an automatic queue, whose time limit no operator has chosen.
fn ack_timeout_of(declaration: &Declaration) -> Option<u32> {
    (!declaration.is_automatic).then_some(declaration.options.ack_timeout_seconds)
}

/// A warning for each limit of `new` that is below the limit of the present queue, or below what that queue holds.
pub(super) fn limit_warnings(
    before: &Declaration,
    size: &GroupSize,
    new: &Declaration,
) -> Vec<String> {
    let effect = if new.refuses_publishers {
        "refuses publishers"
    } else if new.options.drops_oldest {
        "drops the oldest ones for new messages"
    } else {
        "drops messages (withheld and set-aside ones if that makes room, otherwise new ones)"
    };
    let limits = [
        (
            "max_messages",
            before.chosen_limits().0,
            size.messages(),
            new.messages,
        ),
        ("max_bytes", before.chosen_limits().1, size.bytes, new.bytes),
    ];
    let mut warnings = Vec::new();
    for (name, before, used, new) in limits {
        if new < before.unwrap_or(LIMIT_MAX) {
            let before = before.map_or_else(|| "no limit".to_owned(), |it| it.to_string());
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

/// The warning for a declaration that deletes kept messages.
pub(super) fn history_warning(
    before: &Declaration,
    history: &GroupHistory,
    new: &Declaration,
) -> Option<String> {
    let GroupHistory {
        messages, bytes, ..
    } = *history;
    let (old, new_seconds) = (before.options.keep_seconds, new.options.keep_seconds);
    match new_seconds {
        _ if messages == 0 => None,
        0 => Some(format!(
            "keep_seconds falls to 0, which deletes the history of {messages} messages"
        )),
        _ if new_seconds < old => Some(format!(
            "keep_seconds falls from {old} to {new_seconds}, which deletes the older part of the history"
        )),
        _ => (new.history_bytes() < bytes).then(|| {
            format!(
                "the history has {bytes} bytes, and is cut to its new limit of {}",
                new.history_bytes()
            )
        }),
    }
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

/// The fields of a declaration. Options that are off by default are left out while they are off.
pub fn fields_of(declaration: &Declaration) -> GroupFields {
    let options = declaration.options;
    GroupFields {
        max_messages: Some(declaration.chosen_limits().0.unwrap_or(LIMIT_MAX)),
        max_bytes: Some(declaration.chosen_limits().1.unwrap_or(LIMIT_MAX)),
        refuse_publishers: Some(declaration.refuses_publishers),
        order: Some(match declaration.order {
            Order::None => GroupOrder::None,
            Order::Publisher => GroupOrder::Publisher,
            Order::Topic => GroupOrder::Topic,
        }),
        partitions: Some(declaration.partitions),
        max_inflight: Some(declaration.max_inflight.unwrap_or(0)),
        max_deliveries: Some(declaration.max_returns.map_or(0, |it| it.saturating_add(1))),
        drop_oldest: options.drops_oldest.then_some(true),
        set_aside_refused: None,
        ack_timeout_seconds: ack_timeout_of(declaration),
        keep_seconds: Some(options.keep_seconds).filter(|it| *it > 0),
        keep_bytes: Some(options.keep_bytes).filter(|it| *it > 0),
        anyone: false,
    }
}
