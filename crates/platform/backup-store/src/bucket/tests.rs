//! The client against scripted answers on loopback. `tests/e2e` has the tests with a real S3 server.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpListener;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;

use super::*;
use crate::store::Upload as _;

const KEYS: [(&str, &str); 3] = [
    ("AWS_ACCESS_KEY_ID", "hidden-id"),
    ("AWS_SECRET_ACCESS_KEY", "hidden-secret"),
    ("AWS_SESSION_TOKEN", "hidden-token"),
];
const BEGUN: &str =
    "<InitiateMultipartUploadResult><UploadId>7</UploadId></InitiateMultipartUploadResult>";
const COMPLETED: &str =
    "<CompleteMultipartUploadResult><ETag>e</ETag></CompleteMultipartUploadResult>";
const EMPTY_LIST: &str = "<ListBucketResult></ListBucketResult>";

#[derive(Default)]
struct Cancel(AtomicBool);

impl Observer for Cancel {
    fn is_cancelled(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }

    fn will_retry(&self, _: &Error) {}
}

struct Server {
    url: String,
    /// The head of each request, and the length of its body.
    requests: Arc<Mutex<Vec<(String, usize)>>>,
}

impl Server {
    /// Gives each answer to one request. The status 0 closes the connection instead. A body may begin with a line
    /// `content-range: ...`, which becomes a header.
    fn start(answers: &[(u16, &str)]) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let requests = Arc::<Mutex<Vec<_>>>::default();
        let answers: Vec<_> = answers.iter().map(|it| (it.0, it.1.to_owned())).collect();
        let seen = requests.clone();
        let serve = move |_: &_| {
            for (status, body) in answers {
                let mut stream = BufReader::new(listener.accept().unwrap().0);
                let mut head = String::new();
                while stream.read_line(&mut head).unwrap() > 2 {}
                let length = head
                    .lines()
                    .find_map(|it| it.strip_prefix("content-length: ")?.parse().ok());
                stream
                    .read_exact(&mut vec![0; length.unwrap_or(0)])
                    .unwrap();
                seen.lock().push((head, length.unwrap_or(0)));
                if status > 0 {
                    let headers = "etag: e\r\nlast-modified: Tue, 05 Jan 2027 03:00:00 GMT\r\nconnection: close";
                    let (range, body) = match body.split_once('\n') {
                        Some((line, rest)) if line.starts_with("content-range") => {
                            (format!("{line}\r\n"), rest)
                        }
                        _ => (String::new(), &*body),
                    };
                    let answer = format!(
                        "HTTP/1.1 {status} x\r\n{range}{headers}\r\ncontent-length: {}\r\n\r\n{body}",
                        body.len()
                    );
                    stream.get_mut().write_all(answer.as_bytes()).unwrap();
                }
            }
        };
        bifrust_threads::Thread::job("s3", serve).unwrap().detach();
        Self { url, requests }
    }

    fn config(&self) -> S3Config {
        S3Config {
            endpoint: Some(self.url.clone()),
            part_bytes: Some(4),
            ..S3Config::default()
        }
    }

    fn bucket(&self) -> Bucket {
        open(&self.config(), &KEYS).unwrap()
    }

    fn head(&self, index: usize) -> String {
        self.requests.lock()[index].0.clone()
    }
}

fn variables(all: &[(&str, &str)]) -> impl Fn(&str) -> Option<String> {
    |name| all.iter().find(|it| it.0 == name).map(|it| it.1.to_owned())
}

fn open(config: &S3Config, all: &[(&str, &str)]) -> Result<Bucket, Error> {
    Bucket::open(
        "b",
        "daily/",
        config,
        &variables(all),
        Arc::new(Cancel::default()),
    )
}

fn error_of(code: &str) -> String {
    format!("<Error><Code>{code}</Code><AWSAccessKeyId>hidden-id</AWSAccessKeyId></Error>")
}

fn page(key: &str, bytes: u64, more: &str) -> String {
    let object = format!(
        "<Key>{key}</Key><Size>{bytes}</Size><LastModified>2027-01-05T03:00:00Z</LastModified>"
    );
    format!("<ListBucketResult><Contents>{object}</Contents>{more}</ListBucketResult>")
}

fn upload(bucket: &Bucket, bytes: &[u8]) -> Result<(), Error> {
    let mut upload = Box::new(bucket.upload("x")?);
    bytes
        .chunks(3)
        .try_for_each(|chunk| upload.write_all(chunk))?;
    upload.finish()
}

#[test]
fn parts_have_one_size_and_failed_requests_are_repeated() {
    let (busy, internal) = (error_of("SlowDown"), error_of("InternalError"));
    let parts = [(200, ""), (503, &*busy), (0, ""), (200, ""), (200, "")];
    let server = Server::start(
        &[
            &[(200, BEGUN)][..],
            &parts,
            &[(200, &internal), (200, COMPLETED)],
        ]
        .concat(),
    );
    upload(&server.bucket(), b"0123456789").unwrap();
    let requests = server.requests.lock().clone();
    let sizes: Vec<_> = requests[1..6].iter().map(|it| it.1).collect();
    assert_eq!((sizes, requests.len()), (vec![4, 4, 4, 4, 2], 8));
    assert!(
        server
            .head(4)
            .starts_with("PUT /b/daily/x?partNumber=2&uploadId=7 ")
    );
    assert!(server.head(4).contains("x-amz-checksum-sha256"));
}

#[test]
fn an_error_inside_a_200_fails_the_upload_and_aborts_it() {
    let server = Server::start(&[
        (200, BEGUN),
        (200, ""),
        (200, &error_of("InvalidPart")),
        (204, ""),
    ]);
    let error = upload(&server.bucket(), b"0123").unwrap_err();
    assert_eq!(
        error.message,
        "cannot complete the upload: the S3 server answers 200 InvalidPart"
    );
    assert!(server.head(3).starts_with("DELETE /b/daily/x?uploadId=7 "));
}

#[test]
fn a_completion_whose_answer_was_lost_counts_if_the_object_is_there() {
    let unknown = error_of("NoSuchUpload");
    for (bytes, is_ok) in [(3, true), (5, false)] {
        let object = &*page("daily/x", bytes, "");
        let server = Server::start(&[
            (200, BEGUN),
            (200, ""),
            (0, ""),
            (404, &unknown),
            (200, object),
        ]);
        assert_eq!(upload(&server.bucket(), b"012").is_ok(), is_ok);
    }
}

#[test]
fn a_cancelled_upload_stops_repeating_and_aborts_itself() {
    let (server, cancel) = (
        Server::start(&[(200, BEGUN), (204, "")]),
        Arc::new(Cancel::default()),
    );
    let bucket = Bucket::open("b", "", &server.config(), &variables(&KEYS), cancel.clone());
    let upload = Box::new(bucket.unwrap().upload("x").unwrap());
    cancel.0.store(true, Ordering::Relaxed);
    assert_eq!(upload.finish().unwrap_err().kind, ErrorKind::Cancelled);
    assert!(server.head(1).starts_with("DELETE /b/x?uploadId=7 "));
}

#[test]
fn a_list_has_all_pages() {
    let more = "<NextContinuationToken>next</NextContinuationToken>";
    let server = Server::start(&[
        (200, &page("daily/", 0, more)),
        (200, &page("daily/a", 5, more)),
        (200, &page("daily/b", 5, "")),
    ]);
    let names: Vec<_> = server
        .bucket()
        .list("")
        .unwrap()
        .into_iter()
        .map(|it| it.name)
        .collect();
    assert_eq!(names, ["a", "b"]);
    assert!(server.head(1).contains("continuation-token=next"));
}

#[test]
fn errors_advise_and_show_neither_the_endpoint_nor_credentials() {
    for (status, code, advice) in [
        (403, "RequestTimeTooSkewed", "clocks"),
        (403, "SignatureDoesNotMatch", "secret"),
        (403, "AccessDenied", "rights"),
        (404, "NoSuchBucket", "create the bucket"),
        (301, "PermanentRedirect", "backup.region"),
        (0, "", "cannot be reached"),
    ] {
        let server = Server::start(&[(status, &error_of(code))]);
        let text = server.bucket().list("").unwrap_err().message;
        assert!(text.contains(code) && text.contains(advice), "{text}");
        assert!(
            !text.contains("hidden") && !text.contains("127.0.0.1"),
            "{text}"
        );
    }
}

#[test]
fn a_file_of_credentials_is_read_as_people_save_it() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("credentials");
    for text in [
        "[other]\naws_access_key_id = no\n[default]\naws_access_key_id = id # mine\naws_secret_access_key = s=\nendpoint_url = @\nregion = auto",
        "\u{feff}export AWS_ACCESS_KEY_ID=\"id\"\r\nAWS_SECRET_ACCESS_KEY='s'\r\nAWS_ENDPOINT_URL=@/\r\nAWS_REGION=auto\r\n",
    ] {
        let server = Server::start(&[(200, EMPTY_LIST)]);
        std::fs::write(&path, text.replace('@', &server.url)).unwrap();
        let config = S3Config {
            credentials_file: Some(path.clone()),
            ..S3Config::default()
        };
        // If the file's endpoint were missed, the request would still stay on this machine.
        let others = [&KEYS[..], &[("AWS_ENDPOINT_URL", "http://127.0.0.1:1")]].concat();
        open(&config, &others).unwrap().list("").unwrap();
        let head = server.head(0);
        assert!(
            head.contains("Credential=id/")
                && head.contains("/auto/s3/")
                && !head.contains("hidden"),
            "{head}"
        );
    }
}

#[test]
fn a_web_identity_token_is_exchanged_for_credentials() {
    let answer = "<AssumeRoleWithWebIdentityResponse><AssumeRoleWithWebIdentityResult><Credentials>\
        <AccessKeyId>lent</AccessKeyId><SecretAccessKey>s</SecretAccessKey><SessionToken>t</SessionToken>\
        <Expiration>2100-01-01T00:00:00Z</Expiration></Credentials></AssumeRoleWithWebIdentityResult></AssumeRoleWithWebIdentityResponse>";
    let sts = Server::start(&[(400, &error_of("InvalidIdentityToken")), (200, answer)]);
    let (s3, mut token) = (
        Server::start(&[(200, EMPTY_LIST)]),
        tempfile::NamedTempFile::new().unwrap(),
    );
    token.write_all(b"hidden-jwt").unwrap();
    let all = [
        (
            "AWS_WEB_IDENTITY_TOKEN_FILE",
            token.path().to_str().unwrap(),
        ),
        ("AWS_ROLE_ARN", "arn:aws:iam::1:role/r"),
        ("AWS_ENDPOINT_URL_STS", &sts.url),
    ];
    let bucket = open(&s3.config(), &all).unwrap();
    let text = bucket.list("").unwrap_err().message;
    assert!(
        text.contains("service for credentials answers 400") && !text.contains("hidden"),
        "{text}"
    );
    bucket.list("").unwrap();
    assert!(sts.head(1).contains("WebIdentityToken=hidden-jwt"));
    assert!(s3.head(0).contains("Credential=lent/"));
}

#[test]
fn the_metadata_service_is_asked_only_if_the_config_says_so() {
    let answer = r#"{"AccessKeyId":"of-machine","SecretAccessKey":"s","Token":"t","Expiration":"2100-01-01T00:00:00Z"}"#;
    let metadata = Server::start(&[(200, "token"), (200, "role"), (200, answer)]);
    let s3 = Server::start(&[(200, EMPTY_LIST)]);
    let all = [("AWS_EC2_METADATA_SERVICE_ENDPOINT", &*metadata.url)];
    let mut config = s3.config();
    assert!(
        open(&config, &all)
            .err()
            .unwrap()
            .message
            .contains("no credentials")
    );
    config.uses_metadata_service = true;
    open(&config, &all).unwrap().list("").unwrap();
    assert!(s3.head(0).contains("Credential=of-machine/"));
}

#[test]
fn a_range_may_be_answered_with_200() {
    let (first, rest) = ("a".repeat(256 << 10), "bcd");
    let whole = format!("{first}{rest}");
    let ranges = [
        format!("content-range: bytes 0-262143/262147\n{first}"),
        format!("content-range: bytes 262144-262146/262147\n{rest}"),
    ];
    for [one, two] in [[&ranges[0], &ranges[1]], [&whole, &whole]] {
        let (server, mut read) = (Server::start(&[(200, one), (200, two)]), String::new());
        server
            .bucket()
            .download("x")
            .unwrap()
            .read_to_string(&mut read)
            .unwrap();
        assert!(read == whole);
    }
}

#[test]
fn a_trial_sends_a_part_of_the_real_size() {
    let server = Server::start(&[(200, BEGUN), (413, "<html></html>"), (204, "")]);
    let config = S3Config {
        part_bytes: Some(5 << 20),
        ..server.config()
    };
    let error = open(&config, &KEYS)
        .unwrap()
        .try_upload("x", 1 << 40)
        .unwrap_err();
    assert!(error.message.contains("lower backup.part_bytes"), "{error}");
    assert_eq!(server.requests.lock()[1].1, 5 << 20);
    assert!(server.head(2).starts_with("DELETE /b/daily/x?uploadId=7 "));
}

#[test]
fn a_refusal_of_pod_identity_is_not_one_of_the_bucket() {
    let agent = Server::start(&[(
        404,
        "(ResourceNotFoundException): no association for hidden-jwt",
    )]);
    let mut token = tempfile::NamedTempFile::new().unwrap();
    token.write_all(b"hidden-jwt").unwrap();
    let all = [
        ("AWS_CONTAINER_CREDENTIALS_FULL_URI", &*agent.url),
        (
            "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE",
            token.path().to_str().unwrap(),
        ),
        // If the library missed the two above, its request would still go to this server.
        ("AWS_EC2_METADATA_SERVICE_ENDPOINT", &*agent.url),
    ];
    let config = S3Config {
        uses_metadata_service: true,
        ..agent.config()
    };
    let text = open(&config, &all).unwrap().list("").unwrap_err().message;
    assert!(agent.head(0).contains("hidden-jwt"));
    assert!(
        text.contains("service for credentials answers 404 ResourceNotFoundException")
            && !text.contains("hidden"),
        "{text}"
    );
}

#[test]
fn a_container_gets_its_credentials_with_a_token_from_a_variable_or_without_one() {
    let answer = r#"{"AccessKeyId":"of-task","SecretAccessKey":"s","Token":"t","Expiration":"2100-01-01T00:00:00Z"}"#;
    for (token, sent) in [("Basic a=\n", Some("Basic a=")), ("", None)] {
        let server = Server::start(&[(200, answer), (200, EMPTY_LIST)]);
        let uri = format!("{}/keys", server.url);
        let all = [
            ("AWS_CONTAINER_CREDENTIALS_FULL_URI", &*uri),
            ("AWS_CONTAINER_AUTHORIZATION_TOKEN", token),
            // If the library missed the first one, its request would still go to this server.
            ("AWS_EC2_METADATA_SERVICE_ENDPOINT", &*server.url),
        ];
        let config = S3Config {
            uses_metadata_service: true,
            ..server.config()
        };
        open(&config, &all).unwrap().list("").unwrap();
        let head = server.head(0);
        let found = head
            .lines()
            .find_map(|it| it.strip_prefix("authorization: "));
        assert!(head.starts_with("GET /keys ") && found == sent, "{head}");
        assert!(server.head(1).contains("Credential=of-task/"));
    }
}

#[test]
fn the_error_for_a_missing_profile_names_its_variable() {
    let file = tempfile::NamedTempFile::new().unwrap();
    for credentials_file in [None, Some(file.path().to_owned())] {
        let config = S3Config {
            credentials_file,
            ..S3Config::default()
        };
        let text = open(&config, &[("AWS_PROFILE", "work")])
            .err()
            .unwrap()
            .message;
        assert!(
            text.contains("AWS_PROFILE") && text.contains("[work]"),
            "{text}"
        );
    }
}

#[test]
fn only_the_beginning_of_an_upload_asks_for_encryption_and_checksums_can_be_left_out() {
    for (kind, key, sent) in [
        (Some("AES256"), None, "AES256"),
        (None, Some("alias/k"), "aws:kms"),
        (Some("aws:kms:dsse"), Some("alias/k"), "aws:kms:dsse"),
    ] {
        let server = Server::start(&[(200, BEGUN), (200, ""), (204, "")]);
        let config = S3Config {
            server_side_encryption: kind.map(str::to_owned),
            kms_key: key.map(str::to_owned),
            omits_checksums: true,
            ..server.config()
        };
        let bucket = open(&config, &KEYS).unwrap();
        let mut upload = bucket.upload("x").unwrap();
        upload.write_all(b"01234").unwrap();
        bucket.abort("x", upload.id()).unwrap();
        let [begun, part, abort] = [0, 1, 2].map(|index| server.head(index));
        assert!(
            begun.contains(&format!("x-amz-server-side-encryption: {sent}\r")),
            "{begun}"
        );
        assert_eq!(begun.contains("kms-key-id: alias/k\r"), key.is_some());
        assert!(!part.contains("encryption") && !abort.contains("encryption"));
        assert!(!begun.contains("checksum") && !part.contains("checksum"));
    }
}

#[test]
fn the_parts_of_an_upload_suit_the_data() {
    let server = Server::start(&[(200, BEGUN), (413, ""), (204, "")]);
    let config = S3Config {
        part_bytes: None,
        ..server.config()
    };
    let bucket = open(&config, &KEYS).unwrap();
    let error = bucket.try_upload("x", 42 << 30).unwrap_err();
    assert!(error.message.contains("a part of 18 MiB"), "{error}");
    assert_eq!(server.requests.lock()[1].1, 18 << 20);
}

#[test]
fn a_request_that_hangs_fails_at_its_time_limit() {
    // The kernel accepts the connections, and nobody answers.
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let config = S3Config {
        endpoint: Some(format!("http://{}", silent.local_addr().unwrap())),
        ..S3Config::default()
    };
    let bucket = open(&config, &KEYS).unwrap();
    let patience = Patience {
        attempt: TICK,
        total: 5 * TICK,
    };
    let (key, id) = (bucket.key("x").unwrap(), "7".to_owned());
    let part = || bucket.0.client.put_part(&key, &id, 0, "0123".into());
    let error = bucket.call(patience, &|| {}, part).unwrap_err();
    assert_eq!(error.kind, ErrorKind::Unavailable);
    assert!(error.message.contains("has not answered"), "{error}");
}
