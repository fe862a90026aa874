//! A wildcard host name, whose first label is the tenant.

use std::net::TcpStream;

use bifrust_e2e::authority::{Authority, Subject};
use bifrust_e2e::secure::{Options, Secure};
use bifrust_e2e::{Api, Carrier, Client, Version};
use serde_json::json;
use tempfile::TempDir;

use crate::auth_methods::jwt::{self, Issuer};
use crate::auth_methods::{Bed, NOT_AUTHORIZED, WRONG, login};

#[test]
fn the_first_label_names_the_tenant_and_the_credentials_have_to_prove_it() {
    Carrier::none_is_asked_for();
    let mut issuer = Issuer::start();
    let (folder, servers) = (TempDir::new().unwrap(), Authority::of_servers());
    let (cert, key) = servers.of_localhost().write(folder.path(), "server");
    let wildcard = servers.issue(&Subject {
        common_name: "wildcard",
        hosts: &["*.mqtt.example"],
        ..Subject::default()
    });
    let (host_cert, host_key) = wildcard.write(folder.path(), "wildcard");
    let config = format!(
        "{}[tenants.open]\nauth = [\"shared\"]\n\
         [[listeners]]\nkind = \"tls\"\naddress = \"127.0.0.1:0\"\ncert = {cert:?}\nkey = {key:?}\n\
         [[listeners.hosts]]\nname = \"*.mqtt.example\"\ncert = {host_cert:?}\nkey = {host_key:?}\n\
         [[listeners.hosts]]\nname = \"shop.mqtt.example\"\ntenant = \"retail\"\n",
        jwt::method("shared", "shared_by = [\"open\"]")
    );
    let bed = Bed::new(&["shared"], &config);
    let of_acme = issuer.token(json!({"tenant": "acme"}));
    let of_retail = issuer.token(json!({"tenant": "retail"}));
    let without_tenant = issuer.token(json!({}));
    let mut clients = Vec::new();
    for (label, user, password, code) in [
        ("default", "local", "secret", 0),
        ("acme", "local", "secret", WRONG),
        ("acme", "default/local", "secret", WRONG),
        ("ACME", "any", &of_acme, 0),
        ("other", "any", &of_acme, NOT_AUTHORIZED),
        ("_acme", "any", &of_acme, NOT_AUTHORIZED),
        ("acme", "any", &without_tenant, NOT_AUTHORIZED),
        ("open", "any", &without_tenant, 0),
        ("shop", "any", &without_tenant, NOT_AUTHORIZED),
        ("shop", "any", &of_retail, 0),
    ] {
        let host = format!("{label}.mqtt.example");
        let options = Options {
            host: Some(&host),
            ..Options::default()
        };
        let stream = TcpStream::connect(bed.broker.tls()).unwrap();
        let secure = Secure::try_open(stream, &options).expect("the wildcard's certificate fits");
        let mut client = Client::over(Box::new(secure), Version::V5);
        assert_eq!(client.greet(&login(user, password)), code, "{host} {user}");
        clients.push(client);
    }
    let connected = ["default", "acme", "open", "retail"].map(|it| bed.users(it).len());
    assert_eq!(connected, [2, 1, 1, 1]);

    let port = bed.broker.tls().port().to_string();
    for (host, is_accepted) in [
        ("default.mqtt.example.", true),
        ("acme.mqtt.example.", false),
        ("acme.mqtt.example:8883", false),
    ] {
        let test = [
            "auth", "test", "--port", &port, "--host", host, "--user", "local",
        ];
        let tried = Api::of(&bed.broker).cli(&test, "secret");
        assert_eq!(tried.code == 0, is_accepted, "{host}: {tried:?}");
    }

    let listeners = Api::of(&bed.broker).list("/v1/tenants/acme/listeners");
    let tls = listeners
        .iter()
        .find(|it| it["transport"] == "tls")
        .unwrap();
    assert_eq!(tls["host"], "acme.mqtt.example");
    assert_eq!(tls["user_prefix"], "");
}
