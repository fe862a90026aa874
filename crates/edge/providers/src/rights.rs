//! Decides what a client may do. The rules of users, authorities, tokens and services all take this way:
//!
//! 1. An action is denied if a role denies it or is missing, or if the client has an `acl` that does not allow it.
//! 2. It is allowed if an own list, a role or a default role allows it, or the `acl` where there is no list and no role.
//! 3. Otherwise it is denied.

#[cfg(test)]
mod tests;

use bifrust_model::ClientInfo;
use bifrust_plugin_api::Action;

use crate::acl::{Acl, Direction};
use crate::roles::{Decision, Held, NO_ROLES, TenantRoles};
use crate::rules::RuleSet;

/// The topic rules of a client. The default has none, and so allows no topic.
#[derive(Clone, Debug, Default)]
pub struct Rules {
    publish: Option<RuleSet>,
    subscribe: Option<RuleSet>,
    /// A node may have millions of users, and few have this.
    acl: Option<Box<Acl>>,
    /// The names of its topic roles.
    roles: Option<Box<[Box<str>]>>,
}

impl Rules {
    /// Parses both lists.
    pub fn new(publish: Option<&[String]>, subscribe: Option<&[String]>) -> Result<Self, String> {
        let parse = |list: Option<_>| {
            let rules = list.map(RuleSet::parse).transpose();
            rules.map_err(|error| error.to_string())
        };
        Ok(Self {
            publish: parse(publish)?,
            subscribe: parse(subscribe)?,
            ..Self::default()
        })
    }

    /// These rules with the names of topic roles.
    #[must_use]
    pub fn with_roles(self, names: Option<&[String]>) -> Self {
        let roles = names.map(|names| names.iter().map(|it| it.as_str().into()).collect());
        Self { roles, ..self }
    }

    pub(crate) fn with_acl(self, acl: Option<Acl>) -> Self {
        let acl = acl.map(Box::new);
        Self { acl, ..self }
    }

    /// Decides an action of a client whose tenant has these roles.
    #[inline(always)] // A caller that needs no reason then builds none.
    pub fn decide<'a>(
        &'a self,
        roles: &'a TenantRoles,
        client: &ClientInfo,
        action: Action<'_>,
    ) -> Decision<'a> {
        let (list, asked) = match action {
            Action::Publish { topic, .. } => (&self.publish, topic),
            Action::Subscribe { filter, .. } => (&self.subscribe, filter),
            Action::Unsubscribe { .. } => return Decision::Unsubscribe,
        };
        let mut decision = if self.is_under_roles(roles) {
            roles.decide(self.held(), client, action)
        } else {
            Decision::NoRule(&[], &[])
        };
        if matches!(decision, Decision::NoRule(..))
            && (list.as_ref()).map_or_else(|| self.has_only_acl(), |it| it.covers(client, asked))
        {
            decision = Decision::OwnRule;
        }
        // For a subscriber, the `acl` limits each message instead.
        if let (Some(acl), Action::Publish { .. }) = (&self.acl, action)
            && decision.is_allowed()
            && !acl.allows(client, Direction::Write, asked)
        {
            return Decision::Acl;
        }
        decision
    }

    /// Decides an action of a client to which no role applies, such as one with a token.
    #[inline]
    pub fn allow(&self, client: &ClientInfo, action: Action<'_>) -> bool {
        self.decide(&NO_ROLES, client, action).is_allowed()
    }

    /// Whether the action is allowed, and why; `None` if no topic role applies.
    pub fn role_verdict(
        &self,
        roles: &TenantRoles,
        client: &ClientInfo,
        action: Action<'_>,
    ) -> Option<(bool, String)> {
        self.is_under_roles(roles).then(|| {
            let decision = self.decide(roles, client, action);
            (decision.is_allowed(), decision.to_string())
        })
    }

    /// Whether nothing could allow any topic in the direction of the action: neither a list, nor a role, nor the `acl`.
    /// `roles` is `None` for a client to which no role applies.
    pub fn lack_direction(&self, roles: Option<&TenantRoles>, action: Action<'_>) -> bool {
        let list = match action {
            Action::Publish { .. } => &self.publish,
            Action::Subscribe { .. } => &self.subscribe,
            Action::Unsubscribe { .. } => return false,
        };
        let has_own = (list.as_ref()).map_or_else(|| self.has_only_acl(), |it| it.len() > 0);
        !has_own && !roles.is_some_and(|it| it.may_allow(self.held(), action))
    }

    /// What decides which roles apply.
    pub fn held(&self) -> Held<'_> {
        Held {
            names: self.roles.as_deref(),
            empty_lists: [&self.publish, &self.subscribe]
                .map(|list| list.as_ref().is_some_and(|it| it.len() == 0)),
        }
    }

    /// Whether the direction of the action has a list, even an empty one. An UNSUBSCRIBE needs none.
    pub(crate) fn have_list(&self, action: Action<'_>) -> bool {
        match action {
            Action::Publish { .. } => self.publish.is_some(),
            Action::Subscribe { .. } => self.subscribe.is_some(),
            Action::Unsubscribe { .. } => true,
        }
    }

    pub(crate) fn have_acl(&self) -> bool {
        self.acl.is_some()
    }

    /// Whether the `acl` lets a message with this topic pass to the client.
    pub(crate) fn let_receive(&self, client: &ClientInfo, topic: &str) -> bool {
        (self.acl.as_ref()).is_none_or(|acl| acl.allows(client, Direction::Read, topic))
    }

    /// Whether both allow the same subscriptions.
    pub(crate) fn subscribe_like(&self, other: &Self) -> bool {
        self.subscribe == other.subscribe
            && self.roles == other.roles
            && self.have_acl() == other.have_acl()
    }

    /// The memory of both lists.
    pub(crate) fn bytes(&self) -> usize {
        let rules = self.publish.iter().chain(&self.subscribe);
        rules.map(RuleSet::bytes).sum()
    }

    /// Whether the `acl` stands in for a missing list.
    fn has_only_acl(&self) -> bool {
        self.acl.is_some() && self.roles.is_none()
    }

    fn is_under_roles(&self, roles: &TenantRoles) -> bool {
        self.roles.is_some() || !roles.defaults().is_empty()
    }
}
