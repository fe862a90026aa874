//! The users file. The broker reads it; `bifrust user` and people edit it.
//!
//! ```toml
//! [[user]]
//! tenant = "default"
//! name = "alice"
//! password = "$argon2id$v=19$m=19456,t=2,p=1$..."
//! scram = "SCRAM-SHA-256$..."        # left out: no enhanced authentication
//! publish = ["devices/%u/up"]        # a user needs one of these three lists, or `default_roles_only = true`
//! subscribe = ["devices/%u/#"]
//! acl = ["deny a/b", "read a/#"]     # checked for each message; left out: no such check
//! ```
//!
//! `bifrust user` writes a new file and renames it into place, so readers see either the old users
//! or the new ones. Other programs may leave an incomplete file, which [`ending`] detects.

mod ending;

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use bifrust_model::TenantName;
use serde::{Deserialize, Serialize};
use toml::Spanned;

use crate::acl::Acl;
use crate::binding::{UNANSWERED, is_unanswered};
use crate::rules::{AccessRule, placeholder_warning};
use crate::scram::ScramVerifier;
use crate::{ALL_TOPICS, decode_text, explain_lookalike};

/// The user name of clients without credentials, if the listener accepts them.
pub const ANONYMOUS: &str = "anonymous";
/// The name of a user that stands for all names without a user of their own, if it has no password hash.
pub const OTHER_USERS: &str = "*";
/// In place of a hash: no password is accepted, so clients need a certificate or are anonymous.
pub const NO_PASSWORD: &str = "none";
/// In place of a hash: the method `anonymous` accepts clients with this user name, and ignores their password.
pub const ANY_PASSWORD: &str = "any";

/// Maximum size in bytes, enough for more than a million users. Larger files are refused.
const FILE_BYTES_MAX: u64 = 512 << 20;
/// Maximum number of further users that an error names.
const NAMED_MAX: usize = 5;
/// Maximum length of a user name in bytes, as in CONNECT.
const NAME_BYTES_MAX: usize = u16::MAX as usize;

const HEADER: &str = "\
# Users of BifRust. Changes take effect within a second, without a restart.
# Passwords are hashes: set them with `bifrust user add`, which rewrites this file.
# scram: what SCRAM-SHA-256 needs; `bifrust user add --scram` makes it.
# publish, subscribe: topic filters that a user may use; %c is its client id, %u its user name;
# '#' leaves out the topics that begin with $. A user may do only what a rule allows.
# acl: rules for each message that a user publishes or receives; the first that applies decides.
# default_roles_only = true: in place of these lists, for a user whose rules are its tenant's default roles.
";

/// A user in the file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct User {
    /// The user's tenant.
    pub tenant: String,
    /// The user's name within the tenant.
    pub name: String,
    /// The password hash, [`NO_PASSWORD`] or [`ANY_PASSWORD`].
    pub password: String,
    /// The text of a [`ScramVerifier`](crate::ScramVerifier); `None` if the user has no enhanced
    /// authentication.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scram: Option<String>,
    /// Topic filters that the user may publish to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub publish: Option<Vec<String>>,
    /// Topic filters that the user may subscribe to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub subscribe: Option<Vec<String>>,
    /// Ordered rules that each message from or to the user must also pass; `None` for no such check.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub acl: Option<Vec<String>>,
    /// Whether the id of each of its clients must be made of its name. A user with `%c` in a rule has to say.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bind_client_id: Option<bool>,
    /// Whether the user has no list on purpose. An empty list cannot say that, because it shuts out the default roles.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub default_roles_only: bool,
}

impl User {
    /// Whether a rule has `%c`, and the user does not say whether its client ids are bound.
    pub fn lacks_binding(&self) -> bool {
        is_unanswered(
            &[&self.publish, &self.subscribe, &self.acl],
            self.bind_client_id,
        )
    }

    /// Says that the ids are not bound, if the user has to say something. That is how its rules worked where it comes from.
    #[must_use]
    pub fn imported(mut self) -> Self {
        if self.lacks_binding() {
            self.bind_client_id = Some(false);
        }
        self
    }

    /// Whether the user has no list, and does not say that this is meant. A node refuses a file with such a user.
    pub fn lacks_rules(&self) -> bool {
        !(self.has_list() || self.default_roles_only)
    }

    fn has_list(&self) -> bool {
        self.publish.is_some() || self.subscribe.is_some() || self.acl.is_some()
    }

    /// The password hash; `None` if the user has no password.
    pub(crate) fn hash(&self) -> Option<&str> {
        Some(&self.password[..]).filter(|text| ![NO_PASSWORD, ANY_PASSWORD].contains(text))
    }
}

/// Why a users file could not be read or written.
#[derive(Debug, thiserror::Error)]
pub enum UserFileError {
    /// An error of the file system.
    #[error("users file {path}: {cause}")]
    Io {
        /// The path of the file.
        path: PathBuf,
        /// The error.
        cause: io::Error,
    },
    /// The user to be added is invalid.
    #[error("{0}")]
    Refused(String),
    /// The content of the file is invalid.
    #[error("users file {path}:{line}: {message}")]
    Invalid {
        /// The path of the file.
        path: PathBuf,
        /// The line number.
        line: usize,
        /// The error.
        message: String,
    },
    /// The file is too large.
    #[error("users file {path} is larger than {FILE_BYTES_MAX} bytes")]
    TooLarge {
        /// The path of the file.
        path: PathBuf,
    },
}

/// The content of a users file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UserFileContent {
    /// All users, in the order of the file.
    pub users: Vec<User>,
    /// A warning about the first user with a placeholder of EMQX in its rules.
    pub warning: Option<String>,
    /// The line of the first user that [lacks its binding](User::lacks_binding).
    unanswered_line: Option<usize>,
    /// The line of the first user that [lacks rules](User::lacks_rules).
    lacking_line: Option<usize>,
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct Body {
    #[serde(default)]
    user: Vec<Spanned<User>>,
}

#[derive(Serialize)]
struct NewBody<'a> {
    user: &'a [User],
}

/// A users file at a given path.
#[derive(Clone, Debug)]
pub struct UserFile {
    path: PathBuf,
}

impl UserFile {
    /// The users file at `path`, which does not have to exist.
    pub fn new(path: impl Into<PathBuf>) -> Self {
        Self { path: path.into() }
    }

    /// The path of the file.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The paths of the file and of the temporary files next to it.
    pub fn all_names(&self) -> [PathBuf; 3] {
        [self.path.clone(), self.beside("lock"), self.beside("new")]
    }

    /// All users; empty if the file does not exist.
    pub fn read(&self) -> Result<Vec<User>, UserFileError> {
        Ok(self.load()?.unwrap_or_default().users)
    }

    /// The content of the file; `None` if the file is missing or blank. This differs from a file
    /// without users, because an editor or a full disk may have emptied it.
    pub fn load(&self) -> Result<Option<UserFileContent>, UserFileError> {
        match fs::metadata(&self.path) {
            Ok(metadata) if metadata.len() > FILE_BYTES_MAX => {
                return Err(UserFileError::TooLarge {
                    path: self.path.clone(),
                });
            }
            Ok(_) => {}
            // If the data folder is a file, the start reports that.
            Err(error)
                if matches!(
                    error.kind(),
                    io::ErrorKind::NotFound | io::ErrorKind::NotADirectory
                ) =>
            {
                return Ok(None);
            }
            Err(error) => return Err(self.io(error)),
        }
        // A pipe or a device has no length.
        let bytes = File::open(&self.path)
            .and_then(|file| bifrust_text::text_file::read_at_most(file, FILE_BYTES_MAX))
            .map_err(|error| self.io(error))?;
        let text = decode_text(bytes)
            .map_err(|error| self.invalid(error.line, error.message.to_owned()))?;
        if text.trim().is_empty() {
            return Ok(None);
        }
        self.parse(&text).map(Some)
    }

    /// Like [`load`](Self::load), but fails if a user [lacks rules](User::lacks_rules). Backups and the commands that
    /// repair such a file must still read it.
    pub fn load_for_node(&self) -> Result<Option<UserFileContent>, UserFileError> {
        match self.load()? {
            Some(UserFileContent {
                users,
                lacking_line: Some(line),
                ..
            }) => Err(self.invalid(line, missing_rules(&users))),
            Some(UserFileContent {
                users,
                unanswered_line: Some(line),
                ..
            }) => {
                let count = users.iter().filter(|it| it.lacks_binding()).count();
                let message = format!(
                    "{UNANSWERED}. To bind nothing, add the line `bind_client_id = false` to each such user; the file has {count}"
                );
                Err(self.invalid(line, message))
            }
            content => Ok(content),
        }
    }

    /// The users as the text of a file, for backups; `None` if there are none.
    pub fn text(&self) -> Result<Option<String>, UserFileError> {
        match self.read()? {
            users if users.is_empty() => Ok(None),
            users => self.format(&users).map(Some),
        }
    }

    /// Creates the file with the users in `text`. Returns false, and changes nothing, if a file
    /// with other users exists.
    pub fn make(&self, text: &str) -> Result<bool, UserFileError> {
        let users = self.parse(text)?.users.into_iter();
        let users: Vec<_> = users.map(User::imported).collect();
        self.make_folder()?;
        let _lock = self.lock()?;
        if let Some(there) = self.load()? {
            return Ok(there.users.into_iter().map(User::imported).eq(users));
        }
        self.write(&users)?;
        Ok(true)
    }

    /// Replaces all users. Their names must be unique within each tenant.
    pub fn replace(&self, users: &[User]) -> Result<(), UserFileError> {
        users
            .iter()
            .try_for_each(check)
            .map_err(UserFileError::Refused)?;
        self.make_folder()?;
        let _lock = self.lock()?;
        self.write(users)
    }

    /// Adds `user`, or replaces the user with the same tenant and name. Returns true if the user is
    /// new.
    pub fn put(&self, user: User) -> Result<bool, UserFileError> {
        self.merge(user, |_, _| ())
    }

    /// Like [`put`](Self::put), but `merge` can copy values from an existing user into `user`. The
    /// file is locked meanwhile.
    pub fn merge(
        &self,
        mut user: User,
        merge: impl FnOnce(&mut User, User),
    ) -> Result<bool, UserFileError> {
        check(&user).map_err(UserFileError::Refused)?;
        self.make_folder()?;
        let _lock = self.lock()?;
        let mut users = self.read()?;
        let same = |other: &User| other.tenant == user.tenant && other.name == user.name;
        let place = users.iter().position(same);
        match place {
            Some(at) => {
                merge(&mut user, users[at].clone());
                users[at] = user;
            }
            None => users.push(user),
        }
        if users[place.unwrap_or(users.len() - 1)].lacks_binding() {
            return Err(UserFileError::Refused(UNANSWERED.to_owned()));
        }
        self.write(&users)?;
        Ok(place.is_none())
    }

    /// Removes a user; false if there was none.
    pub fn remove(&self, tenant: &str, name: &str) -> Result<bool, UserFileError> {
        if !self.path.try_exists().map_err(|error| self.io(error))? {
            return Ok(false);
        }
        let _lock = self.lock()?;
        let mut users = self.read()?;
        let before = users.len();
        users.retain(|user| user.tenant != tenant || user.name != name);
        if users.len() == before {
            return Ok(false);
        }
        self.write(&users)?;
        Ok(true)
    }

    fn make_folder(&self) -> Result<(), UserFileError> {
        let folder = self.path.parent().unwrap_or_else(|| Path::new(""));
        fs::create_dir_all(folder).map_err(|error| self.io(error))
    }

    /// Locks out other programs that rewrite the file, until the returned lock is dropped.
    fn lock(&self) -> Result<File, UserFileError> {
        let path = self.beside("lock");
        let lock = match create_for_owner(&path, &self.path) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                OpenOptions::new().write(true).open(&path)
            }
            created => created,
        };
        let lock = lock.and_then(|file| file.lock().map(|()| file));
        // The error concerns the folder, but the operator knows the path of the file.
        lock.map_err(|cause| self.io(cause))
    }

    /// The content of a file with this text. The path only appears in messages.
    pub fn parse(&self, text: &str) -> Result<UserFileContent, UserFileError> {
        if ending::is_missing(text) {
            return Err(self.invalid(text.lines().count(), cut()));
        }
        let body: Body = toml::from_str(text).map_err(|error| {
            let at = error.span().map_or(0, |span| span.start);
            let hint = explain_lookalike(text, at);
            self.invalid(line_of(text, at), format!("{}{hint}", error.message()))
        })?;
        let mut seen = hashbrown::HashSet::new();
        let mut users = Vec::with_capacity(body.user.len());
        let mut foreign = None;
        let unanswered = body.user.iter().find(|it| it.get_ref().lacks_binding());
        let unanswered_line = unanswered.map(|it| line_of(text, it.span().start));
        let lacking = body.user.iter().find(|it| it.get_ref().lacks_rules());
        let lacking_line = lacking.map(|it| line_of(text, it.span().start));
        for user in body.user {
            // Lines are counted only for invalid users, because it is slow.
            let at = user.span().start;
            let invalid = |message| self.invalid(line_of(text, at), message);
            let user = user.into_inner();
            check(&user).map_err(invalid)?;
            if !seen.insert((user.tenant.clone(), user.name.clone())) {
                let message = format!("user {}/{} is listed twice", user.tenant, user.name);
                return Err(invalid(message));
            }
            let lists = [&user.publish, &user.subscribe, &user.acl];
            if foreign.is_none() {
                let rules = lists.into_iter().flatten().flatten().map(String::as_str);
                foreign = placeholder_warning(rules).map(|told| invalid(told).to_string());
            }
            users.push(user);
        }
        Ok(UserFileContent {
            users,
            warning: foreign,
            unanswered_line,
            lacking_line,
        })
    }

    /// A hash of the users in any order.
    pub(crate) fn fingerprint(users: &[User]) -> u64 {
        let texts = users.iter().map(toml::to_string);
        let hashes = texts.map(|text| crate::fingerprint(&text.unwrap_or_default()));
        hashes.fold(0, u64::wrapping_add)
    }

    /// The text of the file for these users.
    pub fn format(&self, users: &[User]) -> Result<String, UserFileError> {
        let body = toml::to_string(&NewBody { user: users })
            .map_err(|error| self.io(io::Error::other(error)))?;
        let (first, end) = (ending::FIRST_LINE, ending::END_LINE);
        Ok(format!("{first}\n{HEADER}\n{body}\n{end}\n"))
    }

    fn write(&self, users: &[User]) -> Result<(), UserFileError> {
        let text = self.format(users)?;
        // If the path is a symbolic link, the link stays and its target is replaced.
        let target = fs::canonicalize(&self.path).unwrap_or_else(|_| self.path.clone());
        let new = Self::new(&target).beside("new");
        let written = write_synced(&new, &target, text.as_bytes());
        if let Err(cause) = written {
            let _ = fs::remove_file(&new); // it may never have been made
            return Err(self.io(cause));
        }
        Ok(())
    }

    fn beside(&self, suffix: &str) -> PathBuf {
        let name = self.path.file_name().unwrap_or_default().to_string_lossy();
        self.path.with_file_name(format!(".{name}.{suffix}"))
    }

    fn io(&self, cause: io::Error) -> UserFileError {
        UserFileError::Io {
            path: self.path.clone(),
            cause,
        }
    }

    fn invalid(&self, line: usize, message: String) -> UserFileError {
        UserFileError::Invalid {
            path: self.path.clone(),
            line,
            message,
        }
    }
}

fn write_synced(new: &Path, target: &Path, bytes: &[u8]) -> io::Result<()> {
    match fs::remove_file(new) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let mut file = create_for_owner(new, target)?;
    file.write_all(bytes)?;
    file.sync_all()?;
    fs::rename(new, target)?;
    File::open(folder_of(target))?.sync_all()
}

/// Creates a private file that belongs to the owner of the users file, or of its folder if there is no such file yet. The
/// broker may run as another user than the editor.
fn create_for_owner(path: &Path, users_file: &Path) -> io::Result<File> {
    let file = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(path)?;
    if let Ok(owner) = fs::metadata(users_file).or_else(|_| fs::metadata(folder_of(users_file))) {
        let _ = std::os::unix::fs::fchown(&file, Some(owner.uid()), Some(owner.gid())); // needs root
    }
    Ok(file)
}

fn folder_of(file: &Path) -> &Path {
    match file.parent() {
        Some(folder) if !folder.as_os_str().is_empty() => folder,
        _ => Path::new("."),
    }
}

fn cut() -> String {
    let end = ending::END_LINE;
    format!(
        "the file ends here, without the line \"{end}\" that its first line announces: its end is missing. Restore \
         the file from a copy. Without one, complete the last user with its publish and subscribe rules, add the \
         users that followed, and then add that line"
    )
}

/// The error for a file in which users lack rules. It names the lines to add.
fn missing_rules(users: &[User]) -> String {
    let lacking = users.iter().filter(|it| it.lacks_rules());
    let mut names = lacking.map(|it| format!("{}/{}", it.tenant, it.name));
    let first = names.next().unwrap_or_default();
    let further: Vec<_> = names.by_ref().take(NAMED_MAX).collect();
    let further = match (further.join(", "), names.count()) {
        (named, _) if named.is_empty() => named,
        (named, 0) => format!(". These users have none either: {named}"),
        (named, more) => format!(". These users have none either: {named} and {more} more"),
    };
    format!(
        "user {first} has no topic rules; add lines such as `publish = [\"devices/%u/up\"]` and `subscribe = []` to it. \
         For all topics, add `publish = {ALL_TOPICS:?}` and `subscribe = {ALL_TOPICS:?}`. If the default roles of its \
         tenant are its rules, add `default_roles_only = true`{further}"
    )
}

fn check(user: &User) -> Result<(), String> {
    TenantName::new(&user.tenant).map_err(|error| error.to_string())?;
    if user.name.is_empty() || user.name.len() > NAME_BYTES_MAX || user.name.contains('\0') {
        return Err(format!(
            "user name {:?} is empty, too long or contains U+0000",
            user.name.chars().take(80).collect::<String>()
        ));
    }
    if user.default_roles_only && user.has_list() {
        return Err(format!(
            "user {}/{} has both topic rules and default_roles_only = true; remove one of the two",
            user.tenant, user.name
        ));
    }
    (user.hash().map_or(Ok(()), crate::check_file_hash))
        .and_then(|()| user.acl.as_deref().map(Acl::parse).transpose())
        .map_err(|error| format!("user {}/{}: {error}", user.tenant, user.name))?;
    if let Some(scram) = &user.scram {
        scram
            .parse::<ScramVerifier>()
            .map_err(|error| format!("user {}/{}: {error}", user.tenant, user.name))?;
    }
    for rule in user.publish.iter().chain(&user.subscribe).flatten() {
        rule.parse::<AccessRule>()
            .map_err(|error| format!("user {}/{}: {error}", user.tenant, user.name))?;
    }
    Ok(())
}

fn line_of(text: &str, at: usize) -> usize {
    text.bytes().take(at).filter(|byte| *byte == b'\n').count() + 1
}

#[cfg(test)]
mod tests;
