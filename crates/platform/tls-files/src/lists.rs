//! Reads revocation lists (RFC 5280, 5), and checks a new list before it is stored.

use std::io;

use rustls::pki_types::CertificateRevocationListDer;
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

use crate::certificates::distinguished_name;
use crate::contents::{Wanted, instead_of};
use crate::issued::{Issuer, Serial, hash};
use crate::{Authority, Revoked, any_file, pem};

pub(crate) const LABEL: &str = "X509 CRL";

/// Maximum length of a list's number (RFC 5280, 5.2.3).
pub(crate) const NUMBER_BITS_MAX: u64 = 160;

/// Maximum number of signatures that are tried for the new lists of one text.
const SIGNATURES_MAX: usize = 256;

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
    pub(crate) issuer: Issuer,
    /// The issuer by name and key, if the list has an authority key identifier.
    pub(crate) issuer_key: Option<Issuer>,
    pub(crate) edition: Edition,
    /// Whether it has only the changes since a complete list.
    pub(crate) is_delta: bool,
    /// Sorted by serial.
    pub(crate) entries: Vec<(Serial, ReasonCode)>,
    /// Why the list must not be used.
    pub(crate) objection: Option<String>,
}

impl List {
    pub(crate) fn read(der: &[u8], line: usize) -> Result<Self, String> {
        let (_, list) = parse_x509_crl(der).map_err(|error| error.to_string())?;
        let (name, signed) = (list.issuer(), &list.tbs_cert_list);
        let key_id = (signed.iter_extensions()).find_map(|it| match it.parsed_extension() {
            ParsedExtension::AuthorityKeyIdentifier(id) => Some(id.key_identifier.as_ref()?.0),
            _ => None,
        });
        let partition = signed.find_extension(&OID_X509_EXT_ISSUER_DISTRIBUTION_POINT);
        let series = [key_id, partition.map(|it| it.value)].map(Option::unwrap_or_default);
        let entries = list.iter_revoked_certificates().map(|it| {
            let reason = it.reason_code().map_or(ReasonCode::Unspecified, |it| it.1);
            (Serial::of(name, it.raw_serial()), reason)
        });
        let mut entries: Vec<_> = entries.collect();
        entries.sort_unstable_by_key(|it| it.0);
        let is_delta = (signed.find_extension(&OID_X509_EXT_DELTA_CRL_INDICATOR)).is_some();
        let number = list.crl_number().filter(|it| it.bits() <= NUMBER_BITS_MAX);
        let needs_number = is_delta || signed.find_extension(&OID_X509_EXT_CRL_NUMBER).is_some();
        let bad_number = (needs_number && number.is_none())
            .then(|| "its CRL number is missing, damaged or longer than 20 bytes".to_owned());
        Ok(Self {
            line,
            issuer_name: distinguished_name(name),
            issuer: Issuer::of(name, &[]),
            issuer_key: key_id.map(|id| Issuer::of(name, id)),
            edition: Edition {
                series: u128::from_be_bytes(hash(name, &series.concat())),
                number: number.cloned(),
                made_at: list.last_update().timestamp(),
            },
            is_delta,
            entries,
            objection: bad_number.or_else(|| unsupported_extension(&list)),
        })
    }

    /// Whether the list releases a certificate that an earlier list has put on hold.
    pub(crate) fn lifts(&self, serial: &Serial, hold: &Edition) -> bool {
        let found = self.entries.binary_search_by_key(serial, |it| it.0);
        let is_removed = found.is_ok_and(|at| self.entries[at].1 == ReasonCode::RemoveFromCRL);
        // A complete list that still has the hold states it with its own edition.
        self.edition.follows(hold) && (!self.is_delta || is_removed)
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
    /// Reads all lists in a PEM text; at least one. It checks nothing, so that a stored list always stays in force.
    pub fn of_text(text: &str) -> io::Result<Self> {
        let (decoded, mut lists) = (pem::text(text.as_bytes()), Self::default());
        let blocks = pem::blocks(&decoded);
        for block in blocks.iter().filter(|block| block.label == LABEL) {
            let der: CertificateRevocationListDer<'static> = block.decode(LABEL)?;
            let list = List::read(&der, block.line).map_err(|why| block.damaged(&why))?;
            lists.all.push(list);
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

    /// Checks the number and the extensions of each list that `stored` does not have. If any of `signers` has the name of
    /// a list's issuer, one of those must have signed the list.
    pub fn check_new(&self, stored: &Self, signers: &[Authority]) -> Result<(), String> {
        let mut tries = 0;
        let all = self.all.iter().zip(&self.ders);
        for (list, der) in all.filter(|(_, der)| !stored.ders.contains(der)) {
            if let Some(why) = &list.objection {
                return Err(list.error(why));
            }
            let is_named = |it: &&Authority| it.issuers().contains(&list.issuer);
            let named: Vec<_> = signers.iter().filter(is_named).collect();
            tries += named.len();
            if tries > SIGNATURES_MAX {
                return Err(format!(
                    "the new lists need more than {SIGNATURES_MAX} checks of a signature; give fewer lists at a time"
                ));
            }
            if !named.is_empty() && !named.iter().any(|it| it.has_signed_list(der)) {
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
            let loses = old.entries.iter().any(|it| lost.contains(&it.0));
            if loses && self.all.iter().all(|it| it.issuer != old.issuer) {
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
        let is_registered =
            |list: &List| signers.iter().any(|it| it.issuers().contains(&list.issuer));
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
