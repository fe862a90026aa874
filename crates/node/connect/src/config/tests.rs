use proptest::prelude::*;

use super::*;

const SOURCE: &str = "[source]\nurl = \"mqtt://a\"\n";

/// The config, or a line for each mistake without the name of the file.
fn load(bytes: impl AsRef<[u8]>, instance: Option<&str>) -> Result<Config, Vec<String>> {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("connect.toml");
    std::fs::write(&file, bytes).unwrap();
    std::fs::write(folder.path().join("secret"), "\u{feff}s3 cret\r\n").unwrap();
    let shown = |problem| format!("{problem}").replace(&format!("{}:", file.display()), "");
    Config::load(&file, instance).map_err(|problems| problems.0.into_iter().map(shown).collect())
}

fn mistakes(text: &str) -> Vec<String> {
    load(text, Some("1")).err().unwrap_or_default()
}

fn bridge(name: &str, direction: &str, of_route: &str, of_target: &str) -> String {
    format!(
        "[routes.{name}]\ntopics = [{{ filter = \"a/#\", direction = \"{direction}\" }}]\n{of_route}\n\
         [routes.{name}.mqtt]\nurl = \"mqtt://b\"\nclient_id = \"{name}\"\n{of_target}\n"
    )
}

#[test]
fn secrets_follow_their_files_and_survive_an_unusable_one() {
    let folder = tempfile::tempdir().unwrap();
    let write = |name, text: &str| std::fs::write(folder.path().join(name), text).unwrap();
    let route = |name, target, keys| {
        format!("[routes.{name}]\ntopics = \"a\"\n[routes.{name}.{target}]\n{keys}\n")
    };
    let text = [
        format!("{SOURCE}api = \"http://a\"\napi_key_file = \"secret\"\n"),
        route(
            "a",
            "postgres",
            "url = \"postgresql://me@b\"\nallow_insecure = true\npassword_file = \"secret\"\ntable = \"m\"",
        ),
        route("b", "postgres", "url_file = \"url\"\ntable = \"m\""),
        route(
            "c",
            "http",
            "url = \"http://b\"\ntoken_file = \"secret\"\nheaders.key.file = \"secret\"",
        ),
    ];
    write("connect.toml", &text.concat());
    write("secret", "old");
    write("url", "postgresql://me:old@localhost");
    let config = Config::load(&folder.path().join("connect.toml"), None).unwrap();
    write("url", "postgresql://me:new@localhost");
    for content in ["new\n", ""] {
        let in_use = || {
            let of_routes = config.routes.iter().flat_map(|route| match &route.target {
                TargetConfig::Postgres(it) => {
                    vec![String::from_utf8_lossy(it.server().get_password().unwrap()).into()]
                }
                TargetConfig::Http(it) => it.secret_headers().into_iter().map(|it| it.1).collect(),
                _ => Vec::new(),
            });
            Vec::from_iter(
                of_routes.chain(
                    config
                        .source
                        .api()
                        .unwrap()
                        .headers
                        .into_iter()
                        .map(|it| it.1),
                ),
            )
        };
        write("secret", content);
        assert_eq!(
            in_use(),
            ["new", "new", "Bearer new", "new", "Bearer new"],
            "{content:?}"
        );
    }
}

#[test]
fn all_mistakes_are_reported_with_their_lines_and_without_secrets() {
    let found = mistakes(
        "[source]\nurl = \"mqtt://me:hunter2@a\"\npassword = \"hunter2\"\n\
         [routes.db]\ntopics = [\"a/#/b\", \"$share/g/a\"]\nbatch_mesages = 5\n\
         [routes.db.postgres]\nurl = \"postgresql://me:hunter2@localhost\"\ntable = \"m; DROP TABLE m\"\n\
         [routes.none]\ntopics = \"a\"\n",
    );
    let expected = [
        "2: source.url: has a user or a password",
        "3: source.password: is not a known key; keep it in a file",
        "5: routes.db.topics: \"a/#/b\"",
        "5: routes.db.topics: \"$share/g/a\": leave the group out",
        "6: routes.db.batch_mesages: is not a known key; did you mean batch_messages?",
        "8: routes.db.postgres.url: has a password",
        "9: routes.db.postgres.table: expected TABLE",
        "10: routes.none: needs exactly one target",
    ];
    assert_eq!(found.len(), expected.len(), "{found:#?}");
    for (found, expected) in found.iter().zip(expected) {
        assert!(
            found.starts_with(expected) && !found.contains("hunter2"),
            "{found}"
        );
    }
}

#[test]
fn wrong_headers_and_contradicting_keys_of_a_target_are_reported() {
    let http = |header: &str| {
        format!(
            "http = {{ url = \"http://b\", token_file = \"secret\", headers = {{ {header} }} }}"
        )
    };
    let postgres = |url: &str, more: &str| {
        format!("postgres = {{ table = \"m\", url = \"postgres://b?{url}\"{more} }}")
    };
    for (target, words) in [
        (http("\"a b\" = \"c\""), "headers.a b: is no name"),
        (http("a = \"b\\r\\nc: d\""), "headers.a: has a line break"),
        (http("a = \"é\""), "not ASCII"),
        (http("a = \"b\", A = \"c\""), "headers.A: appears a second"),
        (http("Content-Length = \"1\""), "only the connector"),
        (http("Authorization = \"a\""), "token_file"),
        (http("a = {}"), "headers.a.file: is missing"),
        (http("a = { file = \"none\" }"), "none: cannot be read"),
        (postgres("", ", url_file = \"secret\""), "replaces url"),
        (postgres("", ""), "does not require TLS"),
        (postgres("sslmode=disable", ""), "does not require TLS"),
        (postgres("sslrootcert=none", ""), "postgres.url: "),
        (postgres("sslrootcert=a", ", ca_file = \"b\""), "ca_file;"),
        (postgres("sslrootcert=a&sslmode=disable", ""), "need TLS"),
    ] {
        let found = mistakes(&format!("{SOURCE}[routes.r]\ntopics = \"a\"\n{target}"));
        assert!(found.concat().contains(words), "{target}: {found:?}");
    }
}

#[test]
fn files_may_be_saved_as_windows_saves_them() {
    let text = format!(
        "{SOURCE}password_file = \"secret\"\n{}",
        bridge("r", "out", "", "")
    )
    .replace('\n', "\r\n");
    let utf16: Vec<u8> = format!("\u{feff}{text}")
        .encode_utf16()
        .flat_map(u16::to_le_bytes)
        .collect();
    let config = load(utf16, None).ok().unwrap();
    assert_eq!(
        config.source.broker.password.as_ref().unwrap().current(),
        "s3 cret"
    );
}

#[test]
fn the_processes_of_a_shared_route_differ_in_their_sessions_and_have_one_mark() {
    let text = SOURCE.to_owned() + &bridge("r", "both", "share = \"$oshare\"", "");
    let [a, b] = ["a", "b"].map(|name| load(&text, Some(name)).ok().unwrap().routes.remove(0));
    let bridge = a.bridge().unwrap();
    assert_eq!(
        [
            &*a.client_id,
            &b.client_id,
            &bridge.client_id,
            &bridge.group
        ],
        ["connect-r-a", "connect-r-b", "r-a", "r"]
    );
    assert_eq!(a.mark, b.mark);
    assert!(load(&text, None).err().unwrap()[0].contains("--instance"));
}

#[test]
fn bridges_that_could_circle_are_refused() {
    const V3: &str = "version = \"3.1.1\"";
    let plain = format!("{V3}\nbridge_protocol = false");
    for (routes, circles) in [
        (bridge("r", "both", "", V3), false),
        (bridge("r", "both", "share = \"$share\"", ""), false),
        (bridge("r", "out", "", &plain), false),
        (bridge("r", "both", "", &plain), false),
        (bridge("r", "both", "share = \"$share\"", V3), true),
        (
            bridge("r", "out", "", V3) + &bridge("s", "in", "", V3),
            true,
        ),
    ] {
        let found = mistakes(&format!("{SOURCE}{routes}"));
        assert_eq!(found.len(), usize::from(circles), "{routes}{found:?}");
        assert!(found.iter().all(|it| it.contains("would circle")));
    }
}

#[test]
fn routes_that_could_wait_for_their_own_dead_letters_are_refused() {
    let route = |name: &str, filter: &str, more: &str| {
        format!(
            "[routes.{name}]\ntopics = [\"{filter}\"]\n{more}\n[routes.{name}.http]\nurl = \"http://b\"\n"
        )
    };
    let (of_a, of_b) = ("$connect/a/#", "$connect/b/#");
    for (routes, refused) in [
        (route("a", "#", "") + &route("b", "#", ""), 0),
        (route("a", "#", "") + &route("b", of_a, ""), 0),
        (route("a", "#", "dead_letter_topic = \"dead\""), 1),
        (route("a", "$connect/#", ""), 1),
        (route("a", of_b, "") + &route("b", of_a, ""), 2),
    ] {
        let found = mistakes(&format!("{SOURCE}{routes}"));
        assert_eq!(found.len(), refused, "{routes}{found:?}");
        assert!(found.iter().all(|it| it.contains("dead_letter_topic")));
    }
}

proptest! {
    #[test]
    fn a_config_is_valid_or_has_a_mistake_with_a_line(lines in proptest::collection::vec(
        r#"\[(source|routes|routes\.r|routes\.r\.(mqtt|http|postgres|kafka))\]|(url|topics|client_id|servers|topic|table|share) = ("(mqtt://a|http://a|a:1|#|)"|\[\]|\[\{\}\]|1)"#,
        0..9,
    )) {
        if let Err(found) = load(lines.join("\n"), None) {
            prop_assert!(!found.is_empty() && found.iter().all(|it| it.starts_with(|it: char| it.is_ascii_digit())), "{found:?}");
        }
    }
}
