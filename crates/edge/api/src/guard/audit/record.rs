//! The audit record of one request, and the forms in which the operator and each tenant read it.

use std::collections::HashMap;
use std::net::IpAddr;
use std::time::SystemTime;

use axum::http::header::AUTHORIZATION;
use axum::http::request::Parts;
use axum::response::Response;
use bifrust_management::access::caller::Caller;
use bifrust_management::access::holder::{Account, Holder};
use bifrust_management::audit::notes::{ChangeList, Notes};
use bifrust_management::audit::records::LogOwner;
use bifrust_model::{TenantName, TenantNumber};
use bifrust_registry::AuditSection;
use bifrust_text::time::format_millis;
use serde::Serialize;
use serde_json::json;

use super::is_denial;
use crate::budget::RETAINED_MESSAGE_PATH;
use crate::cookie;
use crate::guard::identity::LOGIN_PATH;
use crate::guard::subject::Head;
use crate::problem::Problem;
use crate::types::{AuditDetails, AuditRecord, Role};

/// Maximum number of characters of a text in a record.
const TEXT_MAX: usize = 2048;

/// Maximum number of characters of a text in a record that the registry stores.
const SUMMARY_TEXT_MAX: usize = 256;

/// The operations that carry messages. They are so frequent that they would push all other changes out of a log.
const PUBLISHING: [(&str, &str); 5] = [
    ("PUT", "/v1/restore/{id}/{number}"),
    ("POST", "/v1/tenants/{tenant}/messages"),
    ("PUT", RETAINED_MESSAGE_PATH),
    ("POST", "/bifromq/pub"),
    ("POST", "/bifromq/retain"),
];

/// Where a record is kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kept {
    Nowhere,
    /// In the node's log and in the file, which have room for it.
    AsLine,
    /// Also in the registry.
    Stored,
}

/// One request. It has no body, because bodies contain passwords and payloads.
#[derive(Serialize)]
pub(crate) struct Record {
    #[serde(skip)]
    pub(super) holder: Holder,
    /// The tenant that may read the record.
    #[serde(skip)]
    pub(crate) reader: LogOwner,
    /// The changes of each tenant that the request has changed.
    #[serde(skip)]
    of_tenants: Vec<((TenantName, TenantNumber), ChangeList)>,
    #[serde(skip)]
    is_publish: bool,
    #[serde(skip)]
    has_bearer: bool,
    #[serde(skip)]
    is_from_console: bool,
    time: String,
    caller: Option<String>,
    /// `ISSUER#SUB`, for a caller of single sign-on.
    #[serde(skip_serializing_if = "Option::is_none")]
    person: Option<String>,
    role: Option<Role>,
    /// The caller's address, or `socket` for the Unix socket.
    from: String,
    method: String,
    /// With the query.
    pub(super) path: String,
    /// The header `tenant_id` of BifroMQ's operations.
    #[serde(skip_serializing_if = "Option::is_none")]
    tenant_id: Option<String>,
    pub(super) status: u16,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
    id: String,
    #[serde(flatten)]
    what: AuditDetails,
}

pub(super) fn now() -> String {
    format_millis(SystemTime::now())
}

fn new_id() -> String {
    format!("{:016x}", fastrand::u64(..))
}

fn shortened(text: &str) -> String {
    text.chars().take(TEXT_MAX).collect()
}

impl Record {
    /// `holder` counts for the request until its caller is known. `ip` is `None` on the Unix socket.
    pub(crate) fn of(holder: Holder, ip: Option<IpAddr>, request: &Parts) -> Self {
        let tenant = request.headers.get("tenant_id");
        Self {
            holder,
            reader: None,
            of_tenants: Vec::new(),
            is_publish: false,
            has_bearer: request.headers.contains_key(AUTHORIZATION),
            is_from_console: cookie::is_from_console(&request.headers),
            time: now(),
            caller: None,
            person: None,
            role: None,
            from: ip.map_or_else(|| "socket".into(), |ip| ip.to_string()),
            method: shortened(request.method.as_str()),
            path: shortened(&request.uri.to_string()),
            tenant_id: tenant.and_then(|name| name.to_str().ok()).map(shortened),
            status: 0,
            error: None,
            id: new_id(),
            what: AuditDetails::default(),
        }
    }

    pub(crate) fn set_caller(&mut self, caller: &Caller) {
        self.caller = Some(caller.full_name());
        self.person.clone_from(&caller.person);
        self.role = Some(caller.role);
        self.holder = Holder::of(caller);
    }

    /// Adds what the request asked for and what its operation has changed.
    pub(in crate::guard) fn describe(
        &mut self,
        operation: Option<String>,
        head: Head,
        notes: Notes,
        number_of: impl Fn(&TenantName) -> Option<TenantNumber>,
    ) {
        self.is_publish = PUBLISHING.contains(&(&self.method, &head.route));
        let (subject, mut fields) = head.describe(notes.body);
        if !notes.changes.described.is_empty() {
            fields.clear();
        }
        self.what = AuditDetails {
            operation,
            subject: Some(subject),
            fields,
            ..AuditDetails::default()
        };
        self.set_changes(notes.changes, notes.of_tenants, number_of);
    }

    /// A second record of this request, for the changes that its operation makes after the response.
    pub(in crate::guard) fn sequel(&self) -> Self {
        Self {
            holder: self.holder.clone(),
            reader: self.reader.clone(),
            of_tenants: Vec::new(),
            caller: self.caller.clone(),
            person: self.person.clone(),
            from: self.from.clone(),
            method: self.method.clone(),
            path: self.path.clone(),
            tenant_id: self.tenant_id.clone(),
            error: None,
            time: now(),
            id: new_id(),
            what: AuditDetails {
                operation: self.what.operation.clone(),
                subject: self.what.subject.clone(),
                ..AuditDetails::default()
            },
            ..*self
        }
    }

    /// Completes a [sequel](Self::sequel) when its work has ended.
    pub(in crate::guard) fn finish(
        &mut self,
        notes: Notes,
        number_of: impl Fn(&TenantName) -> Option<TenantNumber>,
    ) {
        self.time = now();
        self.set_changes(notes.changes, notes.of_tenants, number_of);
    }

    fn set_changes(
        &mut self,
        all: ChangeList,
        of_tenants: HashMap<TenantName, ChangeList>,
        number_of: impl Fn(&TenantName) -> Option<TenantNumber>,
    ) {
        (self.what.changes, self.what.more_changes) = (all.described, all.counted);
        let numbered = |(name, changes)| number_of(&name).map(|number| ((name, number), changes));
        self.of_tenants = of_tenants.into_iter().filter_map(numbered).collect();
    }

    /// Writes the record into the node's log.
    pub(super) fn log(&self) {
        let what = &self.what;
        tracing::info!(
            target: "bifrust::audit",
            caller = self.caller,
            person = self.person,
            from = self.from,
            method = self.method,
            path = self.path,
            tenant_id = self.tenant_id,
            status = self.status,
            error = self.error,
            subject = what.subject,
            fields = (!what.fields.is_empty()).then(|| json!(what.fields).to_string()),
            changes = (!what.changes.is_empty()).then(|| json!(what.changes).to_string()),
            more_changes = (!what.more_changes.is_empty()).then(|| json!(what.more_changes).to_string()),
            "API request"
        );
    }

    fn is_of_tenant(&self) -> bool {
        matches!(self.holder, Holder::Account(Account::Tenant(_)))
    }

    /// Browsers and monitors repeat some requests by themselves. Stored, those would push the others out of their section.
    pub(super) fn kept(&self) -> Kept {
        let is_login = self.path == LOGIN_PATH;
        match (self.method.as_str(), self.status) {
            _ if self.has_bearer => Kept::Stored,
            // That is how the console learns that it has to show the login page.
            ("GET", 401) if self.is_from_console && self.caller.is_none() => Kept::Nowhere,
            ("GET" | "HEAD", 401 | 421) if self.caller.is_none() => Kept::AsLine,
            // A renewal that has not ended the login.
            ("POST", 204 | 500..) if is_login => Kept::AsLine,
            _ => Kept::Stored,
        }
    }

    pub(super) fn section(&self, is_change: bool) -> AuditSection {
        let is_invalid = (400..500).contains(&self.status) && self.what.changes.is_empty();
        let is_login = !is_change && self.status < 400;
        if is_login && self.is_of_tenant() {
            AuditSection::TenantLogins
        } else if is_login {
            AuditSection::OperatorLogins
        } else if !is_change || is_invalid {
            AuditSection::Attempts
        } else if self.is_publish {
            AuditSection::Messages
        } else if self.is_of_tenant() {
            AuditSection::TenantChanges
        } else {
            AuditSection::OperatorChanges
        }
    }

    fn summary(&self, what: AuditDetails) -> AuditRecord {
        let cut = |text: &str| text.chars().take(SUMMARY_TEXT_MAX).collect();
        AuditRecord {
            id: self.id.clone(),
            time: self.time.clone(),
            caller: self.caller.clone(),
            person: self.person.clone(),
            from: self.from.clone(),
            method: cut(&self.method),
            path: cut(&self.path),
            status: self.status,
            error: self.error.as_deref().map(cut),
            what,
        }
    }

    /// A tenant learns neither the names nor the addresses of the operator's keys, and no changes but its own.
    fn summary_for_tenant(&self, what: AuditDetails, changes: ChangeList) -> AuditRecord {
        let summary = self.summary(AuditDetails {
            changes: changes.described,
            more_changes: changes.counted,
            ..what
        });
        if self.is_of_tenant() {
            return summary;
        }
        AuditRecord {
            caller: Some("operator".to_owned()),
            person: None,
            from: String::new(),
            error: None,
            ..summary
        }
    }

    /// The record for the cluster's log, and one for each tenant that the request names or has changed.
    pub(super) fn into_summaries(mut self) -> Vec<(LogOwner, AuditRecord)> {
        let mut of_tenants = std::mem::take(&mut self.of_tenants);
        let is_unchanged = |reader: &_| of_tenants.iter().all(|(tenant, _)| tenant != reader);
        if let Some(reader) = self.reader.clone().filter(is_unchanged) {
            of_tenants.push((reader, ChangeList::default()));
        }
        let (what, is_alone) = (std::mem::take(&mut self.what), of_tenants.len() == 1);
        let mut all = Vec::new();
        for (tenant, changes) in of_tenants {
            // A request that concerns several tenants may name another one.
            let what = AuditDetails {
                operation: what.operation.clone(),
                subject: if is_alone {
                    what.subject.clone()
                } else {
                    Some(format!("tenant {}", tenant.0))
                },
                fields: what.fields.clone(), // Empty if there are changes.
                ..AuditDetails::default()
            };
            all.push((Some(tenant), self.summary_for_tenant(what, changes)));
        }
        all.push((None, self.summary(what)));
        all
    }

    /// Keeps the reason only of a denial: other errors may quote the body.
    pub(crate) fn set_response(&mut self, response: &Response) {
        self.status = response.status().as_u16();
        let problem = response.extensions().get::<Problem>();
        let denial = problem.filter(|problem| is_denial(problem.status));
        self.error = denial.map(|problem| shortened(&problem.detail));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_login_that_has_succeeded_takes_room_from_logins() {
        let tenant = || Holder::Account(Account::Tenant(TenantName::new("acme").unwrap()));
        let operator = || Holder::Account(Account::Key("ops".to_owned()));
        for (holder, status, expected) in [
            (operator(), 204, AuditSection::OperatorLogins),
            (tenant(), 204, AuditSection::TenantLogins),
            (operator(), 400, AuditSection::Attempts),
            (tenant(), 403, AuditSection::Attempts),
            (Holder::User(7), 401, AuditSection::Attempts),
            (operator(), 503, AuditSection::Attempts),
        ] {
            let (request, ()) = axum::http::Request::new(()).into_parts();
            let mut record = Record::of(holder, None, &request);
            record.status = status;
            assert_eq!(record.section(false), expected, "{status}");
        }
    }

    #[test]
    fn what_browsers_and_monitors_repeat_is_not_stored() {
        let (console, bearer) = ("x-bifrust-console", "authorization");
        for (method, path, header, status, expected) in [
            ("GET", "/v1/caller", console, 401, Kept::Nowhere),
            ("GET", "/v1/health", "accept", 401, Kept::AsLine),
            ("GET", "/v1/health", "accept", 421, Kept::AsLine),
            ("POST", LOGIN_PATH, console, 204, Kept::AsLine),
            ("POST", LOGIN_PATH, console, 503, Kept::AsLine),
            ("POST", LOGIN_PATH, console, 401, Kept::Stored),
            ("POST", LOGIN_PATH, bearer, 204, Kept::Stored),
            ("DELETE", LOGIN_PATH, console, 204, Kept::Stored),
            ("GET", "/v1/caller", bearer, 401, Kept::Stored),
            ("GET", "/v1/keys", console, 403, Kept::Stored),
            ("POST", "/v1/tenants", console, 401, Kept::Stored),
            ("POST", "/v1/login/links", console, 503, Kept::Stored),
        ] {
            let request = axum::http::Request::builder().method(method).uri(path);
            let (request, ()) = request.header(header, "/").body(()).unwrap().into_parts();
            let mut record = Record::of(Holder::User(7), None, &request);
            record.status = status;
            assert_eq!(record.kept(), expected, "{method} {path} {header} {status}");
        }
    }
}
