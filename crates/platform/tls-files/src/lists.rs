//! Reads revocation lists (RFC 5280, 5), and checks a new list before it is stored.

pub(crate) mod signer;

use std::io;

use rustls::pki_types::CertificateRevocationListDer;
use x509_parser::asn1_rs::{FromDer as _, Integer};
use x509_parser::extensions::{ParsedExtension, X509Extension};
use x509_parser::num_bigint::BigUint;
use x509_parser::oid_registry::{
    OID_X509_EXT_AUTHORITY_KEY_IDENTIFIER, OID_X509_EXT_CRL_NUMBER,
    OID_X509_EXT_DELTA_CRL_INDICATOR, OID_X509_EXT_INVALIDITY_DATE, OID_X509_EXT_ISSUER_ALT_NAME,
    OID_X509_EXT_ISSUER_DISTRIBUTION_POINT, OID_X509_EXT_REASON_CODE,
};
use x509_parser::parse_x509_crl;
use x509_parser::revocation_list::CertificateRevocationList;
use x509_parser::x509::ReasonCode;

use self::signer::{Signer, has_signed};
use crate::certificates::distinguished_name;
use crate::contents::{Wanted, instead_of};
use crate::issued::{Issuer, Serial, hash, issuer_key_id};
use crate::{Authority, Revoked, any_file, pem};

pub(crate) const LABEL: &str = "X509 CRL";

/// Maximum length of a list's number (RFC 5280, 5.2.3).
pub(crate) const NUMBER_BITS_MAX: u64 = 160;

/// Maximum number of signatures that are tried for the new lists of one text.
const SIGNATURES_MAX: usize = 256;

/// Maximum number of signatures that are tried whenever a text is read. Further lists apply by key identifier or name.
const SEARCHES_MAX: usize = 8;

/// The issuer of a list that the authority which stores the list has not signed.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct UnknownSigner {
    /// Like `O=Acme, CN=Devices`.
    pub name: String,
    /// The issuers whose certificates the list revokes.
    pub(crate) issuers: [Issuer; 2],
}

impl UnknownSigner {
    /// Whether the list applies to the certificates that an authority has issued, or to its own certificate.
    pub fn fits(&self, authority: &Authority) -> bool {
        self.issuers
            .iter()
            .any(|it| authority.names_in_lists.contains(it))
    }
}

/// The position of a list in the series that its issuer publishes.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Edition {
    /// The hash of the issuer's name, its key identifier and the partition. Numbers rise only within a series.
    pub(crate) series: u128,
    pub(crate) number: Option<BigUint>,
    /// In seconds since 1970.
    pub(crate) made_at: i64,
}

impl Edition {
    /// Whether this is a later list of the same series. The number decides if both lists have one.
    pub(crate) fn follows(&self, other: &Self) -> bool {
        self.series == other.series
            && match (&self.number, &other.number) {
                (Some(own), Some(other)) if own != other => own > other,
                _ => self.made_at > other.made_at,
            }
    }
}

/// One revocation list.
#[derive(Debug)]
pub(crate) struct List {
    line: usize,
    /// Like `O=Acme, CN=Devices`.
    issuer_name: String,
    /// The name as the list has it, if its signer's certificate has other bytes.
    other_spelling: Option<String>,
    /// The issuer by its normalized name.
    pub(crate) issuer: Issuer,
    /// The issuer by key, if the list has an authority key identifier.
    pub(crate) issuer_key: Option<Issuer>,
    pub(crate) unknown_signer: Option<UnknownSigner>,
    pub(crate) edition: Edition,
    /// Whether it has only the changes since a complete list.
    pub(crate) is_delta: bool,
    /// The number of that complete list.
    base: Option<BigUint>,
    /// Sorted by serial. Unless the list has the exact name of a known signer, each entry also has an alias.
    pub(crate) entries: Vec<(Serial, ReasonCode)>,
    /// Why the list must not be used.
    pub(crate) objection: Option<String>,
}

impl List {
    pub(crate) fn new(
        list: &CertificateRevocationList<'_>,
        line: usize,
        signer: Signer<'_>,
    ) -> Self {
        let (written, signed) = (list.issuer(), &list.tbs_cert_list);
        let (name, unknown) = match signer {
            Signer::Known(name) => (name, None),
            Signer::Unknown(issuer) => (written, Some(issuer)),
        };
        let other_spelling = (name.as_raw() != written.as_raw()).then_some(written);
        let alias = unknown.as_ref().map(|it| &it.0[..]);
        let alias = alias.or_else(|| Some(other_spelling?.as_raw()));
        let key_id = issuer_key_id(list.extensions());
        let partition = signed.find_extension(&OID_X509_EXT_ISSUER_DISTRIBUTION_POINT);
        let series = [key_id, partition.map(|it| it.value)].map(Option::unwrap_or_default);
        let entries = list.iter_revoked_certificates().flat_map(|it| {
            let reason = it.reason_code().map_or(ReasonCode::Unspecified, |it| it.1);
            let serial = |issuer| Serial::of(issuer, it.raw_serial());
            let serials = alias
                .map(serial)
                .map(Serial::alias)
                .into_iter()
                .chain([serial(name.as_raw())]);
            serials.map(move |serial| (serial, reason))
        });
        let mut entries: Vec<_> = entries.collect();
        entries.sort_unstable_by_key(|it| it.0);
        let indicator = signed.find_extension(&OID_X509_EXT_DELTA_CRL_INDICATOR);
        let base = indicator.and_then(|it| Integer::from_der(it.value).ok());
        let base = base.map(|(_, number)| BigUint::from_bytes_be(number.as_ref()));
        let is_delta = indicator.is_some();
        let number = list.crl_number().filter(|it| it.bits() <= NUMBER_BITS_MAX);
        let needs_number = is_delta || signed.find_extension(&OID_X509_EXT_CRL_NUMBER).is_some();
        let bad_number = (needs_number && number.is_none())
            .then(|| "its CRL number is missing, damaged or longer than 20 bytes".to_owned());
        Self {
            line,
            issuer_name: distinguished_name(name),
            other_spelling: other_spelling.map(distinguished_name),
            issuer: Issuer::by_name(name),
            issuer_key: key_id.and_then(Issuer::by_key),
            unknown_signer: unknown.map(|issuer| UnknownSigner {
                name: distinguished_name(name),
                issuers: [Issuer::of(name, &[]), issuer],
            }),
            edition: Edition {
                series: u128::from_be_bytes(hash(written.as_raw(), &series.concat())),
                number: number.cloned(),
                made_at: list.last_update().timestamp(),
            },
            is_delta,
            base: base.filter(|it| it.bits() <= NUMBER_BITS_MAX),
            entries,
            objection: bad_number.or_else(|| unsupported_extension(list)),
        }
    }

    /// Whether the list releases a certificate that an earlier list has put on hold.
    pub(crate) fn lifts(&self, serial: &Serial, hold: &Edition) -> bool {
        let found = self.entries.binary_search_by_key(serial, |it| it.0);
        let is_removed = found.is_ok_and(|at| self.entries[at].1 == ReasonCode::RemoveFromCRL);
        // A complete list that still has the hold states it with its own edition.
        self.edition.follows(hold) && (!self.is_delta || is_removed)
    }

    pub(crate) fn has_issuer_of(&self, other: &Self) -> bool {
        self.issuer == other.issuer
            || (self.issuer_key.is_some() && self.issuer_key == other.issuer_key)
    }

    /// The warning for a delta list if `known` has neither its base nor a later list (RFC 5280, 5.2.4). The certificates
    /// that were revoked in between are in none of these lists.
    pub(crate) fn gap<'a>(&self, known: impl Iterator<Item = &'a Self>) -> Option<String> {
        let base = self.base.as_ref()?;
        let related: Vec<_> = known.filter(|it| it.has_issuer_of(self)).collect();
        // Some issuers name another distribution point in their delta lists.
        let is_of_series = |it: &Self| it.edition.series == self.edition.series;
        let has_series = related.iter().any(|it| is_of_series(it));
        let mut candidates = related.iter().filter(|it| !has_series || is_of_series(it));
        let has_base = candidates.any(|it| it.edition.number.as_ref() >= Some(base));
        (!has_base).then(|| {
            format!(
                "the {} of {:.128} has only the changes since list number {base}, which is missing, so certificates that \
                 were revoked before may be let in; add the issuer's newest complete list",
                self.title(),
                self.issuer_name
            )
        })
    }

    /// Like `delta list number 4`.
    fn title(&self) -> String {
        let kind = if self.is_delta { "delta list" } else { "list" };
        match &self.edition.number {
            Some(number) => format!("{kind} number {number}"),
            None => format!("{kind} without a number"),
        }
    }

    fn error(&self, why: &str) -> String {
        let (line, issuer) = (self.line, &self.issuer_name);
        format!("line {line}: the list of {issuer} cannot be used: {why}")
    }
}

/// RFC 5280 (5.2, 5.3) forbids the use of a list with a critical extension that its reader does not process.
fn unsupported_extension(list: &CertificateRevocationList<'_>) -> Option<String> {
    let known = [
        OID_X509_EXT_AUTHORITY_KEY_IDENTIFIER,
        OID_X509_EXT_ISSUER_ALT_NAME,
        OID_X509_EXT_CRL_NUMBER,
        OID_X509_EXT_DELTA_CRL_INDICATOR,
        OID_X509_EXT_ISSUER_DISTRIBUTION_POINT,
        OID_X509_EXT_REASON_CODE,
        OID_X509_EXT_INVALIDITY_DATE,
    ];
    let objection = |extension: &X509Extension<'_>| match extension.parsed_extension() {
        ParsedExtension::IssuingDistributionPoint(it)
            if it.indirect_crl || it.only_contains_attribute_certs =>
        {
            Some("indirect lists and lists of attribute certificates are not supported".to_owned())
        }
        _ if extension.critical && !known.contains(&extension.oid) => Some(format!(
            "its critical extension {} is not supported; create the list without it",
            extension.oid.to_id_string()
        )),
        _ => None,
    };
    let of_entries = (list.iter_revoked_certificates()).flat_map(|it| it.extensions());
    (list.extensions().iter().chain(of_entries)).find_map(objection)
}

/// The revocation lists of a text.
#[derive(Debug, Default)]
pub struct Lists {
    pub(crate) all: Vec<List>,
    /// In the order of `all`.
    ders: Vec<CertificateRevocationListDer<'static>>,
}

impl Lists {
    /// Reads all lists in a PEM text of `owner`; at least one. It refuses no readable list, so
    /// that a stored list always stays in force.
    pub fn of_text(text: &str, owner: Option<&Authority>) -> io::Result<Self> {
        let (owner, mut tries) = (owner.and_then(Authority::certificate), SEARCHES_MAX);
        let (decoded, mut lists) = (pem::without_zeros(text), Self::default());
        let blocks = pem::blocks(&decoded);
        for block in blocks.iter().filter(|block| block.label == LABEL) {
            let der: CertificateRevocationListDer<'static> = block.decode(LABEL)?;
            let (_, list) = parse_x509_crl(&der).map_err(|why| block.damaged(&why.to_string()))?;
            let signer = Signer::find(&list, owner.as_slice(), &mut tries);
            lists.all.push(List::new(&list, block.line, signer));
            lists.ders.push(der);
        }
        if lists.all.is_empty() {
            let wanted = Wanted::RevocationList;
            return Err(instead_of(wanted, any_file(), text.as_bytes(), &blocks));
        }
        Ok(lists)
    }

    /// The issuers of the lists, each like `O=Acme, CN=Devices`.
    pub fn issuers(&self) -> Vec<String> {
        let mut names: Vec<_> = self.all.iter().map(|it| it.issuer_name.clone()).collect();
        names.sort_unstable();
        names.dedup();
        names
    }

    /// Whether a list itself has this name as its issuer.
    pub fn has_written_name(&self, name: &str) -> bool {
        self.all
            .iter()
            .any(|it| it.other_spelling.as_ref().unwrap_or(&it.issuer_name) == name)
    }

    /// Whether a list of the owner encodes the owner's name differently from its certificate.
    pub fn has_other_spelling(&self) -> bool {
        self.all.iter().any(|it| it.other_spelling.is_some())
    }

    /// The warning if a delta list is based on a later list than the complete one beside it. Without a complete list
    /// of its issuer, only [`Self::gap_after`] can tell.
    pub fn gap(&self) -> Option<String> {
        let mut deltas = self
            .all
            .iter()
            .filter(|it| it.is_delta && self.has_complete_for(it));
        deltas.find_map(|it| it.gap(self.all.iter().filter(|it| !it.is_delta)))
    }

    /// The warning if a new delta list comes without a complete list, and is based on a later list than all `stored` ones.
    pub fn gap_after(&self, stored: &Self) -> Option<String> {
        let complete = || stored.all.iter().filter(|it| !it.is_delta);
        let is_gapless = |it: &&List| !stored.has_complete_for(it) || it.gap(complete()).is_none();
        let mut alone = self.all.iter().filter(|it| !self.has_complete_for(it));
        alone.find_map(|it| it.gap(stored.all.iter().filter(is_gapless)))
    }

    fn has_complete_for(&self, list: &List) -> bool {
        self.all
            .iter()
            .any(|it| !it.is_delta && it.has_issuer_of(list))
    }

    /// The issuers other than the owner.
    pub fn unknown_signers(&self) -> Vec<UnknownSigner> {
        let mut all: Vec<_> = self
            .all
            .iter()
            .filter_map(|it| it.unknown_signer.clone())
            .collect();
        all.sort_unstable();
        all.dedup();
        all
    }

    /// Checks the number and the extensions of each list that `stored` does not have. If any of `signers` has the name of
    /// a list's issuer, one of those must have signed the list.
    pub fn check_new(&self, stored: &Self, signers: &[Authority]) -> Result<(), String> {
        let mut tries = 0;
        let all = self.all.iter().zip(&self.ders);
        for (list, der) in all.filter(|(_, der)| !stored.ders.contains(der)) {
            if let Some(why) = &list.objection {
                return Err(list.error(why));
            }
            let is_named = |it: &&Authority| it.name == list.issuer;
            let named: Vec<_> = signers.iter().filter(is_named).collect();
            tries += named.len();
            if tries > SIGNATURES_MAX {
                return Err(format!(
                    "the new lists need more than {SIGNATURES_MAX} checks of a signature; give fewer lists at a time"
                ));
            }
            let mut certificates = named.iter().filter_map(|it| it.certificate());
            if !named.is_empty() && !certificates.any(|it| has_signed(&it, der)) {
                return Err(list.error(
                    "no registered authority of that name has signed it with a supported algorithm (use SHA-256 or \
                     SHA-384); if the issuer has another key too, register the certificate of that key first",
                ));
            }
        }
        Ok(())
    }

    /// Fails if these lists would undo what a list in `stored` says, because they are older or leave out its issuer.
    /// `signers` are the registered authorities.
    pub fn check_current(&self, stored: &Self, signers: &[Authority]) -> Result<(), String> {
        let (before, after) = (Revoked::of(stored, &[]), Revoked::of(self, &[]));
        let (lost, gained) = (before.without(&after), after.without(&before));
        for old in &stored.all {
            let loses = old
                .entries
                .iter()
                .any(|it| !it.0.is_alias() && lost.contains(&it.0));
            if loses && !self.all.iter().any(|it| it.has_issuer_of(old)) {
                return Err(self.lacks(old, signers));
            }
            let Some(older) = self.older_than(old) else {
                continue;
            };
            let renews_hold = (older.entries.iter())
                .any(|it| it.1 == ReasonCode::CertificateHold && gained.contains(&it.0));
            if loses || renews_hold {
                return Err(format!(
                    "the {} of {} is older than the stored {}; give the issuer's newest complete list, together with \
                     its newest delta list if there is one",
                    older.title(),
                    old.issuer_name,
                    old.title()
                ));
            }
        }
        Ok(())
    }

    /// The list that would replace `old` although it is older. Complete lists and delta lists share one sequence of
    /// numbers (RFC 5280, 5.2.3), but a newer delta list does not make up for an older complete list.
    fn older_than(&self, old: &List) -> Option<&List> {
        let series = (self.all.iter()).filter(|it| it.edition.series == old.edition.series);
        let of_its_kind = series.clone().filter(|it| it.is_delta == old.is_delta);
        let newest = [
            series.max_by_key(|it| &it.edition),
            of_its_kind.max_by_key(|it| &it.edition),
        ];
        (newest.into_iter().flatten()).find(|it| old.edition.follows(&it.edition))
    }

    /// The error for lists that leave out the issuer of `old`.
    fn lacks(&self, old: &List, signers: &[Authority]) -> String {
        let is_registered = |list: &List| signers.iter().any(|it| it.name == list.issuer);
        let remedy = if self.all.iter().any(is_registered) {
            "; put the newest lists of all issuers into one file"
        } else {
            ", which the tenant has not registered; check that this is the right file. The list of an intermediate \
             authority belongs in one file with the other lists"
        };
        format!(
            "it lacks the list of {} (stored: {}), and has only lists of {}{remedy}",
            old.issuer_name,
            old.title(),
            self.issuers().join(" and ")
        )
    }
}
