//! One object on one node, and how it fares there.

mod confirmation;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::SystemTime;

use bifrust_model::TenantName;
use bifrust_registry::Kind;
use bifrust_text::time::{format_millis, format_seconds, from_seconds};
use bifrust_tls_files::Issued;
use parking_lot::{Mutex, MutexGuard};
use rustls::sign::CertifiedKey;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::Sink;
use crate::authority::DeviceAuthority;
use crate::method::Method;

/// Maximum number of characters of an error that are kept.
const ERROR_CHARS_MAX: usize = 400;

static NUMBERS: AtomicU64 = AtomicU64::new(1);

pub(crate) enum Opened {
    Host(Option<Arc<CertifiedKey>>),
    Authority(Arc<DeviceAuthority>),
    /// With whether it binds client ids to user names.
    Method(Method, bool),
    Chain(Vec<String>),
    Sink(Box<Sink>),
}

impl Opened {
    fn expires_at(&self) -> Option<u64> {
        match self {
            Self::Host(Some(identity)) => Some(Issued::read(identity.cert.first()?)?.expires_at),
            Self::Authority(authority) => Some(authority.signer.expires_at()),
            _ => None,
        }
    }

    fn valid_from(&self) -> Option<u64> {
        match self {
            Self::Host(Some(identity)) => Some(Issued::read(identity.cert.first()?)?.valid_from),
            Self::Authority(authority) => authority.valid_from,
            _ => None,
        }
    }
}

/// One version of an object.
pub struct Entry {
    /// Its owner.
    pub tenant: TenantName,
    /// Its kind.
    pub kind: Kind,
    /// Its name.
    pub name: Arc<str>,
    /// The same in all its versions, and in no other object of this process.
    pub number: u64,
    pub(crate) opened: Result<Opened, String>,
    /// When its certificate expires, in seconds since 1970, if it is a host or an authority.
    pub(crate) expires_at: Option<u64>,
    /// When that certificate became valid, in seconds since 1970.
    pub valid_from: Option<u64>,
    /// Shared by all its versions.
    history: Arc<Mutex<History>>,
}

#[derive(Default)]
struct History {
    report: Report,
    events: u64,
}

/// How an object has fared on one node since that started.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Report {
    /// Accepted clients, or sent events.
    pub succeeded: u64,
    /// Clients that were refused or could not be checked, or dropped events.
    pub failed: u64,
    /// The time of the last error as in RFC 3339, and its text.
    pub last_error: Option<(String, String)>,
    /// Why the node cannot use the object.
    pub problem: Option<String>,
    /// What a stricter check would refuse.
    pub warning: Option<String>,
    /// For a webhook whose receiver has to confirm its URL: the time of the last handshake as in RFC 3339, and `pending`,
    /// `confirmed` or `refused`.
    #[serde(default)]
    pub confirmation: Option<(String, String)>,
}

impl Entry {
    pub(crate) fn new(
        tenant: &TenantName,
        (kind, name): (Kind, &str),
        opened: Result<Opened, String>,
        before: Option<&Self>,
    ) -> Self {
        Self {
            tenant: tenant.clone(),
            kind,
            name: name.into(),
            number: before.map_or_else(|| NUMBERS.fetch_add(1, Ordering::Relaxed), |it| it.number),
            expires_at: opened.as_ref().ok().and_then(Opened::expires_at),
            valid_from: opened.as_ref().ok().and_then(Opened::valid_from),
            opened,
            history: before.map(|it| it.history.clone()).unwrap_or_default(),
        }
    }

    pub(crate) fn authority(&self) -> Option<&Arc<DeviceAuthority>> {
        match &self.opened {
            Ok(Opened::Authority(authority)) => Some(authority),
            _ => None,
        }
    }

    /// The sink, if this is one that works.
    pub fn sink(&self) -> Option<&Sink> {
        match &self.opened {
            Ok(Opened::Sink(sink)) => Some(sink),
            _ => None,
        }
    }

    /// Counts accepted clients or sent events.
    pub fn count_success(&self, count: usize) {
        self.history().report.succeeded += count as u64;
    }

    /// Counts refused clients or dropped events.
    pub fn count_failure(&self, count: usize) {
        self.history().report.failed += count as u64;
    }

    /// Keeps an error for the tenant to read.
    pub fn note_error(&self, why: &str) {
        let now = format_millis(SystemTime::now());
        self.history().report.last_error = Some((now, why.chars().take(ERROR_CHARS_MAX).collect()));
    }

    /// Numbers the events of a sink, from 1.
    pub fn next_seq(&self) -> u64 {
        let mut history = self.history();
        history.events += 1;
        history.events
    }

    /// Keeps the latest flaw of a device that the authority has accepted because it is not strict.
    pub(crate) fn note_flaw(&self, why: &str) {
        self.history().report.warning = Some(why.chars().take(ERROR_CHARS_MAX).collect());
    }

    /// How it has fared on this node.
    pub fn report(&self) -> Report {
        let report = self.history().report.clone();
        let lenient = self.authority().filter(|it| !it.is_strict);
        let flaw = lenient.and_then(|it| it.flaw.clone().or(report.warning));
        Report {
            problem: (self.opened.as_ref().err().cloned()).or_else(|| self.lapse()),
            warning: flaw.map(|it| format!("{it}; strict_certificates would refuse this")),
            confirmation: self.confirmation(),
            ..report
        }
    }

    /// Why clients refuse the certificate of a host at present.
    pub fn lapse(&self) -> Option<String> {
        let Ok(Opened::Host(Some(identity))) = &self.opened else {
            return None;
        };
        let (own, now) = (Issued::read(identity.cert.first()?)?, SystemTime::now());
        let (what, at) = if from_seconds(own.expires_at) < now {
            ("expired at", own.expires_at)
        } else if now < from_seconds(own.valid_from) {
            ("is not valid before", own.valid_from)
        } else {
            return None;
        };
        let at = format_seconds(from_seconds(at));
        Some(format!(
            "its certificate {what} {at}, so clients refuse it; set a valid certificate"
        ))
    }

    /// What its certificates and lists say.
    pub fn facts(&self) -> Value {
        let written = |seconds| format_seconds(from_seconds(seconds));
        match &self.opened {
            Ok(Opened::Host(Some(_))) => json!({"expires_at": self.expires_at.map(written)}),
            Ok(Opened::Authority(it)) => json!({
                "subject": it.signer.subject(),
                "expires_at": written(it.signer.expires_at()),
                "revoked": it.revoked.count(),
                "revoked_by": it.revoked_by,
                "kept": it.kept_count,
            }),
            _ => json!({}),
        }
    }

    fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock()
    }
}
