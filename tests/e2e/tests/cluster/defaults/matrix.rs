//! What the clients of each source of rights may do with no rule, with one direction, and after their rules are gone.
//!
//! Where the program demands a list, the test gives an empty one, as the error tells an operator to.

use std::fs;
use std::net::TcpStream;
use std::time::{Duration, Instant};

use bifrust_e2e::authority::{Authority, Issued};
use bifrust_e2e::broker::run_cli;
use bifrust_e2e::client::PATIENCE;
use bifrust_e2e::secure::{Options, Secure};
use bifrust_e2e::slapd::{Slapd, person};
use bifrust_e2e::web::WebServer;
use bifrust_e2e::websocket::WebSocket;
use bifrust_e2e::{Client, Connect, Filter, Publish, Version, nodes};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::registry::users::HASH;
use crate::registry::{NOT_AUTHORIZED, login, run, until};
use crate::self_service::{KEY, LOOPBACK, SECRET, Service, issue, proved, result, token};

#[derive(Clone, Copy, Debug, PartialEq)]
enum Source {
    User,
    UsersFile,
    Anonymous,
    ListenerCertificate,
    Ca,
    Token,
    TenantToken,
    Http,
    TenantHttp,
    Ldap,
}

/// The rules of a client. `Lists` and `Role` have both directions, until they are taken away.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Case {
    NoRule,
    Lists,
    OnlyPublish,
    OnlySubscribe,
    Role,
    MisspeltClaims,
}

use Case::{Lists, MisspeltClaims, NoRule, OnlyPublish, OnlySubscribe, Role};

const WITH_LISTS: &[Case] = &[NoRule, Lists, OnlyPublish, OnlySubscribe];
const WITH_ROLES: &[Case] = &[NoRule, Lists, OnlyPublish, OnlySubscribe, Role];
const WITH_CLAIMS: &[Case] = &[NoRule, Lists, OnlyPublish, OnlySubscribe, MisspeltClaims];

const MATRIX: [(Source, &[Case]); 10] = [
    (Source::User, WITH_ROLES),
    (Source::UsersFile, WITH_LISTS),
    (Source::Anonymous, &[NoRule]),
    (Source::ListenerCertificate, WITH_ROLES),
    (Source::Ca, WITH_ROLES),
    (Source::Token, WITH_CLAIMS),
    (Source::TenantToken, WITH_CLAIMS),
    (Source::Http, WITH_LISTS),
    (Source::TenantHttp, WITH_LISTS),
    (Source::Ldap, WITH_LISTS),
];

impl Source {
    /// Whether a change reaches connected clients. The other sources give rules to a connection when it begins.
    fn is_stored(self) -> bool {
        matches!(
            self,
            Self::User | Self::UsersFile | Self::ListenerCertificate | Self::Ca
        )
    }
}

impl Case {
    /// The name of its user, its CA or its LDAP authenticator.
    fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }

    fn rules(self) -> Value {
        match self {
            NoRule => json!({}),
            Lists => json!({"publish": ["up"], "subscribe": ["down"]}),
            OnlyPublish => json!({"publish": ["up"]}),
            OnlySubscribe => json!({"subscribe": ["down"]}),
            Role => json!({"roles": ["fleet"]}),
            MisspeltClaims => json!({"publsh": ["up"], "subscrbe": ["down"]}),
        }
    }

    /// What [`rights_of`] must find.
    fn rights(self) -> &'static [&'static str] {
        match self {
            NoRule | MisspeltClaims => &[],
            Lists | Role => &["publish up", "subscribe down"],
            OnlyPublish => &["publish up"],
            OnlySubscribe => &["subscribe down"],
        }
    }
}

/// Tries the topics of the rules, and some that no rule has.
fn rights_of(client: &mut Client) -> Vec<String> {
    let mut rights = Vec::new();
    for topic in ["up", "down"] {
        if client.publish(&Publish::new(topic, "").qos(1)) != NOT_AUTHORIZED {
            rights.push(format!("publish {topic}"));
        }
    }
    for filter in ["up", "down", "#", "$SYS/#"] {
        if client.subscribe_all(&[Filter::new(filter, 0)]) != [NOT_AUTHORIZED] {
            rights.push(format!("subscribe {filter}"));
        }
    }
    rights
}

/// The members of both objects. Those of the second one win.
fn merged(mut first: Value, second: &Value) -> Value {
    for (name, value) in second.as_object().expect("an object") {
        first[name] = value.clone();
    }
    first
}

fn with_empty_lists(fields: &Value) -> Value {
    merged(json!({"publish": [], "subscribe": []}), fields)
}

/// A section of a config or a users file: `head` with these rules, and with empty lists if `config check` asks for them.
fn section(head: &str, rules: &Value) -> String {
    let text = |rules: &Value| {
        let members = rules.as_object().expect("an object").iter();
        members.fold(head.to_owned(), |text, (name, list)| {
            format!("{text}{name} = {list}\n")
        })
    };
    let (folder, bare) = (TempDir::new().expect("a folder"), text(rules));
    let config = folder.path().join("bifrust.toml");
    let mut checked = "data = 'data'\n[auth]\nfile = 'users.toml'\n".to_owned();
    if head.starts_with("[[user]]") {
        fs::write(folder.path().join("users.toml"), &bare).expect("the file is written");
    } else {
        checked += &bare;
    }
    fs::write(&config, checked).expect("the file is written");
    let output = run_cli(&["config", "check", &config.display().to_string()], "");
    if output.code == 0 {
        return bare;
    }
    let asks_for_list = ["publish", "subscribe"]
        .iter()
        .any(|it| output.stderr.contains(it));
    assert!(asks_for_list, "{bare}{output:?}");
    text(&with_empty_lists(rules))
}

/// Replaces the users file in one step. `rules` has the rules of each case's user.
fn write_users_file(folder: &TempDir, rules: impl Fn(Case) -> Value) {
    let user = |case: &Case| {
        let name = case.name();
        let head =
            format!("[[user]]\ntenant = 'acme'\nname = 'file-{name}'\npassword = {HASH:?}\n");
        section(&head, &rules(*case))
    };
    let new = folder.path().join("new");
    fs::write(&new, String::from_iter(WITH_LISTS.iter().map(user))).expect("the file is written");
    fs::rename(new, folder.path().join("users.toml")).expect("the file is replaced");
}

/// An LDAP authenticator for each group. The last one has no rule, and finds all users.
fn ldap_config(directory: &Slapd) -> String {
    let (mut config, mut chain) = (String::new(), Vec::new());
    for case in WITH_LISTS.iter().rev() {
        let name = case.name();
        let filter = match case {
            NoRule => "(uid=%u)".to_owned(),
            _ => format!("(&(uid=%u)(businessCategory={name}))"),
        };
        let head = format!(
            "[auth.ldap.{name}]\nurl = 'ldap://{}'\nsearch_base = 'ou=default,dc=test'\nsearch_filter = '{filter}'\n\
             bind_dn = 'cn=admin,dc=test'\nbind_password = 'admin'\ncache_seconds = 0\ntimeout_ms = 30000\n",
            directory.plain
        );
        config += &section(&head, &case.rules());
        chain.push(name);
    }
    format!("{config}[tenants.ldap]\nauth = {chain:?}\n")
}

/// Nodes with all sources, and the servers behind them.
struct Site {
    service: Service,
    /// The node to which clients connect. Changes go to the first one.
    last: usize,
    directory: Slapd,
    backend: WebServer,
    of_listener: Authority,
    /// The CA of each case in [`WITH_ROLES`].
    cas: Vec<(Case, Authority)>,
    folder: TempDir,
}

impl Site {
    fn start(count: usize) -> Self {
        let member = |it: &Case| {
            person(
                &it.name(),
                "default",
                &format!("businessCategory: {}\n", it.name()),
            )
        };
        let directory = Slapd::start(&String::from_iter(WITH_LISTS.iter().map(member)));
        // The service's answer has the rules that the client sends as its password.
        let backend = WebServer::start(|request| {
            let body: Value = serde_json::from_slice(&request.body).expect("JSON");
            let password = body["checks"][0]["password"].as_str().expect("a password");
            let rules: Value = serde_json::from_str(password).expect("JSON");
            result(&merged(json!({"result": "allow"}), &rules))
        });
        let (folder, of_listener) = (
            TempDir::new().expect("a folder"),
            Authority::new("listener"),
        );
        write_users_file(&folder, Case::rules);
        let [users, ca] = ["users.toml", "ca.pem"].map(|name| folder.path().join(name));
        fs::write(&ca, of_listener.pem()).expect("the file is written");
        let (cert, key) = Authority::of_servers()
            .of_localhost()
            .write(folder.path(), "server");
        let url = backend.url("/");
        let http = format!(
            "[auth.http.backend]\nurl = {url:?}\ncheck_topics = false\ntimeout_ms = 30000\n"
        );
        let config = [
            format!("{LOOPBACK}\n[auth]\nfile = {users:?}\n"),
            section(
                &format!("[auth.jwt.tokens]\nsecret = {SECRET:?}\n"),
                &NoRule.rules(),
            ),
            section(&http, &NoRule.rules()),
            ldap_config(&directory),
            "[tenants.tokens]\nauth = ['tokens']\n[tenants.http]\nauth = ['backend']\n".to_owned(),
            format!(
                "[[listeners]]\nkind = 'wss'\naddress = '127.0.0.1:0'\ncert = {cert:?}\nkey = {key:?}\ntenant = 'acme'\n\
                 client_ca = {ca:?}\nclient_auth = 'optional'\nauth = ['certificate', 'anonymous']\n"
            ),
        ];
        let service = Service::with(count, KEY, &config.concat());
        if count > 1 {
            nodes::wait_for_voters(&service.broker);
        }
        let site = Self {
            service,
            last: count - 1,
            directory,
            backend,
            of_listener,
            cas: Vec::from_iter(
                WITH_ROLES
                    .iter()
                    .map(|it| (*it, Authority::new(&it.name()))),
            ),
            folder,
        };
        site.fill_registry();
        site
    }

    fn fill_registry(&self) {
        let api = &self.service.operator;
        for tenant in ["acme", "devices", "own-tokens", "own-http"] {
            run(api, &format!("tenant create {tenant}"), "");
        }
        self.create("acme/roles/fleet", &Lists.rules());
        self.create("devices/roles/fleet", &Lists.rules());
        self.create("acme/users/anonymous", &json!({"password": "unused"}));
        for (case, ca) in &self.cas {
            let (name, proved) = (case.name(), proved(api, "devices", ca));
            let fields = json!({"certificate": proved["certificate"], "proof": proved["proof"]});
            self.create(
                &format!("devices/authorities/{name}"),
                &merged(fields, &case.rules()),
            );
            let fields = json!({"password": "pw"});
            self.create(
                &format!("acme/users/{name}"),
                &merged(fields, &case.rules()),
            );
        }
        self.create(
            "own-tokens/methods/tokens",
            &json!({"kind": "jwt", "secret": SECRET}),
        );
        let fields = json!({"kind": "http", "url": self.backend.url("/"), "check_topics": false});
        self.create("own-http/methods/backend", &fields);
    }

    /// Creates something of a tenant, with empty lists if the API asks for them.
    #[track_caller]
    fn create(&self, path: &str, fields: &Value) {
        let put = |fields: &Value| {
            self.service
                .operator
                .put(&format!("/v1/tenants/{path}"), fields)
        };
        let answer = put(fields);
        if answer.status == 400 {
            put(&with_empty_lists(fields)).ok();
        } else {
            answer.ok();
        }
    }

    /// Takes the rules of `Lists` and `Role` from each source that stores them.
    fn take_away(&mut self) {
        let removed = json!({"publish": null, "subscribe": null, "roles": null});
        for case in [Lists, Role] {
            for list in ["acme/users", "devices/authorities"] {
                let path = format!("/v1/tenants/{list}/{}", case.name());
                self.service.operator.put(&path, &removed).ok();
            }
        }
        write_users_file(&self.folder, |case| {
            if case == Lists { NoRule } else { case }.rules()
        });
        let entry = format!("dn: uid={},ou=default,dc=test", Lists.name());
        self.directory.modify(&format!(
            "{entry}\nchangetype: modify\ndelete: businessCategory\n\n"
        ));
    }

    /// Connects as soon as the node knows the client. `carried` are the rules in its token or in the service's answer.
    fn connect(&self, source: Source, case: Case, carried: &Value) -> Client {
        let mut accepted = None;
        until(&format!("a login of {source:?}, {case:?}"), || {
            accepted = self.try_connect(source, case, carried);
            accepted.is_some()
        });
        accepted.expect("the wait has ended")
    }

    fn try_connect(&self, source: Source, case: Case, carried: &Value) -> Option<Client> {
        let name = case.name();
        let with_password = |tenant: &str, user: &str, password: &str| {
            let mut client = Client::dial(self.service.broker.tcp_of(self.last), Version::V5);
            let code = client.greet(&login("", &format!("{tenant}/{user}"), password));
            (code == 0).then_some(client)
        };
        match source {
            Source::User => with_password("acme", &name, "pw"),
            Source::UsersFile => with_password("acme", &format!("file-{name}"), "file"),
            Source::Anonymous => self.at_listener_with_ca(None),
            Source::ListenerCertificate => {
                self.at_listener_with_ca(Some(&issue(&self.of_listener, &name, 1)))
            }
            Source::Ca => {
                let (_, ca) = self.cas.iter().find(|it| it.0 == case).expect("a CA");
                let (device, connect) = (issue(ca, &format!("pump-{name}"), 1), Connect::v5(""));
                self.service
                    .connect(self.last, "devices.mqtt.test", Some(&device), &connect)
                    .ok()
            }
            Source::Token => with_password("tokens", "any", &token(SECRET, carried.clone())),
            Source::TenantToken => {
                with_password("own-tokens", "any", &token(SECRET, carried.clone()))
            }
            Source::Http => with_password("http", &name, &carried.to_string()),
            Source::TenantHttp => with_password("own-http", &name, &carried.to_string()),
            Source::Ldap => with_password("ldap", &name, "secret"),
        }
    }

    fn at_listener_with_ca(&self, identity: Option<&Issued>) -> Option<Client> {
        let address = self
            .service
            .broker
            .node(self.last)
            .addresses()
            .wss
            .expect("a listener");
        let options = Options {
            identity,
            ..Options::default()
        };
        let stream = TcpStream::connect(address).expect("the node listens");
        let secure = Secure::try_open(stream, &options).expect("a handshake");
        let (socket, _) = WebSocket::over(Box::new(secure), address, "/mqtt", Some("mqtt"));
        let mut client = Client::over(Box::new(socket), Version::V5);
        (client.greet(&Connect::v5("")) == 0).then_some(client)
    }
}

on_one_node_and_three!(a_client_may_do_only_what_a_rule_allows);

fn a_client_may_do_only_what_a_rule_allows(nodes: usize) {
    let mut site = Site::start(nodes);
    let mut wrong = Vec::new();
    let mut compare = |cell: String, found: Vec<String>, expected: &[&str]| {
        if found != expected {
            wrong.push(format!("{cell}: may {found:?} instead of {expected:?}"));
        }
    };
    let mut losing = Vec::new();
    for (source, cases) in MATRIX {
        for &case in cases {
            let mut client = site.connect(source, case, &case.rules());
            compare(
                format!("{source:?}, {case:?}"),
                rights_of(&mut client),
                case.rights(),
            );
            if matches!(case, Lists | Role) {
                losing.push((source, case, client));
            }
        }
    }

    site.take_away();
    let deadline = Instant::now() + PATIENCE;
    for (source, case, mut client) in losing {
        let cell = format!("{source:?}, {case:?} taken away");
        if source.is_stored() {
            // The change has arrived when the rights differ, for better or worse.
            while rights_of(&mut client) == case.rights() && Instant::now() < deadline {
                std::thread::sleep(Duration::from_millis(50));
            }
            compare(
                format!("{cell}, connected client"),
                rights_of(&mut client),
                &[],
            );
        }
        let mut later = site.connect(source, case, &NoRule.rules());
        compare(cell, rights_of(&mut later), &[]);
    }
    assert!(
        wrong.is_empty(),
        "{} wrong cells:\n{}",
        wrong.len(),
        wrong.join("\n")
    );
}
