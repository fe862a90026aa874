//! Reads the names in a verified client certificate, or in a listener's certificate. Invalid names count as absent.

use std::net::IpAddr;

use bifrust_plugin_api::PeerCertificate;
use bytes::Bytes;
use x509_parser::asn1_rs::{Any, FromDer as _, Tag};
use x509_parser::certificate::X509CertificateParser;
use x509_parser::extensions::{GeneralName, SubjectAlternativeName};
use x509_parser::nom::Parser as _;
use x509_parser::oid_registry::OID_X509_EXT_SUBJECT_ALT_NAME;
use x509_parser::x509::AttributeTypeAndValue;

/// Maximum number of alternative names; further ones are ignored.
const NAMES_MAX: usize = 64;

/// What a client must know to verify a listener.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServerCertificate {
    /// The authority that has signed the certificate, like `O=Acme, CN=Servers`.
    pub issuer: String,
    /// The host names and IP addresses for which the certificate is valid.
    pub names: Vec<String>,
}

impl ServerCertificate {
    pub(crate) fn read(der: &[u8]) -> Option<Self> {
        let (_, issuer) = bifrust_tls_files::subject_and_issuer(der)?;
        let (_, certificate) = x509_parser::parse_x509_certificate(der).ok()?;
        let alternatives = certificate.subject_alternative_name().ok()?;
        let all = alternatives.iter().flat_map(|it| &it.value.general_names);
        let names = all.take(NAMES_MAX).filter_map(host).collect();
        Some(Self { issuer, names })
    }
}

fn host(name: &GeneralName<'_>) -> Option<String> {
    match *name {
        GeneralName::DNSName(name) => whole(name.to_owned()),
        GeneralName::IPAddress(bytes) => {
            let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
            let address = v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from));
            address.ok().map(|it| it.to_string())
        }
        _ => None,
    }
}

/// The names in a certificate.
pub fn read(der: &[u8]) -> PeerCertificate {
    let mut found = PeerCertificate::default();
    found.der = Bytes::copy_from_slice(der);
    let mut parser = X509CertificateParser::new().with_deep_parse_extensions(false);
    let Ok((_, certificate)) = parser.parse(der) else {
        return found;
    };
    let subject = certificate.subject();
    found.common_name = most_specific(subject.iter_common_name());
    found.organization = most_specific(subject.iter_organization());
    found.organizational_unit = most_specific(subject.iter_organizational_unit());
    let extensions = certificate.extensions().iter();
    let alternatives = extensions
        .filter(|extension| extension.oid == OID_X509_EXT_SUBJECT_ALT_NAME)
        .filter_map(|extension| SubjectAlternativeName::from_der(extension.value).ok())
        .flat_map(|(_, names)| names.general_names);
    for name in alternatives.take(NAMES_MAX) {
        let (list, name) = match name {
            GeneralName::RFC822Name(name) => (&mut found.emails, name),
            GeneralName::DNSName(name) => (&mut found.dns_names, name),
            GeneralName::URI(name) => (&mut found.uris, name),
            _ => continue,
        };
        list.extend(whole(name.to_owned()));
    }
    found
}

/// The last of several names of one kind. If it is invalid, a more general one does not replace it.
fn most_specific<'a>(names: impl Iterator<Item = &'a AttributeTypeAndValue<'a>>) -> Option<String> {
    text(names.last()?.attr_value())
}

fn text(value: &Any<'_>) -> Option<String> {
    let bytes = value.data;
    let text = match value.tag() {
        Tag::Utf8String
        | Tag::PrintableString
        | Tag::Ia5String
        | Tag::NumericString
        | Tag::VisibleString => std::str::from_utf8(bytes).ok()?.to_owned(),
        // OpenSSL and others also treat this type as Latin-1.
        Tag::TeletexString => bytes.iter().copied().map(char::from).collect(),
        Tag::BmpString => utf16(bytes)?,
        Tag::UniversalString => utf32(bytes)?,
        _ => return None,
    };
    whole(text)
}

fn utf16(bytes: &[u8]) -> Option<String> {
    let (units, rest) = bytes.as_chunks::<2>();
    let units: Vec<u16> = units.iter().copied().map(u16::from_be_bytes).collect();
    String::from_utf16(&units).ok().filter(|_| rest.is_empty())
}

fn utf32(bytes: &[u8]) -> Option<String> {
    let (chars, rest) = bytes.as_chunks::<4>();
    let chars = chars.iter().copied().map(u32::from_be_bytes);
    let text: Option<String> = chars.map(char::from_u32).collect();
    text.filter(|_| rest.is_empty())
}

/// Rejects names with a NUL, which would hide the rest of the name from programs that stop there.
fn whole(text: String) -> Option<String> {
    (!text.is_empty() && !text.contains('\0')).then_some(text)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use rcgen::{CertificateParams, DnType, DnValue, KeyPair, SanType};

    use super::*;

    fn certificate() -> Vec<u8> {
        let mut params = CertificateParams::new(vec!["device.example".to_owned()]).unwrap();
        let name = &mut params.distinguished_name;
        name.push(DnType::OrganizationName, "Acme");
        name.push(DnType::OrganizationalUnitName, "Pumps");
        name.push(DnType::CommonName, "pump-ü-7");
        params
            .subject_alt_names
            .push(SanType::Rfc822Name("a@b.example".try_into().unwrap()));
        params
            .subject_alt_names
            .push(SanType::URI("urn:dev:7".try_into().unwrap()));
        let key = KeyPair::generate().unwrap();
        params.self_signed(&key).unwrap().der().to_vec()
    }

    #[test]
    fn names_are_found() {
        let der = certificate();
        let found = read(&der);
        assert_eq!(found.common_name.as_deref(), Some("pump-ü-7"));
        assert_eq!(found.organization.as_deref(), Some("Acme"));
        assert_eq!(found.organizational_unit.as_deref(), Some("Pumps"));
        assert_eq!(found.dns_names, ["device.example"]);
        assert_eq!(found.emails, ["a@b.example"]);
        assert_eq!(found.uris, ["urn:dev:7"]);
        assert_eq!(found.der, der);
    }

    /// The common name of a subject that has two; `bytes` replaces each `????` in them.
    fn common_name(general: &str, specific: DnValue, bytes: [u8; 4]) -> Option<String> {
        let mut params = CertificateParams::default();
        params.not_after = rcgen::date_time_ymd(9999, 12, 31); // for certificates without an end
        let names = &mut params.distinguished_name;
        names.push(DnType::CommonName, general);
        names.push(DnType::CustomDnType(vec![2, 5, 4, 3]), specific);
        let key = KeyPair::generate().unwrap();
        let mut der = params.self_signed(&key).unwrap().der().to_vec();
        while let Some(at) = der.windows(4).position(|four| four == b"????") {
            der[at..at + 4].copy_from_slice(&bytes);
        }
        read(&der).common_name
    }

    #[test]
    fn names_in_old_encodings_are_read() {
        let cases = [
            (
                DnValue::PrintableString("pump 7".try_into().unwrap()),
                "pump 7",
            ),
            (DnValue::Ia5String("pump@7".try_into().unwrap()), "pump@7"),
            (DnValue::BmpString("pümp 泵".try_into().unwrap()), "pümp 泵"),
            (
                DnValue::UniversalString("pümp 泵 🚰".try_into().unwrap()),
                "pümp 泵 🚰",
            ),
            (DnValue::TeletexString("p????".try_into().unwrap()), "pümp"),
        ];
        for (value, expected) in cases {
            let found = common_name("general", value, *b"\xfcmp ");
            assert_eq!(found.as_deref().map(str::trim_end), Some(expected));
        }
    }

    #[test]
    fn a_name_that_cannot_be_read_does_not_make_way_for_a_more_general_one() {
        let half_a_character = [0xd8, 0x3d, 0x00, 0x41];
        for name in ["\u{3f3f}\u{3f3f}", "\u{3f3f}\u{3f3f}x"] {
            let name = DnValue::BmpString(name.try_into().unwrap());
            assert_eq!(common_name("admin", name, half_a_character), None);
        }
        let hidden = DnValue::Utf8String("admin????".to_owned());
        assert_eq!(common_name("admin", hidden, *b"\0 no"), None);
    }

    proptest! {
        #[test]
        fn nothing_panics(bytes: Vec<u8>) {
            read(&bytes);
        }

        #[test]
        fn a_damaged_one_does_not_panic(at: prop::sample::Index, byte: u8) {
            let mut der = certificate();
            let at = at.index(der.len());
            der[at] = byte;
            read(&der);
            read(&der[..at]);
        }
    }
}
