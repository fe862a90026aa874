//! The result of a check, with its reason.

use std::fmt;

use super::RoleRule;

/// Why a client may or may not perform an action. It is displayed as the reason, for people.
#[derive(Clone, Copy, Debug)]
pub enum Decision<'a> {
    /// One of the ordered rules of this role allows or denies the action.
    Rule(&'a str, &'a RoleRule),
    /// The list of this role with this name, `publish` or `subscribe`, allows the action.
    List(&'a str, &'static str),
    /// A rule of the client's own user or authority allows the action.
    OwnRule,
    /// Neither these named roles, these default roles, nor the client's own rules allow the action.
    NoRule(&'a [Box<str>], &'a [Box<str>]),
    /// The client names this role, but the role does not exist.
    MissingRole(&'a str),
    /// This node cannot read this role.
    UnreadableRole(&'a str),
    /// The `acl` of the client's user does not allow the publish.
    Acl,
    /// A client may always remove its subscriptions.
    Unsubscribe,
}

impl Decision<'_> {
    /// Whether the client may perform the action.
    pub fn is_allowed(self) -> bool {
        match self {
            Self::Rule(_, rule) => rule.allows(),
            Self::List(..) | Self::OwnRule | Self::Unsubscribe => true,
            Self::NoRule(..) | Self::MissingRole(_) | Self::UnreadableRole(_) | Self::Acl => false,
        }
    }
}

impl fmt::Display for Decision<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Rule(role, rule) => {
                let verb = if rule.allows() { "allows" } else { "denies" };
                write!(f, "the role {role} {verb} it by the rule: {rule}")
            }
            Self::List(role, list) => write!(f, "the role {role} allows it by its {list} list"),
            Self::OwnRule => f.write_str(
                "a rule of the client's user or authority allows it, and no role denies it",
            ),
            Self::NoRule(named, defaults) => {
                let others = defaults.iter().filter(|it| !named.contains(it));
                let roles: Vec<&str> = named.iter().chain(others).map(|it| &**it).collect();
                f.write_str("no rule allows it; ")?;
                match roles[..] {
                    [] => f.write_str("the client's list of roles or of topics is empty"),
                    [role] => write!(f, "the client has the role {role}"),
                    _ => write!(f, "the client has the roles {}", roles.join(", ")),
                }
            }
            Self::Acl => f.write_str("the user's acl denies it"),
            Self::Unsubscribe => f.write_str("a client may always unsubscribe"),
            Self::MissingRole(role) => {
                write!(f, "the role {role} does not exist, so everything is denied")
            }
            Self::UnreadableRole(role) => {
                write!(
                    f,
                    "the node cannot read the role {role}, so everything is denied"
                )
            }
        }
    }
}
