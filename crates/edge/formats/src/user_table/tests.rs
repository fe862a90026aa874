use bifrust_providers::is_password;
use bifrust_registry::User;
use serde_json::json;

use super::*;

/// SHA-256 of `SALT` and the password `old`, by Python's hashlib.
const HASH: &str = "a17981f8d6f861c0aab6ea074513c2bd78067e6c34a28dc57866a74d77cbf85d";
const SALT: &str = "0f1e2d3c4b5a69788796a5b4c3d2e1f0";

fn with(options: &serde_json::Value, file: impl Into<Vec<u8>>) -> Table {
    read(
        file.into(),
        &serde_json::from_value(options.clone()).unwrap(),
    )
}

fn with_prefix(file: impl Into<Vec<u8>>) -> Table {
    with(&json!({"salt_position": "prefix"}), file)
}

fn users(table: Table) -> Vec<(String, Option<Password>)> {
    assert_eq!(table.remarks.errors, []);
    (table.rows.into_iter().map(|row| (row.name, row.password))).collect()
}

fn utf16(text: &str) -> Vec<u8> {
    text.encode_utf16().flat_map(u16::to_le_bytes).collect()
}

#[test]
fn a_table_gives_the_same_users_however_it_is_saved() {
    let plain = format!(
        "user_id,password_hash,salt,is_superuser\nkühler€,{HASH},{SALT},true\n007,{HASH},{SALT},false\n"
    );
    let expected = users(with_prefix(&plain[..]));
    assert_eq!([&expected[0].0, &expected[1].0], ["kühler€", "007"]);
    let object = |name: &str| json!({"User ID": name, "password_hash": HASH, "salt": SALT});
    let texts = [
        plain.replace(',', ";"),
        plain.replace(',', "\t"),
        plain.replace(',', ", "),
        plain.replace('\n', "\r\n"),
        plain.replace('\n', "\r"),
        plain.replace('\n', ",,\n,,,,,\n\n"),
        plain.replace("user_id,password_hash", "\"USER ID\",Password-Hash"),
        plain.replace("user_id", "username").replace(",false", ""),
        format!("\u{feff}{plain}\u{feff}user_id,password_hash,salt,is_superuser"),
        format!("sep=:\n{}", plain.replace(',', ":")),
        format!(
            "[Fleet] Users, by name;;;\n;;;\n{}",
            plain.replace(',', ";")
        ),
        format!("{:#}", json!([object("kühler€"), object("007")])),
        format!("{}\n{}\n", object("kühler€"), object("007")),
    ];
    let encoded = [utf16(&format!("\u{feff}{plain}"))];
    for file in texts.map(String::into_bytes).into_iter().chain(encoded) {
        let shown = String::from_utf8_lossy(&file).into_owned();
        assert_eq!(users(with_prefix(file)), expected, "{shown}");
    }
}

#[test]
fn hashes_as_emqx_stores_them_accept_their_password() {
    let pbkdf2 = json!({"algorithm": "pbkdf2-sha256", "iterations": 10});
    for (options, hash) in [
        (json!({"salt_position": "prefix"}), HASH),
        (
            json!({"algorithm": "sha512", "salt_position": "suffix"}),
            "f4aa5c068550e800d2211a24199662186ecdf04a10c5532da5a23f6e61d877c869a609841b2ade2b22bb241490acdf6f288f631c3bf83df52f68614cfcd0f449",
        ),
        (
            json!({"salt_position": "disable"}),
            "CBA06B5736FAF67E54B07B561EAE94395E774C517A7D910A54369E1263CCFBD4",
        ),
        (pbkdf2, "5fa3d01a1de7dc630ffda671d2a78a55b4a28528"),
        (
            json!({}),
            "$2b$04$abcdefghijklmnopqrstuu3C6u2sQjFttrT16nmXgxlk/de0mfCmu",
        ),
    ] {
        let file = format!("user_id,password_hash,salt\na,{hash},{SALT}");
        let [(_, Some(Password::Hash(stored)))] = &users(with(&options, file))[..] else {
            panic!("{options}");
        };
        assert!(
            is_password(b"old", stored) && !is_password(b"new", stored),
            "{options}"
        );
    }
    let table = with(
        &json!({"algorithm": "plain"}),
        "user_id,password_hash,salt\na,old,",
    );
    assert_eq!(users(table)[0].1, Some(Password::Plain("old".to_owned())));
}

#[track_caller]
fn assert_mistake(file: String, expected: &str) {
    let errors = with(&json!({}), file).remarks.errors;
    let all: String = errors.iter().map(ToString::to_string).collect();
    let is_named = errors.len() == 1 && all.starts_with(expected);
    assert!(is_named && !all.contains("s3cret"), "{expected}: {all}");
}

#[test]
fn a_mistake_in_a_table_is_named_with_its_line_and_without_the_secret() {
    let plain = "user_id,password\r\n\r\n";
    let costly = format!("$2b$13${}", ".".repeat(53));
    for (file, expected) in [
        (String::new(), "the file has no header"),
        ("a,s3cret\nb,s3cret".to_owned(), "the file has no header"),
        ("PK\u{3}\u{4}".to_owned(), "this is a workbook"),
        (plain.to_owned(), "the file has no users"),
        (
            "user,username,password".to_owned(),
            "line 1: user_id is given twice",
        ),
        (
            format!("{plain}a,x\r\n\r\na,s3cret"),
            "line 5: line 3 has a user of the same name",
        ),
        (
            format!("{plain}a,s3,cret"),
            "line 3: this line has more cells",
        ),
        (
            format!("{plain},s3cret"),
            "line 3: this user has no user_id",
        ),
        (
            format!("{plain}a, s3cret"),
            "line 3: the password begins or ends with a space",
        ),
        (
            format!("{plain}a,\"s3cret\nb,x"),
            "line 3: password contains a line break",
        ),
        (
            format!("{plain}3.56938E+14,s3cret"),
            "line 3: a spreadsheet has rounded user_id",
        ),
        (
            format!("{plain}a,{costly}"),
            "line 3: the column `password` is for plain passwords",
        ),
        (
            format!("{plain}a,x{}", ",".repeat(1 << 20)),
            "line 3: this user is larger",
        ),
        (
            "user_id,password,publish\na,s3cret".to_owned(),
            "line 2: this line ends before",
        ),
        (
            "user_id,password,publish\na,x,#/s3cret".to_owned(),
            "line 2: publish: ",
        ),
    ] {
        assert_mistake(file, expected);
    }
}

#[test]
fn a_cell_that_another_program_has_changed_is_refused() {
    for (row, expected) in [
        ("1002.0;s3cret", "user_id is a whole number with decimals"),
        ("a;1234,00", "password is a whole number with decimals"),
        ("3.5e+14;s3cret", "a spreadsheet has rounded user_id"),
        ("\u{1b}[32ma;s3cret", "user_id contains a control character"),
    ] {
        assert_mistake(
            format!("user_id;password\n{row}"),
            &format!("line 2: {expected}"),
        );
    }
    let file = "user_id,password\n'1.0,x\n10.0.0.0,x\nv1.0,x\n1.05,x";
    assert_eq!(users(with_prefix(file)).len(), 4);
}

#[test]
fn a_mistake_in_a_hash_or_in_json_is_named_with_its_line_and_without_the_secret() {
    let hashed = "user_id,password_hash,salt\n";
    let costly = format!("$2b$13${}", ".".repeat(53));
    for (file, expected) in [
        (
            format!("{hashed}a,{HASH},s\nb,{HASH},s"),
            "lines 2, 3: the file does not say whether",
        ),
        (
            format!("{hashed}a,s3cret,"),
            "line 2: password_hash is neither",
        ),
        (
            format!("{hashed}a,{},", &HASH[..32]),
            "line 2: this hash has 32 hex digits",
        ),
        (
            format!("{hashed}a,{costly},"),
            "line 2: the hash asks for the cost 13",
        ),
        (
            "[\n{\"user_id\": \"a\"},\n\"s3cret\"]".to_owned(),
            "line 3: a user must be an object",
        ),
        (
            "[\n{\"user_id\":\n s3cret}]".to_owned(),
            "line 3: this is not valid JSON",
        ),
        (
            "[\n{\"user_id\": \"a\"}\n".to_owned(),
            "line 3: the file ends before",
        ),
    ] {
        assert_mistake(file, expected);
    }
}

#[test]
fn an_export_keeps_its_cells_text_and_imports_to_the_same_users() {
    let names = [
        "=1+1", "+49", "@a", "007", "1E5", "TRUE", "Mar-1", " a ", "'007", "'t Hoen", "a\"b,c;d",
        "a\nb", "pump",
    ];
    let user = User {
        password_hash: "$2b$04$abcdefghijklmnopqrstuu3C6u2sQjFttrT16nmXgxlk/de0mfCmu".to_owned(),
        publish: Some(vec!["a;=1-1".to_owned(), "b/%c, \"c\"".to_owned()]),
        subscribe: Some(Vec::new()),
        roles: Some(vec!["pumps".to_owned()]),
        ..User::default()
    };
    for format in [Format::Csv, Format::Json] {
        let mut writer = Writer::new(format, true);
        let lines = names.map(|name| writer.user(name, &user));
        if format == Format::Csv {
            assert!(
                lines[..9].iter().all(|it| it.starts_with("\"'")),
                "{lines:?}"
            );
            assert!(lines[12].starts_with("\"pump\",") && !lines[12].contains(';'));
        }
        let table = with_prefix(writer.head() + &lines.concat() + writer.end());
        assert_eq!(
            (&table.remarks.errors, table.rows.len()),
            (&vec![], names.len())
        );
        for (row, name) in std::iter::zip(table.rows, names) {
            let mut read = User {
                password_hash: user.password_hash.clone(),
                acl: Some(Vec::new()),
                ..User::default()
            };
            row.set_lists(&mut read);
            assert_eq!(row.binding(None), Some(false));
            let hash = Some(Password::Hash(user.password_hash.clone()));
            assert_eq!((&row.name[..], row.password, &read), (name, hash, &user));
        }
    }
}

#[test]
fn a_hash_in_the_column_of_plain_passwords_is_refused_if_the_options_name_hashes() {
    let file = format!("username,password\na,{}", "ab".repeat(32));
    let errors = with_prefix(file.clone()).remarks.errors;
    assert!(errors[0].to_string().contains("`password_hash`"));
    let remarks = read(file.into(), &HashOptions::default()).remarks;
    assert_eq!((remarks.errors.len(), remarks.warnings.len()), (0, 1));
}

#[test]
fn the_hash_of_another_product_never_becomes_a_password() {
    // Of `s3cret`, by Python's hashlib: EMQX 4, HiveMQ, mosquitto-go-auth, and two of Django.
    let supported = [
        "8J8Af2U0Y2YyNjE2MzlmMjM0ZWI2YTJkNTI0OWU1YTJhNTczOTA0Y2RmYTE0ZjI4OGRlZjY2NWRjMDRhYzE3ZWMwNDA=",
        "8J8Af3NhbHRzYWx0:10:XF1WfQ36bCBWxpENxIeFafuFS5BMCjdHraU9SBiITInlp5ixO0jsaAMvX/bjw7MF/NRyRa+NaQp/2Uce/j683g==",
        "PBKDF2$sha512$10$8J8Af3NhbHRzYWx0$XF1WfQ36bCBWxpENxIeFafuFS5BMCjdHraU9SBiITInlp5ixO0jsaAMvX/bjw7MF/NRyRa+NaQp/2Uce/j683g==",
        "pbkdf2_sha256$10$saltsalt$RAyLy9BnZLUCe+fDLwK27nK+aJJo+X2ZYHn2StDGz5Q=",
        "pbkdf2_sha1$10$saltsalt$pQPPISjckxgUnAy4TjVGhvZjkOw=",
    ];
    let emqx_md5 = "8J8AfzFmYjRlYTM3ZmI2ZTgwZjQxMDJiODRiODU0NDU0Yjg2".to_owned();
    let prefixes = [
        "argon2$",
        "{SSHA}",
        "$2b$15$",
        "$5$",
        "pbkdf2:sha256:9$",
        "!",
    ];
    let others = prefixes.map(|it| format!("{it}{}", "x".repeat(40)));
    for hash in supported
        .map(str::to_owned)
        .into_iter()
        .chain(others)
        .chain([emqx_md5])
    {
        assert_mistake(
            format!("user,password\na,{hash}"),
            "line 2: the column `password` is for plain passwords",
        );
        let file = format!("user,password_hash\na,{hash}");
        let plain = users(with(&json!({"algorithm": "plain"}), file.clone()));
        assert_eq!(plain[0].1, Some(Password::Plain(hash.clone())));
        if !supported.contains(&hash.as_str()) {
            assert_mistake(file, "line 2: ");
            continue;
        }
        let [(_, Some(Password::Hash(stored)))] = &users(with(&json!({}), file))[..] else {
            panic!("{hash}");
        };
        assert!(
            is_password(b"s3cret", stored) && !is_password(hash.as_bytes(), stored),
            "{hash}"
        );
    }
    let file = "user,password\na,$5$\nb,abcd:1:abcd\nc,md5$x\nd,!secret";
    assert_eq!(users(with_prefix(file)).len(), 4);
}

#[test]
fn a_disabled_user_is_refused() {
    for (column, enabled, disabled) in [
        ("disabled", "FALSE", "1"),
        ("Is Active", "t", "FALSO"),
        ("enabled", "1.0", ""),
        ("deleted_at", "\\N", "2024-01-01"),
        ("status", "offline", "Blocked"),
        ("status", "active", "0"),
        ("locked", "no", "active"),
    ] {
        assert_mistake(
            format!("user,password,{column}\na,x,{enabled}\nb,s3cret,{disabled}"),
            "line 3: the column ",
        );
    }
    assert_mistake(
        json!({"user": "a", "disabled": true}).to_string(),
        "line 1: the column disabled marks",
    );
}

#[test]
fn the_users_of_several_namespaces_do_not_share_a_tenant() {
    let file = "user_id,password,namespace\na,x,acme\n";
    for other in ["globex", ""] {
        assert_mistake(
            format!("{file}b,s3cret,{other}"),
            "line 3: this user has another namespace",
        );
    }
    let of_acme = json!({"user": "a", "namespace": "acme"});
    assert_mistake(
        format!("{}\n{of_acme}", json!({"user": "b"})),
        "line 2: this user has another namespace",
    );
    for (tenant, expected) in [("acme", (0, 0)), ("other", (0, 1)), ("default", (1, 0))] {
        let mut table = with_prefix(file);
        table.check_tenant(tenant);
        assert_eq!(
            (table.remarks.errors.len(), table.remarks.warnings.len()),
            expected,
            "{tenant}"
        );
    }
}

/// All that a row gives its user.
fn content_of(row: Row) -> (String, Option<Password>, User) {
    let mut user = User::default();
    row.set_lists(&mut user);
    (row.name, row.password, user)
}

fn parts_of(file: impl Into<Vec<u8>>) -> (Vec<Part>, Remarks) {
    let file: Vec<u8> = file.into();
    let (mut parts, remarks) = split(Box::new(std::io::Cursor::new(file))).unwrap();
    let read: Vec<_> = parts.read().map(Result::unwrap).collect();
    (read, remarks)
}

#[test]
fn the_parts_of_a_file_have_its_users_and_know_their_lines() {
    let file = format!(
        "Fleet\nuser_id;password;password_hash;salt;publish;enabled\n\n\
         '007;s3cret;;;\"a/b\nc/%u\";1\nkühler;;{HASH};{SALT};[];1\n\npump;;;;;1\n"
    );
    let (parts, remarks) = parts_of(file.clone());
    assert_eq!((remarks.errors.len(), parts.len()), (0, 1));
    let (whole, of_part) = (with_prefix(file), with_prefix(parts[0].file.clone()));
    assert_eq!(of_part.remarks.errors, []);
    let lines = Vec::from_iter(whole.rows.iter().map(|it| it.line));
    assert_eq!(lines, [4, 6, 8]);
    let original_line = |row: &Row| parts[0].original_line(row.line);
    assert_eq!(
        Vec::from_iter(of_part.rows.iter().map(original_line)),
        lines
    );
    let [expected, found] =
        [whole, of_part].map(|it| Vec::from_iter(it.rows.into_iter().map(content_of)));
    assert_eq!(found, expected);
}

#[test]
fn a_long_file_is_checked_as_a_whole_and_remarks_about_a_part_get_the_lines_of_the_file() {
    let names = Vec::from_iter((0..50_001).map(|number| format!("u{number}")));
    let file = format!("user_id\n{}\nu0\n", names.join("\n"));
    let (parts, of_reader) = parts_of(file);
    let told = Vec::from_iter(of_reader.errors.iter().map(ToString::to_string));
    assert_eq!(
        told,
        ["line 50003: line 2 has a user of the same name; keep only one"]
    );
    assert_eq!(parts.len(), 2);
    assert_eq!(with_prefix(parts[1].file.clone()).rows[0].name, "u50000");

    let (mut of_node, mut all) = (Remarks::default(), Remarks::default());
    of_node.error(Some(2), "no such role");
    let report = crate::types::UserImport {
        errors: of_node.errors,
        ..Default::default()
    };
    for part in &parts {
        all.add_of_part(|line| part.original_line(line), &report, &of_reader);
    }
    assert_eq!((all.errors.len(), all.errors[0].line_count), (1, 2));
    assert_eq!(all.errors[0].lines, [2, 50_002]);
}

/// Users of about 20 KB each, which fill more than one window.
fn large_users(user: impl Fn(usize, &str) -> String) -> Vec<String> {
    let note = "€".repeat(7_000);
    let count = parts::WINDOW_BYTES / note.len() + 20;
    (0..count).map(|number| user(number, &note)).collect()
}

#[test]
fn a_file_of_several_windows_has_the_same_users_in_its_parts() {
    let rows = large_users(|number, note| format!("u{number};\"a\r\n{note}\";x\r\n")).concat();
    let objects = large_users(|number, note| {
        format!("{{\"user_id\": \"u{number}\",\n\"note\": \"{note}\"}}")
    });
    let files = [
        format!("\u{feff}Fleet\r\nuser_id;note;password\r\n{rows}"),
        format!("[\n{}\n]\n", objects.join(",\n")),
        objects.join("\n"),
    ];
    for file in files {
        let (parts, remarks) = parts_of(file.clone());
        assert_eq!((remarks.errors, parts.len()), (Vec::new(), 2));
        let mut found = Vec::new();
        for part in &parts {
            let table = with_prefix(part.file.clone());
            assert_eq!(table.remarks.errors, []);
            found.extend(
                table
                    .rows
                    .into_iter()
                    .map(|it| (part.original_line(it.line), it.name)),
            );
        }
        let whole = with_prefix(file).rows.into_iter();
        assert_eq!(found, Vec::from_iter(whole.map(|it| (it.line, it.name))));
        assert_eq!(found.len(), objects.len());
    }
}

#[test]
fn the_division_leaves_to_the_node_what_one_part_shows() {
    let (parts, remarks) = parts_of("user_id,password_hash\na,no hash\n");
    assert_eq!(remarks.errors, []);
    assert_eq!(with_prefix(parts[0].file.clone()).remarks.errors.len(), 1);
    let (_, remarks) = parts_of("user_id,tenant\na,one\nb,two\n");
    assert_eq!(remarks.errors[0].lines, [3]);
}

#[test]
fn parts_of_a_file_in_another_encoding_are_utf8() {
    let (parts, remarks) = parts_of(utf16("\u{feff}user_id\nkühler\n"));
    assert_eq!((remarks.errors.len(), remarks.warnings.len()), (0, 0));
    assert_eq!(parts[0].file, "user_id\nkühler\n".as_bytes());
}

#[test]
fn an_encoding_that_the_file_does_not_name_is_refused_with_its_line() {
    for (file, line) in [
        (b"user_id\nk\xFChler\n".to_vec(), 2),
        (utf16("user_id\npump\n"), 1),
    ] {
        for remarks in [with_prefix(file.clone()).remarks, parts_of(file).1] {
            assert_eq!(remarks.errors.len(), 1);
            assert_eq!(remarks.errors[0].lines, [line]);
            assert!(format!("{:?}", remarks.errors).contains("save the file as UTF-8"));
        }
    }
}

#[test]
fn a_part_that_has_changed_since_the_check_is_refused() {
    use std::io::{self, Cursor, Read, Seek, SeekFrom};
    use std::{cell::RefCell, rc::Rc};

    struct Shared(Rc<RefCell<Cursor<Vec<u8>>>>);
    impl Read for Shared {
        fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
            self.0.borrow_mut().read(buffer)
        }
    }
    impl Seek for Shared {
        fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
            self.0.borrow_mut().seek(to)
        }
    }

    let file = Rc::new(RefCell::new(Cursor::new(b"user_id\na\n".to_vec())));
    let (mut parts, _) = split(Box::new(Shared(file.clone()))).unwrap();
    assert!(parts.read().all(|it| it.is_ok()));
    file.borrow_mut().get_mut()[8] = b'b';
    let error = parts.read().find_map(Result::err).unwrap();
    assert!(error.to_string().contains("has changed"));
}

#[test]
fn a_file_may_have_only_names() {
    let expected = ["pump", "007"].map(|name| (name.to_owned(), None::<Password>));
    for file in [
        "user_id\npump\n007",
        "\u{feff}User ID\r\npump\r\n\r\n'007\r\n",
        "Fleet\nusername\n\"pump\"\n007\n",
    ] {
        assert_eq!(users(with_prefix(file)), expected, "{file}");
    }
    // The users of a misspelt column must not get secrets in place of their passwords.
    for file in ["user_id,pasword\na,s3cret", "pump\nvalve"] {
        assert_mistake(file.to_owned(), "the file has no header");
    }
    assert_mistake("user_id\na,s3cret".to_owned(), "line 2: ");
}

#[test]
fn a_file_of_secrets_imports_to_the_same_names_and_passwords() {
    let (names, secret) = (
        [
            "pump", "007", "Mar-1", "'t Hoen", "a\"b,c;d", "=1+1", "-1", "'007", " a", "a\nb",
            "1.0", "1E+5",
        ],
        "bfs_0123456789abcdefghjkmnpqrs",
    );
    let lines = names.map(|name| secret_line(name, secret));
    let marked = names.map(has_apostrophe_in_secrets);
    assert_eq!(marked[..5], [false; 5]);
    assert_eq!(marked[5..], [true; 7]);
    assert_eq!(lines[1], format!("\"007\",{secret}\n"));
    let table = with(&json!({}), SECRETS_HEAD.to_owned() + &lines.concat());
    let plain = Some(Password::Plain(secret.to_owned()));
    assert_eq!(users(table), names.map(|it| (it.to_owned(), plain.clone())));
}

#[test]
fn doubtful_passwords_get_one_warning_for_each_kind() {
    let file = "user_id,password\na,a\nb,#NAME?\nc,s3cret\nd,own\ne,s3cret\nf,Err:509\ng,#NAME?";
    let warnings = with_prefix(file).remarks.warnings;
    let lines = Vec::from_iter(warnings.into_iter().map(|it| it.lines));
    assert_eq!(lines, [vec![2_u64], vec![3, 7, 8], vec![4, 6]]);
}
