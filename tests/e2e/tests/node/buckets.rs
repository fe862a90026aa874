//! `doctor` and `backup` with buckets that have a fault, and docs/operating/scheduled-backups.md with real S3 servers.

use std::fs;
use std::process::Command;

use bifrust_e2e::Broker;
use bifrust_e2e::broker::{Output, bifrust, run_command};
use bifrust_e2e::s3::new_age_key;
use bifrust_e2e::web::{Reply, Request, WebServer};

mod full;

/// A bucket with one backup. It takes every upload, and returns the same five bytes for each object.
fn bucket(fault: fn(&Request) -> Option<Reply>) -> WebServer {
    WebServer::start(move |request| {
        let query = request.path.split_once('?').unwrap_or_default().1;
        let body = match &*request.method {
            "GET" if request.path == "/keys" => {
                r#"{"AccessKeyId":"a","SecretAccessKey":"s","Token":"t","Expiration":"2100-01-01T00:00:00Z"}"#.to_owned()
            }
            "POST" => "<R><UploadId>1</UploadId><ETag>e</ETag></R>".to_owned(),
            "GET" if !query.is_empty() => format!(
                "<R><Contents><Key>20200101T000000Z-{:032}.bifrust.age</Key><Size>5</Size>\
                 <LastModified>2020-01-01T00:00:00Z</LastModified></Contents></R>",
                0
            ),
            _ => "bytes".to_owned(),
        };
        let headers =
            "etag: e\r\nlast-modified: Wed, 01 Jan 2020 00:00:00 GMT\r\nconnection: close";
        let answer = format!(
            "HTTP/1.1 200 OK\r\n{headers}\r\ncontent-length: {}\r\n\r\n{body}",
            body.len()
        );
        fault(request).unwrap_or_else(|| Reply::Raw(answer.into()))
    })
}

fn is_download(request: &Request) -> bool {
    request.method == "GET" && request.path.starts_with("/b/") && !request.path.contains('?')
}

fn forbidden(code: &str) -> Reply {
    Reply::Status(403, format!("<Error><Code>{code}</Code></Error>").into())
}

/// Runs a command as a pod with EKS Pod Identity would. The server is also its service for credentials.
fn run(server: &WebServer, arguments: &[&str]) -> Output {
    let folder = tempfile::tempdir().unwrap();
    let config = format!(
        "data = 'data'\n[listen]\ntcp = '127.0.0.1:0'\nws = 'off'\n[api]\naddress = 'off'\n[backup]\nschedule = '@daily'\n\
         target = 's3://b'\nendpoint = '{}'\nrecipients = ['{}']\nmetadata_service = true\n",
        server.url(""),
        new_age_key(&folder.path().join("key")),
    );
    fs::write(folder.path().join("config"), config).unwrap();
    fs::write(folder.path().join("token"), "token").unwrap();
    let mut command = Command::new(bifrust());
    command.env_clear().current_dir(&folder);
    command.env("AWS_CONTAINER_CREDENTIALS_FULL_URI", server.url("/keys"));
    command.env("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", "token");
    // If the program missed the two above, its request would still go to this server.
    command.env("AWS_EC2_METADATA_SERVICE_ENDPOINT", server.url(""));
    run_command(command.args(arguments).args(["--config", "config"]), "")
}

#[test]
fn doctor_finds_what_would_fail_and_names_its_cause() {
    type Fault = fn(&Request) -> Option<Reply>;
    let cases: [(Fault, &str); 6] = [
        (|_| None, "of which the newest can be read"),
        (
            |it| (it.body.len() > 1 << 20).then(|| Reply::empty(413)),
            "413; the server or a proxy limits the size",
        ),
        (
            |it| is_download(it).then(|| forbidden("InvalidObjectState")),
            "InvalidObjectState; the object is archived",
        ),
        (
            |it| (it.method == "PUT").then(|| forbidden("QuotaExceeded")),
            "QuotaExceeded; the bucket or its disk is full",
        ),
        (
            |it| (it.path != "/keys").then(|| Reply::Status(403, "SSL required".into())),
            "begin the endpoint with https://",
        ),
        (
            |_| {
                Some(Reply::Status(
                    403,
                    "(AccessDeniedException): no role".into(),
                ))
            },
            "the service for credentials answers 403 AccessDeniedException",
        ),
    ];
    let found = cases.map(|(fault, words)| {
        let output = run(&bucket(fault), &["doctor"]);
        let line = output.stdout.lines().find(|it| it.contains(" backup: "));
        (line.unwrap_or(&output.stderr).to_owned(), words)
    });
    let wrong: Vec<_> = found
        .iter()
        .filter(|(line, words)| !line.contains(words))
        .collect();
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn a_manual_backup_is_read_back_if_the_credentials_allow_it() {
    let broker = Broker::start();
    let api = broker.api().to_string();
    let arguments = ["backup", "--to", "s3://b/x", "--api", &api];
    let wrong = run(&bucket(|_| None), &arguments);
    assert!(
        wrong.code == 1 && wrong.stderr.contains("other bytes"),
        "{wrong:?}"
    );
    let write_only = bucket(|it| is_download(it).then(|| forbidden("AccessDenied")));
    let done = run(&write_only, &arguments);
    assert_eq!(done.code, 0, "{done:?}");
}
