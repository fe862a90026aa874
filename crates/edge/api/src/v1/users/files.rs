//! The users in the users files of all nodes. The files should be equal, but nothing enforces that, so each node is asked.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bifrust_management::broker::Broker;
use bifrust_management::nodes::{NoAnswer, NodeRequest, Nodes};
use bifrust_model::{NodeId, TenantName};
use bifrust_providers::{ListedUser, PasswordAuth};
use bifrust_registry::Target;
use bifrust_text::search::Search;
use serde::{Deserialize, Serialize};

use crate::problem::Problem;

/// Size of a node's answer, as JSON, at which it ends.
const PART_BYTES_MAX: usize = 1 << 20;

/// Maximum number of names in one request. That many of the longest names fit into a message between nodes.
const NAMES_MAX: usize = 500;

/// The tenant and the name of a user, which is also a position in lists.
pub(in crate::v1) type Key = (String, String);

pub(in crate::v1) fn key_of(target: &Target) -> Key {
    let tenant = target.tenant.as_ref().map(ToString::to_string);
    (tenant.unwrap_or_default(), target.name.clone())
}

/// Asks a node for users of its file.
#[derive(Serialize, Deserialize)]
pub(super) enum ReadFile {
    /// The users with these names, which are in order.
    Named(Vec<Key>),
    /// The users that follow a position.
    After {
        position: Key,
        /// Whether the list ends with the tenant of the position.
        is_one_tenant: bool,
        /// The text that the names contain.
        search: String,
        limit: usize,
    },
}

/// Users of one node, in order.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Part {
    users: Vec<ListedUser>,
    has_more: bool,
    /// The size of the users as JSON.
    #[serde(skip)]
    bytes: usize,
}

impl NodeRequest for ReadFile {
    const NAME: &'static str = "users.read_file";
    /// Short, because a node that hangs must not keep operators from adding users.
    const TIMEOUT: Duration = Duration::from_secs(2);
    type Answer = Part;
}

/// Asks a node for names in its file, also for those whose users were removed.
#[derive(Serialize, Deserialize)]
pub(in crate::v1) enum FindNames {
    /// Those of these names that the file has.
    Among(Vec<Key>),
    /// The names that the registry hides in the tenants of these keys.
    HiddenInTenantsOf(Vec<Key>),
}

impl NodeRequest for FindNames {
    const NAME: &'static str = "users.find_names";
    const TIMEOUT: Duration = ReadFile::TIMEOUT;
    type Answer = Vec<Key>;
}

/// The names that any node has found.
pub(in crate::v1) struct FoundNames {
    pub(in crate::v1) names: BTreeSet<Key>,
    /// Whether all nodes have answered.
    pub(in crate::v1) is_complete: bool,
}

impl FindNames {
    /// Asks all nodes about any number of keys.
    pub(in crate::v1) async fn ask(
        broker: &Broker,
        request: fn(Vec<Key>) -> Self,
        keys: &[Key],
    ) -> FoundNames {
        let (mut names, mut is_complete) = (BTreeSet::new(), true);
        for some in keys.chunks(NAMES_MAX) {
            let request = request(some.to_vec());
            let answers = broker.nodes.ask_all(&request).await;
            names.extend(answers.answered.into_iter().flat_map(|(_, found)| found));
            if !answers.missing.is_empty() {
                // An answer may have been too large for a message.
                names.extend(request.answer(broker.passwords.as_deref()));
                is_complete = false;
            }
        }
        FoundNames { names, is_complete }
    }

    fn answer(&self, passwords: Option<&PasswordAuth>) -> Vec<Key> {
        let (Self::Among(keys) | Self::HiddenInTenantsOf(keys)) = self;
        let mut found = Vec::new();
        for (text, name) in keys {
            let Some((passwords, tenant)) = passwords.zip(TenantName::new(text).ok()) else {
                continue;
            };
            let names = match self {
                Self::Among(_) => {
                    Vec::from_iter(passwords.file_has_name(&tenant, name).then(|| name.clone()))
                }
                Self::HiddenInTenantsOf(_) => passwords.hidden_file_names(&tenant),
            };
            found.extend(names.into_iter().map(|name| (text.clone(), name)));
        }
        found
    }
}

pub(in crate::v1) fn serve(nodes: &Nodes, passwords: Option<Arc<PasswordAuth>>) {
    let own = passwords.clone();
    nodes.serve(move |request: FindNames| std::future::ready(request.answer(own.as_deref())));
    nodes.serve(move |request: ReadFile| {
        let passwords = passwords.clone();
        async move {
            match passwords {
                Some(passwords) => request.answer(&passwords).await,
                None => Part::default(),
            }
        }
    });
}

impl ReadFile {
    async fn answer(&self, passwords: &PasswordAuth) -> Part {
        let mut part = Part::default();
        match self {
            Self::Named(keys) => {
                for (tenant, name) in keys {
                    if let Some(user) = passwords.file_user(tenant, name) {
                        part.add(user, keys.len());
                    }
                    if part.has_more {
                        break;
                    }
                }
            }
            Self::After {
                position: (tenant, name),
                is_one_tenant,
                search,
                limit,
            } => {
                let search = Search::new(search);
                let mut next = passwords.next_file_user(tenant, name);
                while let Some(user) = next.filter(|it| !is_one_tenant || it.tenant == *tenant) {
                    next = passwords.next_file_user(&user.tenant, &user.name);
                    if search.matches(&user.name) {
                        part.add(user, *limit);
                    }
                    if part.has_more {
                        break;
                    }
                    // A search may read the whole file, and this thread also serves other requests.
                    tokio::task::consume_budget().await;
                }
            }
        }
        part
    }
}

impl Part {
    /// Adds a user, or notes that the part has no room for it.
    fn add(&mut self, user: ListedUser, limit: usize) {
        self.has_more = self.users.len() >= limit || self.bytes >= PART_BYTES_MAX;
        if !self.has_more {
            self.bytes += serde_json::to_vec(&user).map_or(0, |json| json.len());
            self.users.push(user);
        }
    }
}

/// What the files say about one name.
pub(in crate::v1) struct FileUser {
    /// As the first node has it.
    pub(super) user: ListedUser,
    /// Whether another node has other rules for it.
    pub(super) has_other_rules: bool,
    /// The number of nodes that have answered and lack it.
    pub(super) lacking: usize,
}

/// The merged answers of all nodes.
pub(super) struct Files {
    pub(super) users: BTreeMap<Key, FileUser>,
    /// The position up to which all nodes have answered; `None` if no node has more.
    pub(super) end: Option<Key>,
    pub(super) missing: Vec<(NodeId, NoAnswer)>,
}

pub(super) async fn read(nodes: &Nodes, request: &ReadFile) -> Files {
    let answers = nodes.ask_all(request).await;
    let key = |user: &ListedUser| (user.tenant.clone(), user.name.clone());
    let parts: Vec<_> = answers.answered.into_iter().map(|(_, part)| part).collect();
    let unfinished = parts.iter().filter(|part| part.has_more);
    let end = unfinished
        .filter_map(|part| part.users.last().map(key))
        .min();
    let (mut users, count) = (BTreeMap::new(), parts.len());
    for user in parts.into_iter().flat_map(|part| part.users) {
        let found = users.entry(key(&user)).or_insert_with(|| FileUser {
            user: user.clone(),
            has_other_rules: false,
            lacking: count,
        });
        let first = &mut found.user;
        first.scram |= user.scram;
        found.has_other_rules |= (&first.publish, &first.subscribe, &first.acl)
            != (&user.publish, &user.subscribe, &user.acl)
            || (first.bind_client_id == Some(true)) != (user.bind_client_id == Some(true));
        found.lacking = found.lacking.saturating_sub(1);
    }
    users.retain(|key, _| end.as_ref().is_none_or(|end| key <= end));
    Files {
        users,
        end,
        missing: answers.missing,
    }
}

/// The users that the files have under these names. Nodes that are down do not count.
pub(in crate::v1) async fn find(
    nodes: &Nodes,
    mut keys: Vec<Key>,
) -> Result<BTreeMap<Key, FileUser>, Problem> {
    keys.sort_unstable();
    let (mut found, mut left) = (BTreeMap::new(), &keys[..]);
    while !left.is_empty() {
        let some = &left[..left.len().min(NAMES_MAX)];
        let files = read(nodes, &ReadFile::Named(some.to_vec())).await;
        if files
            .missing
            .iter()
            .any(|(_, why)| *why == NoAnswer::TooLarge)
        {
            return Err(Problem::conflict(
                "the rules of this user in the users file are too large for the API; use `bifrust user` with --file",
            ));
        }
        let answered = (files.end).map_or(some.len(), |end| some.partition_point(|it| *it <= end));
        left = &left[answered.max(1)..];
        found.extend(files.users);
    }
    Ok(found)
}

impl FileUser {
    /// Whether the file binds its client ids.
    pub(in crate::v1) fn binds_client_id(&self) -> bool {
        self.user.bind_client_id == Some(true)
    }

    /// The user whose rules a new user of this name keeps. Fails if the nodes disagree about them.
    pub(in crate::v1) fn agreed(&self) -> Result<&ListedUser, String> {
        if self.has_other_rules {
            return Err(
                "the users files of the nodes have different rules for this user; give rules for both publishing and \
                 subscribing, or make the files equal"
                    .to_owned(),
            );
        }
        Ok(&self.user)
    }
}
