//! Files as people save them, made by `tests/files/make`.

#![allow(clippy::unwrap_used)] // helpers of tests

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use bifrust_tls_files::{
    FileError, KeyKind, Purpose, client_check, identity, node_identity, public_keys,
};
use proptest::prelude::*;
use rustls::RootCertStore;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer};
use tempfile::TempDir;

fn made(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("tests/files")
        .join(name)
}

fn text(name: &str) -> String {
    fs::read_to_string(made(name)).unwrap()
}

fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, FileError> {
    bifrust_tls_files::certificates(path, &[Purpose::ClientAuth])
}

fn authorities(path: &Path) -> Result<RootCertStore, FileError> {
    bifrust_tls_files::authorities(path, &[Purpose::ClientAuth])
}

/// What comes of a file with these contents.
fn saved<T>(contents: impl AsRef<[u8]>, read: impl FnOnce(&Path) -> T) -> T {
    let folder = TempDir::new().unwrap();
    let path = folder.path().join("saved.pem");
    fs::write(&path, contents).unwrap();
    read(&path)
}

fn told<T>(result: Result<T, FileError>) -> String {
    result.err().expect("it cannot be used").to_string()
}

fn utf16(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
    "\u{feff}"
        .encode_utf16()
        .chain(text.encode_utf16())
        .flat_map(bytes)
        .collect()
}

#[test]
fn both_authorities_are_read_however_their_file_was_saved() {
    let clean = text("authorities.pem");
    let joined = "-----END CERTIFICATE-----\n-----BEGIN CERTIFICATE-----";
    let between = |text: &str| {
        let (before, behind) = joined.split_once('\n').unwrap();
        clean.replace(joined, &format!("{before}{text}{behind}"))
    };
    let cases: Vec<(&str, Vec<u8>)> = vec![
        ("as made", clean.clone().into()),
        ("byte-order mark", format!("\u{feff}{clean}").into()),
        ("UTF-16, little end first", utf16(&clean, u16::to_le_bytes)),
        ("UTF-16, big end first", utf16(&clean, u16::to_be_bytes)),
        ("Windows line ends", clean.replace('\n', "\r\n").into()),
        ("old Mac line ends", clean.replace('\n', "\r").into()),
        ("blanks at line ends", clean.replace('\n', " \t\n").into()),
        ("indented", clean.replace('\n', "\n    ").into()),
        ("no line end between", between("").into()),
        (
            "shared dashes",
            between("").replace("----------", "-----").into(),
        ),
        ("byte-order mark between", between("\n\u{feff}").into()),
        (
            "a key between",
            between(&format!("\n{}", text("a.key"))).into(),
        ),
        (
            "text in Latin-1 before",
            [b"\xe4\n", clean.as_bytes()].concat(),
        ),
        (
            "old label",
            clean.replace(" CERTIFICATE", " X509 CERTIFICATE").into(),
        ),
        (
            "with OpenSSL's settings",
            (clean.clone() + &text("trusted.pem")).into(),
        ),
        (
            "of two encodings",
            [clean.as_bytes(), &utf16(&text("a.pem"), u16::to_le_bytes)].concat(),
        ),
    ];
    let plain = saved(&clean, certificates).unwrap();
    assert_eq!(plain.len(), 2);
    for (what, contents) in cases {
        let read = saved(&contents, certificates).unwrap_or_else(|error| panic!("{what}: {error}"));
        assert_eq!(read[..2], plain, "{what}");
        let believed = saved(&contents, authorities).unwrap().len();
        let more = usize::from(what.contains("settings") || what.contains("encodings"));
        assert_eq!(believed, 2 + more, "{what}");
        assert!(read[2..].iter().all(|third| *third == plain[0]), "{what}");
    }
}

#[test]
fn files_that_were_joined_with_their_byte_order_marks_are_read_whole() {
    let one = text("a.pem");
    let files = [
        format!("\u{feff}{one}").into_bytes(),
        utf16(&one, u16::to_le_bytes),
        utf16(&one, u16::to_be_bytes),
    ];
    let plain = saved(one.repeat(2), certificates).unwrap();
    for first in &files {
        for second in &files {
            let joined = [&first[..], second].concat();
            assert_eq!(saved(joined, certificates).unwrap(), plain);
        }
    }
}

#[test]
fn zero_bytes_that_pad_the_lines_of_a_file_are_skipped() {
    let one = text("a.pem");
    let padded = saved(one.replace('\n', "\0\n"), certificates).unwrap();
    assert_eq!(padded, saved(one, certificates).unwrap());
}

#[test]
fn a_block_in_an_encoding_that_no_mark_names_is_refused_instead_of_skipped() {
    let one = text("a.pem");
    let (little, big) = (utf16(&one, u16::to_le_bytes), utf16(&one, u16::to_be_bytes));
    let line = 1 + one.lines().count();
    let expected = format!("line {line}: this line is not UTF-8: save the file as UTF-8");
    for joined in [
        [one.as_bytes(), &little[2..]],
        [&little, one.as_bytes()],
        [&little, &big[2..]],
    ] {
        let told = told(saved(joined.concat(), certificates));
        assert!(
            told.contains("saved.pem") && told.contains(&expected),
            "{told}"
        );
    }
}

#[test]
fn text_comments_and_other_blocks_are_skipped() {
    let commented = text("a.pem").replace('\n', "\n# ");
    let contents = format!(
        "Begin it with -----BEGIN CERTIFICATE----- please.\n# {commented}\n{}{}{}-----END CERTIFICATE-----\n",
        text("public.pem"),
        text("encrypted.key"),
        text("a.pem"),
    );
    assert_eq!(saved(contents, certificates).unwrap().len(), 1);
}

#[test]
fn a_block_whose_begin_is_commented_or_behind_text_is_skipped_beside_others() {
    let plain = saved(text("authorities.pem"), certificates).unwrap();
    for text_before in ["# ", "#", "subject=CN = a ", "subject=CN = a", "\""] {
        let first = text_before.to_owned() + &text("authorities.pem");
        assert_eq!(saved(first, certificates).unwrap(), plain[1..]);
        let last = format!("{}{text_before}{}", text("authorities.pem"), text("a.pem"));
        assert_eq!(saved(last, certificates).unwrap(), plain);
    }
}

#[test]
fn trust_settings_count_as_in_openssl() {
    let (clients, servers) = (Purpose::ClientAuth, Purpose::ServerAuth);
    for (name, allowed) in [
        ("trusted.pem", &[clients][..]),
        ("rejected.pem", &[servers]),
        ("trusted-any.pem", &[clients, servers]),
    ] {
        for purposes in [&[clients][..], &[servers], &[clients, servers]] {
            let is_allowed = purposes.iter().all(|one| allowed.contains(one));
            let read = bifrust_tls_files::authorities(&made(name), purposes);
            assert_eq!(read.is_ok(), is_allowed, "{name} {purposes:?}: {read:?}");
            let beside = saved(text(name) + &text("authorities.pem"), |path| {
                bifrust_tls_files::certificates(path, purposes).unwrap()
            });
            assert_eq!(beside.len(), 2 + usize::from(is_allowed), "{name}");
        }
        // They say nothing about the certificate that a server sends.
        assert!(identity(&made(name), &made("a.key")).is_ok(), "{name}");
    }
}

/// What a file may have beside its certificates, each from the start of a line.
fn part() -> impl Strategy<Value = String> {
    let texts = [
        "\n",
        "# a comment\r\n",
        "subject=CN = a\n",
        "Bag Attributes\n    friendlyName: -----\n",
        "# -----BEGIN CERTIFICATE-----\n# QUJD\n# -----END CERTIFICATE-----\n",
        "# -----BEGIN CERTIFICATE-----\nQUJDREVGR0hJSktMTU5PUFFSU1RVVldYWVphYmNkZWZn\n-----END CERTIFICATE-----\n",
        "-----BEGIN CERTIFICATE-----\n", // again the first line of the next part
        "-----END CERTIFICATE-----\n",
        "-----BEGIN EC PARAMETERS-----\nBggqhkjOPQMBBw==\n-----END EC PARAMETERS-----\n",
    ];
    let files = [
        "a.pem",
        "a.key",
        "authorities.pem",
        "encrypted.key",
        "public.pem",
        "rejected.pem",
        "trusted-any.pem",
        "trusted.pem",
        "version-1.key",
        "version-1.pem",
        "current.crl.pem",
    ];
    prop_oneof![
        prop::sample::select(texts.map(str::to_owned).to_vec()),
        prop::sample::select(files.to_vec()).prop_map(text),
        prop::sample::select(files.to_vec()).prop_map(|name| text(name).replace('\n', "\r\n")),
    ]
}

proptest! {
    #[test]
    fn what_rustls_reads_in_a_file_is_read_here_too(parts in prop::collection::vec(part(), 1..8)) {
        let contents = parts.concat();
        let plain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(contents.as_bytes()).collect();
        // It reads nothing between two markers as an empty certificate.
        if let Ok(plain) = plain && !plain.is_empty() && plain.iter().all(|one| !one.is_empty()) {
            let read = saved(&contents, certificates);
            prop_assert!(read.is_ok(), "{read:?}\n{contents}");
            let mut read = read.unwrap().into_iter();
            prop_assert!(plain.iter().all(|one| read.any(|other| other == *one)), "{contents}");
            prop_assert!(saved(&contents, authorities).is_ok());
        }
        let lists: Result<Vec<_>, _> = CertificateRevocationListDer::pem_slice_iter(contents.as_bytes()).collect();
        if lists.is_ok_and(|lists| !lists.is_empty()) {
            let read = saved(&contents, |path| client_check(&made("a.pem"), Some(path), true));
            prop_assert!(read.is_ok(), "{read:?}\n{contents}");
        }
        if let Ok(plain) = PrivateKeyDer::from_pem_slice(contents.as_bytes()) {
            let is_first = |key: &&str| PrivateKeyDer::from_pem_file(made(&format!("{key}.key"))).unwrap() == plain;
            let own = ["a", "version-1"].iter().copied().find(is_first).unwrap();
            let read = saved(&contents, |path| identity(&made(&format!("{own}.pem")), path));
            prop_assert!(read.is_ok(), "{read:?}\n{contents}");
        }
    }
}

#[test]
fn what_cannot_be_read_is_told_with_its_line() {
    let clean = text("authorities.pem");
    let second = clean.rfind("-----BEGIN").unwrap();
    let line = clean[..second].lines().count() + 1;
    let last = clean.lines().count();
    let (first, rest) = clean.split_at(second);
    let cases = [
        (clean[..clean.len() - 30].to_owned(), line, "is missing"),
        (format!("{first}{}", &rest[1..]), last, "is missing"),
        (
            format!("{first}{}", rest.replacen("MII", "MI*", 1)),
            line,
            "damaged",
        ),
        (
            format!("{first}{}", rest.replacen("MII", "AAA", 1)),
            line,
            "damaged",
        ),
        (
            text("rejected.pem"),
            1,
            "do not allow client authentication",
        ),
    ];
    for (contents, line, why) in cases {
        let told = saved(&contents, |path| told(authorities(path)));
        let place = format!("saved.pem cannot be used: line {line}: ");
        assert!(
            told.contains(&place) && told.contains(why),
            "{told}\n{contents}"
        );
    }
}

#[test]
fn a_file_of_another_kind_is_named_with_the_command_that_converts_it() {
    let cert = |name| told(certificates(&made(name)));
    let key = |name| told(identity(&made("a.pem"), &made(name)));
    let list = |name| told(client_check(&made("a.pem"), Some(&made(name)), true));
    let cases = [
        (
            cert("certificate.der"),
            "a certificate in DER",
            "openssl x509 -inform der",
        ),
        (
            cert("certificates.p7b"),
            "certificates in PKCS#7",
            "openssl pkcs7 -in",
        ),
        (cert("bundle.p12"), "a PKCS#12 bundle", "openssl pkcs12 -in"),
        (cert("a.key"), "a private key", ""),
        (cert("current.crl.pem"), "a revocation list", ""),
        (
            key("key.der"),
            "a private key in DER",
            "openssl pkey -inform der",
        ),
        (
            key("encrypted.key"),
            "an encrypted private key",
            "openssl pkey -in",
        ),
        (
            key("encrypted-old.key"),
            "an encrypted private key",
            "openssl pkey -in",
        ),
        (key("bundle.p12"), "a PKCS#12 bundle", "-nocerts"),
        (key("a.pem"), "a certificate", ""),
        (key("public.pem"), "a public key", ""),
        (
            key("version-1.key"),
            "does not belong to the first certificate in ",
            "a.pem",
        ),
        (
            list("current.crl"),
            "a revocation list in DER",
            "openssl crl -inform der",
        ),
        (list("a.pem"), "a certificate", ""),
        (list("version-1.crl.pem"), "line 1: ", "crl_extensions"),
        (
            saved(" \r\n", |path| told(certificates(path))),
            "an empty file",
            "",
        ),
        (
            saved("hello", |path| told(certificates(path))),
            "no known kind of data",
            "",
        ),
    ];
    for (told, what, command) in cases {
        assert!(told.contains(what) && told.contains(command), "{told}");
        assert_eq!(told.contains("convert it"), command.contains('-'), "{told}");
    }
    assert!(key("encrypted.key").starts_with(&made("encrypted.key").display().to_string()));
}

#[test]
fn a_server_may_have_a_certificate_of_version_1_and_a_node_may_not() {
    let (cert, key) = (made("version-1.pem"), made("version-1.key"));
    assert_eq!(identity(&cert, &key).unwrap().cert.len(), 1);
    assert!(told(identity(&cert, &made("a.key"))).contains("does not belong"));
    assert!(told(node_identity(&cert, &key)).contains("version 3"));
    assert!(node_identity(&made("a.pem"), &made("a.key")).is_ok());
}

#[test]
fn a_revocation_list_is_overdue_when_its_next_update_has_passed() {
    let check = client_check(&made("a.pem"), Some(&made("expired.crl.pem")), true).unwrap();
    let [list] = &check.lists[..] else {
        panic!("{check:?}");
    };
    // 1 February 2024.
    let due = UNIX_EPOCH + Duration::from_secs(1_706_745_600);
    assert_eq!(list.overdue(due), None);
    let told = list.overdue(due + Duration::from_secs(1)).unwrap();
    assert!(
        told.contains("expired.crl.pem: line 1") && told.contains("CN=a"),
        "{told}"
    );
}

#[test]
fn a_block_that_is_commented_out_counts_in_no_kind_of_file() {
    type Count = fn(&Path) -> usize;
    let kinds: [(&str, &str, Count); 4] = [
        ("version-1.pem", "a.pem", |path| {
            certificates(path).unwrap().len()
        }),
        ("version-1.key", "a.key", |path| {
            identity(&made("a.pem"), path).unwrap().cert.len()
        }),
        ("expired.crl.pem", "current.crl.pem", |path| {
            client_check(&made("a.pem"), Some(path), true)
                .unwrap()
                .lists
                .len()
        }),
        ("version-1.pem", "public.pem", |path| {
            public_keys(&fs::read(path).unwrap()).unwrap().len()
        }),
    ];
    for (retired, current, count) in kinds {
        for sign in ["#", "  # ", "//", ";", "-- ", "\u{ff03}", "old: "] {
            let first_line = format!("{sign}{}", text(retired));
            let lines = text(retired);
            let each_line = lines
                .lines()
                .map(|line| format!("{sign}{line}\n"))
                .collect();
            for retired in [first_line, each_line] {
                for contents in [retired.clone() + &text(current), text(current) + &retired] {
                    assert_eq!(saved(&contents, count), 1, "{contents}");
                }
            }
        }
    }
    let only = format!("\n#{}", text("a.pem"));
    assert!(told(saved(&only, certificates)).contains("line 2 is commented out"));
    assert_eq!(public_keys(only.as_bytes()).unwrap(), []);
}

#[test]
fn a_public_key_is_read_alone_and_from_its_certificate_however_the_file_was_saved() {
    let clean = text("public.pem");
    let plain = public_keys(clean.as_bytes()).unwrap().remove(0);
    assert_eq!((plain.kind, plain.bytes.len()), (KeyKind::Ec, 65));
    let cases: [Vec<u8>; 9] = [
        text("a.pem").into(),
        text("trusted.pem").into(),
        utf16(&clean, u16::to_le_bytes),
        format!("ï»¿{clean}").into(),
        clean.replace('\n', " ").into(),
        clean.replace('\n', "\r").into(),
        clean.replacen('\n', "\nComment: of 2026\n\n", 1).into(),
        [b"Schl\xfcssel\n", clean.as_bytes()].concat(),
        (text("current.crl.pem") + &clean).into(),
    ];
    for contents in cases {
        let keys = public_keys(&contents).unwrap().into_iter();
        let keys: Vec<_> = keys.map(|key| key.bytes).collect();
        assert_eq!(keys, [&plain.bytes[..]], "{}", contents.escape_ascii());
    }
    for (contents, why) in [
        (
            clean.clone() + &text("a.key"),
            "line 5: this is a private key",
        ),
        (
            clean.replacen("MFk", "AAA", 1),
            "line 1: this PUBLIC KEY is damaged",
        ),
        (text("current.crl.pem"), "found a revocation list"),
    ] {
        let told = public_keys(contents.as_bytes()).unwrap_err().to_string();
        assert!(told.contains(why), "{told}");
    }
}

#[test]
fn a_certificate_gets_a_warning_before_and_after_its_end() {
    use std::time::{Duration, UNIX_EPOCH};
    let path = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/files/a.pem");
    let validity = bifrust_tls_files::Validity::of_authorities(&path)
        .unwrap()
        .unwrap();
    let warning = |days: i64| {
        let seconds = (validity.end_seconds() + days * 86_400 + 1).unsigned_abs();
        validity
            .warning(UNIX_EPOCH + Duration::from_secs(seconds))
            .unwrap_or_default()
    };
    assert_eq!(warning(-15), "");
    assert!(
        warning(-2).contains("expires within 48 hours"),
        "{}",
        warning(-2)
    );
    assert!(warning(0).contains("expired on"));
    assert!(
        validity
            .warning(UNIX_EPOCH)
            .unwrap()
            .contains("is not valid before")
    );
}
