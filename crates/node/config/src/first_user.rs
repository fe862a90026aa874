//! The first user, from the environment: a container has no shell in which an operator could add one before its start.

use std::fmt;
use std::fs::File;

use bifrust_model::{TenantName, tenant_of};
use bifrust_registry::NAME_BYTES_MAX;

use crate::problem::{Place, Problem};

const USER: &str = "BIFRUST_FIRST_USER";
const PASSWORD: &str = "BIFRUST_FIRST_PASSWORD";
const PASSWORD_FILE: &str = "BIFRUST_FIRST_PASSWORD_FILE";

/// Maximum length of a password in CONNECT.
const PASSWORD_BYTES_MAX: usize = u16::MAX as usize;

/// A user that a node adds to the registry of a new broker that has no user at all.
#[derive(Clone)]
pub struct FirstUser {
    /// The user's tenant.
    pub tenant: TenantName,
    /// The user's name in that tenant.
    pub name: String,
    /// The password in plain text.
    pub password: String,
}

impl fmt::Debug for FirstUser {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.tenant, self.name)
    }
}

/// The first user that the environment names. Empty variables count as not set, because compose files pass unset
/// variables as empty ones.
pub(crate) fn read(environment: &[(String, String)]) -> Result<Option<FirstUser>, Problem> {
    let [user, password, file] = [USER, PASSWORD, PASSWORD_FILE].map(|wanted| {
        let found = environment.iter().find(|(name, _)| name == wanted);
        found
            .map(|(_, value)| value.as_str())
            .filter(|value| !value.is_empty())
    });
    let problem = |variable: &str, message: String| Problem {
        place: Place::Environment(variable.to_owned()),
        key: String::new(),
        message,
    };
    let (source, password) = match (password, file) {
        (None, None) if user.is_none() => return Ok(None),
        (None, None) => {
            let message = format!("needs a password; set {PASSWORD} or {PASSWORD_FILE}");
            return Err(problem(USER, message));
        }
        (Some(_), Some(_)) => {
            let message = format!("{PASSWORD} is set too; remove one of them");
            return Err(problem(PASSWORD_FILE, message));
        }
        (Some(password), None) => (PASSWORD, Ok(password.to_owned())),
        (None, Some(path)) => (PASSWORD_FILE, read_password(path)),
    };
    let password = password.map_err(|message| problem(source, message))?;
    if !(1..=PASSWORD_BYTES_MAX).contains(&password.len()) {
        let message = format!("the password must have 1 to {PASSWORD_BYTES_MAX} bytes");
        return Err(problem(source, message));
    }
    let user = user.ok_or_else(|| problem(source, format!("needs a user name; set {USER} too")))?;
    let named = tenant_of(user, None).filter(|it| (1..=NAME_BYTES_MAX).contains(&it.user.len()));
    let named = named.ok_or_else(|| {
        let message = format!(
            "expected NAME or TENANT/NAME, with a name of 1 to {NAME_BYTES_MAX} bytes; a tenant name has up to 64 \
             letters, digits, '.', '_' and '-'"
        );
        problem(USER, message)
    })?;
    Ok(Some(FirstUser {
        tenant: named.tenant,
        name: named.user.to_owned(),
        password,
    }))
}

/// The text of a file, without the line breaks that editors add at its end.
fn read_password(path: &str) -> Result<String, String> {
    let bytes = File::open(path)
        .and_then(bifrust_text::text_file::read_small)
        .map_err(|error| format!("{path} cannot be read: {error}"))?;
    let text = bifrust_providers::decode_text(bytes).map_err(|error| format!("{path}: {error}"))?;
    Ok(text.trim_end_matches(['\n', '\r']).to_owned())
}
