//! Opens the join rules of groups.

use bifrust_model::{Qos, TopicFilter};
use bifrust_mqtt::JoinRule;
use bifrust_registry::{NAME_BYTES_MAX, Object, Target};

use crate::Fields;
use crate::fields::JoinRuleFields;
use crate::objects::entering::parse;

pub(crate) fn check_filter(name: &str) -> Result<String, String> {
    if name.len() > NAME_BYTES_MAX {
        return Err(format!(
            "only a group whose filter has at most {NAME_BYTES_MAX} bytes can have a join rule"
        ));
    }
    match TopicFilter::new(name.into()) {
        Ok(filter) if filter.is_shared() => Ok(name.to_owned()),
        Ok(_) => Err(format!(
            "{name:?} is not a shared filter; name the group as its members subscribe to it, such as \
             '$share/workers/jobs/#', in single quotes if a shell reads it"
        )),
        Err(error) => Err(format!("{name:?}: {error}")),
    }
}

pub(crate) fn open(fields: &Fields) -> Result<JoinRule, String> {
    let JoinRuleFields {
        users,
        roles,
        min_qos,
    } = parse(fields)?;
    if users
        .iter()
        .flatten()
        .any(|name| name.is_empty() || name.trim() != name)
    {
        return Err("users: a name is empty, or begins or ends with white space".to_owned());
    }
    Ok(JoinRule {
        admits_all: users.is_none() && roles.is_none(),
        users: users.into_iter().flatten().collect(),
        roles: roles.unwrap_or_default(),
        min_qos: Qos::from_level(min_qos.unwrap_or(0)).ok_or("min_qos: give 0, 1 or 2")?,
    })
}

/// A rule that this node cannot read admits no client.
pub fn stored_join_rule(target: &Target, object: &Object) -> JoinRule {
    let fields =
        bifrust_text::json::parse(object.json.as_bytes()).map_err(|error| error.to_string());
    fields.and_then(|it| open(&it)).unwrap_or_else(|why| {
        tracing::warn!(
            why,
            "this node cannot use the {target}, so no client may join the group"
        );
        JoinRule {
            admits_all: false,
            users: Default::default(),
            roles: Vec::new(),
            min_qos: Qos::AtMostOnce,
        }
    })
}
