//! The files are made by `tests/files/pki/make`.

use std::fs;
use std::time::Duration;

use rustls::pki_types::pem::PemObject as _;
use tempfile::TempDir;

use super::*;

fn joined(names: &[&str], suffix: &str) -> String {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/files/pki");
    let read = |name| fs::read_to_string(folder.join(format!("{name}{suffix}"))).unwrap();
    names.iter().map(read).collect()
}

/// A listener that trusts both keys of the authority `Devices`.
fn listener(lists: &[&str]) -> Result<ClientCheck, FileError> {
    trusting(&["ca", "next"], lists)
}

fn trusting(authorities: &[&str], lists: &[&str]) -> Result<ClientCheck, FileError> {
    let folder = TempDir::new().unwrap();
    let (signers, revoked) = (folder.path().join("ca"), folder.path().join("crl"));
    fs::write(&signers, joined(authorities, ".pem")).unwrap();
    fs::write(&revoked, joined(lists, ".crl.pem")).unwrap();
    client_check(&signers, (!lists.is_empty()).then_some(&revoked), true)
}

fn verify(verifier: &Arc<dyn ClientCertVerifier>, chain: &[&str]) -> Result<(), String> {
    let text = joined(chain, ".pem");
    let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(text.as_bytes()).collect();
    let chain = chain.unwrap();
    let in_2050 = UnixTime::since_unix_epoch(Duration::from_secs(2_524_608_000));
    let verified = verifier.verify_client_cert(&chain[0], &chain[1..], in_2050);
    verified.map(drop).map_err(|error| error.to_string())
}

fn accepted(verifier: &Arc<dyn ClientCertVerifier>) -> Vec<&'static str> {
    let all = ["one", "two", "three"].into_iter();
    all.filter(|it| verify(verifier, &[it]).is_ok()).collect()
}

#[test]
fn all_lists_of_a_file_count_in_any_order() {
    let cases: [(&[&str], &[&str]); 6] = [
        (&["base"], &["two"]),
        (&["old", "base"], &["two"]),
        (&["base", "delta"], &[]),
        (&["base", "part"], &[]),
        (&["next", "base"], &["two", "three"]),
        (&["base", "next", "root"], &["three"]),
    ];
    for (lists, expected) in cases {
        let (verifier, _) = listener(lists).unwrap().finish(false, &Revoked::default());
        assert_eq!(accepted(&verifier), expected, "{lists:?}");
    }
    for (list, words) in [("delta", "complete list"), ("critical", "32473.1")] {
        let error = listener(&[list]).unwrap_err().to_string();
        assert!(error.contains(words), "{error}");
    }
}

#[test]
fn a_replaced_file_lifts_only_holds() {
    let (verifier, revoked) = listener(&["hold"])
        .unwrap()
        .finish(false, &Revoked::default());
    assert!(accepted(&verifier).is_empty());
    for (list, expected) in [("old", &[][..]), ("empty", &["two"])] {
        let (verifier, _) = listener(&[list]).unwrap().finish(false, &revoked);
        assert_eq!(accepted(&verifier), expected, "{list}");
    }
}

#[test]
fn key_usages_and_constraints_on_the_common_name_are_checked() {
    let [lenient, strict] = [false, true].map(|is_strict| {
        let check = trusting(&["ca"], &[]).unwrap();
        check.finish(is_strict, &Revoked::default()).0
    });
    assert_eq!(verify(&strict, &["inside", "limited"]), Ok(()));
    for (chain, is_minor, words) in [
        (["outside", "limited"], false, "its common name"),
        (["excluded", "limited"], false, "its common name"),
        (
            ["foreign", "limited"],
            false,
            "outside the name constraints",
        ),
        (["plain", "limited"], true, "its common name"),
        (["encrypting", "ca"], true, "lacks digitalSignature"),
        (["below-unfit", "unfit"], true, "CN=Unfit lacks keyCertSign"),
        (["limited", "ca"], false, "basicConstraints=CA:FALSE"),
    ] {
        let error = verify(&strict, &chain).unwrap_err();
        assert!(error.contains(words), "{error}");
        assert_eq!(verify(&lenient, &chain).is_ok(), is_minor, "{chain:?}");
    }
}
