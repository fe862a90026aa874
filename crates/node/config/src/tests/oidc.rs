use super::*;

const SECTION: &str = "[oidc]\nissuer = 'https://id.test/realms/staff'\nclient_id = 'console'\n";
const RULE: &str = "[[oidc.rules]]\nvalue = 'CN=a,DC=b'\nrole = 'admin'\n";

#[test]
fn a_short_section_gets_the_defaults_and_shows_no_secret() {
    assert!(config("").oidc.is_none());
    let text = format!(
        "{SECTION}client_secret = 's3cret'\n{RULE}tenant = 'acme'\n{RULE}all_tenants = true"
    );
    let loaded = sources(&text).load().unwrap();
    let oidc = loaded.config.oidc.as_ref().unwrap();
    assert_eq!(
        (&*oidc.name, &*oidc.client.scope),
        ("id.test", "openid profile email")
    );
    assert!(oidc.audience.is_none() && oidc.cli.is_none());
    let rules = oidc
        .rules
        .iter()
        .map(|it| (&*it.claim, &*it.value, it.tenant.is_some()));
    assert_eq!(
        Vec::from_iter(rules),
        [
            ("groups", "CN=a,DC=b", true),
            ("groups", "CN=a,DC=b", false)
        ]
    );
    let shown = Effective::to_toml(&loaded.effective);
    assert!(!format!("{shown}{:?}", loaded.config).contains("s3cret"));
    assert_eq!(config(&shown).oidc.unwrap().rules.len(), 2);
}

#[test]
fn each_mistake_is_named_once() {
    let jwt = |audience| {
        format!(
            "[auth.jwt.devices]\nissuer = 'https://other.test'\naudience = '{audience}'\npublish = []\nsubscribe = []\n"
        )
    };
    let valid = |more: &str| format!("{SECTION}{more}\n{RULE}all_tenants = true\n");
    for (text, expected) in [
        (SECTION.to_owned(), "nobody would get any rights"),
        (format!("{SECTION}{RULE}"), "or all_tenants = true"),
        (
            format!("{SECTION}{RULE}all_tenants = false"),
            "or all_tenants = true",
        ),
        (
            format!("{SECTION}{RULE}tenant = '*'"),
            "oidc.rules.0.tenant",
        ),
        (valid("") + "tenant = 'acme'", "keep only one"),
        (valid("").replace("role = 'admin'", ""), "oidc.rules.0.role"),
        (
            valid("").replace("client_id = 'console'", ""),
            "oidc.client_id",
        ),
        (valid("").replace("https:", "http:"), "has no TLS"),
        (
            valid("").replace("staff", "staff#a"),
            "is no URL of an issuer",
        ),
        (valid("cli_client_id = 'cli'"), "oidc.audience"),
        (valid("audience = 'console'"), "the audience of ID tokens"),
        (
            valid("audience = 'api'") + &jwt("api"),
            "auth.jwt.devices.audience",
        ),
        (valid("") + &jwt("console"), "auth.jwt.devices.audience"),
        (
            valid("client_secret = 'a'\nclient_secret_file = 'b'"),
            "keep only one",
        ),
    ] {
        let found = problems(&text);
        assert!(
            matches!(&found[..], [one] if one.contains(expected)),
            "{text}: {found:?}"
        );
    }
    let apart = config(&(valid("audience = 'api'") + &jwt("mqtt")));
    assert_eq!(
        apart.oidc.unwrap().audience.as_ref().unwrap().of_mqtt,
        ["mqtt"]
    );
}
