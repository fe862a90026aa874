use proptest::prelude::*;

use super::*;

/// Hashes of "s3cret": by `mosquitto_passwd` 2.0, and with the long salts of 2.1 by Python's hashlib and the
/// reference library of argon2.
const HASHES: [&str; 4] = [
    "$6$sqH++ceniJobW7c5$g3YZuntI08vvTedumeJK9YdLAvgD5J5aXIOtJfKRjIVYE0C7BdFYmAtjdE7ZCMcuCkUbuAEW50VNYpU6Uyz/Xg==",
    "$7$101$soVbRER6qI3iKMct$sCLyGNsZfZmpJisaXyDN+ZO8c3GeSVNlPeFM0aWxbtEGAoAgLBTvbOMa4nWSMRFbRdI6Tl8spzqXe7xlF5+rzg==",
    "$7$1000$370qc6oubIK53Dmc+HHEJ9xIBOcyUDJYuxNeJIV9qrJOXwb7lDshqi/SJe61kUsshTAPq38enQ+N12o00RXWHQ==$4bYBhXBGOOWvam9ElSG44jALYQ643EpNlPmJJCBcicsR5zzs47Rt3y1MpWHnpT3B+oH3t2w+Y9+5ndc7+C02iw==",
    "$argon2id$v=19$m=64,t=1,p=1$370qc6oubIK53Dmc+HHEJ9xIBOcyUDJYuxNeJIV9qrJOXwb7lDshqi/SJe61kUsshTAPq38enQ+N12o00RXWHQ$7ER8MMNCpkUThqIJXRidbpVBGLQnaZmt7a/bcsNpcDyJR6QXlzxgm4gsEfQn8RdHT0/3gnZKBcHyr4UCUiXsCg",
];

#[test]
fn mosquittos_hashes_accept_only_their_password() {
    for text in HASHES {
        let hash = Hash::parse(text).unwrap();
        assert!(hash.is_of(b"s3cret"), "{text}");
        assert!(!hash.is_of(b"s3creT") && !hash.is_of(b""), "{text}");
        assert!(Hash::argon2id(text).is_err(), "{text}");
    }
}

#[test]
fn costly_hashes_are_refused() {
    for (text, from, to) in [
        (HASHES[1], "$101$", "$1000001$"),
        (HASHES[3], "m=64,", "m=1048577,"),
        (HASHES[3], "t=1,", "t=101,"),
        (VECTORS[9].0, "$04$", "$15$"),
        (VECTORS[4].0, "$4096$", "$500001$"),
    ] {
        let error = Hash::parse(&text.replace(from, to)).unwrap_err();
        assert!(error.contains("the maximum is"), "{error}");
    }
}

/// Hashes that other programs have computed, with their passwords.
const VECTORS: [(&str, &str); 12] = [
    // FIPS 180-2: the digests of "abc", once as salt and password, and once as password and salt.
    (
        "$sha256$prefix$YQ$ungWv48Bz+pBQUDeXa4iI7ADYaOWF3qctBD/YfIAFa0",
        "bc",
    ),
    (
        "$sha512$suffix$Yw$3a81oZNherrMQXNJriBBMRLm+k6JqX6iCp7u5ktV05ohkpkqJ0/BqDa6PCOj/uu9RU1EI2Q86A4qmslPpUyknw",
        "ab",
    ),
    (
        "$sha256$suffix$$ungWv48Bz+pBQUDeXa4iI7ADYaOWF3qctBD/YfIAFa0",
        "abc",
    ),
    // RFC 6070 and RFC 7914, section 11. The last two have an output of two blocks.
    (
        "$pbkdf2-sha1$4096$c2FsdA$SwB5AbdlSJq+rUnZJvch0GWkKcE",
        "password",
    ),
    (
        "$pbkdf2-sha1$4096$c2FsdFNBTFRzYWx0U0FMVHNhbHRTQUxUc2FsdFNBTFRzYWx0$PS7sT+QchJuAyNg2YsDkSospGpZM8vBwOA",
        "passwordPASSWORDpassword",
    ),
    (
        "$pbkdf2-sha256$1$c2FsdA$VawEblbjCJ/sFpHCJUS2BflBhSFt3gRl5oudV8INrLxJypzM8Xm2RZkWZLOdd+8xfHG4RbHjC9UJESBB06GXgw",
        "passwd",
    ),
    // Python's hashlib.
    (
        "$pbkdf2-sha224$10$MGYxZTJkM2M0YjVhNjk3ODg3OTZhNWI0YzNkMmUxZjA$NZUSleXoqjEClIbS4QQeC0XXXwg4dvEAsLVnmg",
        "kühler",
    ),
    (
        "$pbkdf2-sha384$10$MGYxZTJkM2M0YjVhNjk3ODg3OTZhNWI0YzNkMmUxZjA$tmVXvdbCTYE1/SO4K6O0odXOmH/Soih5y9fOG/GDmg5RD5WliEKR5hL+Frh4kD0t",
        "kühler",
    ),
    (
        "$pbkdf2-sha512$10$MGYxZTJkM2M0YjVhNjk3ODg3OTZhNWI0YzNkMmUxZjA$aETrL5QAzHUASMH4JE87LrF0HYUpcd0gJeHBgVCkG4rAwWblF3e/xatdviTFTUt68CiY7476ohUK14OVmmAcaA",
        "kühler",
    ),
    // libxcrypt.
    (
        "$2a$04$abcdefghijklmnopqrstuuzx6pgudo9I3276cubS1Re6eX3cUysEu",
        "kühler",
    ),
    (
        "$2b$04$abcdefghijklmnopqrstuuzx6pgudo9I3276cubS1Re6eX3cUysEu",
        "kühler",
    ),
    (
        "$2y$04$abcdefghijklmnopqrstuuzx6pgudo9I3276cubS1Re6eX3cUysEu",
        "kühler",
    ),
];

#[test]
fn imported_hashes_accept_only_their_password() {
    for (text, password) in VECTORS {
        let hash = Hash::parse(text).unwrap();
        assert!(hash.is_of(password.as_bytes()), "{text}");
        assert!(!hash.is_of(format!("{password}x").as_bytes()), "{text}");
        assert!(!hash.is_of(b""), "{text}");
        assert_eq!(crate::check_imported_hash(text), Ok(()));
    }
}

#[test]
fn an_import_has_lower_limits_than_a_file_of_the_operator() {
    let own = crate::password::tests::quick_hash("any");
    for (text, from, allowed, costly) in [
        (VECTORS[9].0, "$04$", "$12$", "$13$"),
        (VECTORS[3].0, "$4096$", "$600000$", "$600001$"),
        (VECTORS[4].0, "$4096$", "$300000$", "$300001$"),
        (own.as_str(), "m=8,", "m=65536,", "m=65537,"),
        (own.as_str(), "t=1,", "t=6,", "t=7,"),
    ] {
        let check = |to| crate::check_imported_hash(&text.replace(from, to));
        assert_eq!(check(allowed), Ok(()));
        assert!(check(costly).unwrap_err().contains("the maximum is"));
        assert!(Hash::parse(&text.replace(from, costly)).is_ok());
    }
}

proptest! {
    #[test]
    fn a_hash_that_lost_a_piece_of_its_end_accepts_no_password(text in prop::sample::select(&HASHES[..]), from in 1..80_usize, len in 1..40_usize) {
        let start = text.len() - from;
        let cut = format!("{}{}", &text[..start], &text[text.len().min(start + len)..]);
        prop_assert!(!Hash::parse(&cut).is_ok_and(|hash| hash.is_of(b"s3cret")));
    }

    #[test]
    fn any_text_is_parsed_without_a_panic(text in r"(\$(6|7|2b|sha256|prefix|pbkdf2-sha1|argon2id|v=19|m=8,t=1,p=1|[0-9]{0,12}|\PC{0,20})){0,7}") {
        prop_assert!(Hash::parse(&text).is_err() || text.starts_with("$argon2id$") || text.starts_with("$pbkdf2-"));
    }
}
