//! Real S3 servers on loopback, SeaweedFS and rclone, and a proxy that can refuse or hold requests.

use std::fs::{self, File};
use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::thread;
use std::time::{Duration, Instant};

use tempfile::TempDir;

use crate::authority::{Authority, Subject};
use crate::broker::run_command;
use crate::web::{Reply, Request, WebServer};
use crate::{localhost, tools};

/// The only bucket.
pub const BUCKET: &str = "backups";

/// The id of the only key, and its secret.
pub const CREDENTIALS: [&str; 2] = ["id-of-the-s3-key", "secret-of-the-s3-key"];

/// The server; dropping it ends the process.
pub struct S3Server {
    child: Child,
    /// The port for HTTPS.
    secure: SocketAddr,
    /// Only SeaweedFS also has a port for plain HTTP.
    plain: Option<SocketAddr>,
    folder: TempDir,
}

impl S3Server {
    /// Starts SeaweedFS, and returns when it stores objects in its bucket.
    pub fn start() -> Self {
        let (folder, [id, secret]) = (TempDir::new().expect("a folder"), CREDENTIALS);
        let identity = serde_json::json!({"name": "test", "actions": ["Admin"], "credentials": [{"accessKey": id, "secretKey": secret}]});
        let identities = serde_json::json!({"identities": [identity]});
        fs::write(folder.path().join("s3.json"), identities.to_string()).expect("our own");
        let mut weed = tools::command("weed");
        let (plain, secure) = (localhost::reserve(), localhost::reserve());
        weed.args([
            "server",
            "-dir=.",
            "-ip=127.0.0.1",
            "-ip.bind=127.0.0.1",
            "-master.telemetry=false",
        ]);
        weed.args(["-master.volumeSizeLimitMB=1024", "-volume.max=100"]);
        weed.args(["-s3", "-s3.config=s3.json", "-s3.port.iceberg=0"]);
        weed.args([
            "-s3.cert.file=s3.pem",
            "-s3.key.file=s3.key",
            "-s3.domainName=localhost",
        ]);
        weed.arg(format!("-s3.port={}", plain.port()));
        weed.arg(format!("-s3.port.https={}", secure.port()));
        for flag in ["master.port", "volume.port", "filer.port"] {
            weed.arg(format!("-{flag}={}", localhost::reserve().port()));
        }
        for part in ["master", "volume", "filer", "s3"] {
            weed.arg(format!("-{part}.port.grpc={}", localhost::reserve().port()));
        }
        Self::run(weed, folder, secure, Some(plain))
    }

    /// The same for `rclone serve s3`, which answers a range with 200.
    pub fn of_rclone() -> Self {
        let (folder, secure) = (TempDir::new().expect("a folder"), localhost::reserve());
        fs::create_dir_all(folder.path().join("buckets").join(BUCKET)).expect("our own");
        let mut rclone = tools::command("rclone");
        rclone.args([
            "serve",
            "s3",
            "buckets",
            "--config=/dev/null",
            "--cache-dir=cache",
        ]);
        rclone.args([
            "--cert=s3.pem",
            "--key=s3.key",
            "--auth-key",
            &CREDENTIALS.join(","),
        ]);
        rclone.arg(format!("--addr={secure}"));
        Self::run(rclone, folder, secure, None)
    }

    fn run(
        mut program: Command,
        folder: TempDir,
        secure: SocketAddr,
        plain: Option<SocketAddr>,
    ) -> Self {
        let ([id, secret], authority) = (CREDENTIALS, Authority::of_servers());
        let file =
            format!("[default]\naws_access_key_id = {id}\naws_secret_access_key = {secret}\n");
        fs::write(folder.path().join("credentials"), file).expect("our own");
        fs::write(folder.path().join("ca.pem"), authority.pem()).expect("our own");
        let subject = Subject {
            common_name: "s3",
            hosts: &["127.0.0.1", &format!("{BUCKET}.localhost")],
            ..Subject::default()
        };
        authority.issue(&subject).write(folder.path(), "s3");
        let log = File::create(folder.path().join("s3.log")).expect("our own");
        program
            .current_dir(&folder)
            .stdout(log.try_clone().expect("our own"))
            .stderr(log);
        let server = Self {
            child: program.spawn().expect("it starts"),
            secure,
            plain,
            folder,
        };
        let deadline = Instant::now() + Duration::from_secs(180);
        let succeeds =
            |key, flags: &[&str]| run_command(server.curl(key).args(flags), "").code == 0;
        while !succeeds("/probe", &["-X", "PUT", "--data-binary", &"x".repeat(9000)]) {
            assert!(
                Instant::now() < deadline,
                "{}",
                crate::page::logs(server.folder.path())
            );
            succeeds("", &["-X", "PUT"]);
            thread::sleep(Duration::from_millis(500));
        }
        server
    }

    /// A signed request for the bucket; `rest` follows its name in the URL.
    pub fn curl(&self, rest: &str) -> Command {
        let mut curl = tools::command("curl");
        curl.args([
            "--silent",
            "--show-error",
            "--fail",
            "--noproxy",
            "*",
            "--max-time",
            "170",
        ]);
        curl.args([
            "--aws-sigv4",
            "aws:amz:us-east-1:s3",
            "--user",
            &CREDENTIALS.join(":"),
        ]);
        curl.args(["--header", "x-amz-content-sha256: UNSIGNED-PAYLOAD"]);
        curl.arg("--cacert").arg(self.ca_file());
        curl.arg(format!("{}/{BUCKET}{rest}", self.url()));
        curl
    }

    /// The endpoint, with HTTPS.
    pub fn url(&self) -> String {
        format!("https://{}", self.secure)
    }

    /// The authority of the server's certificate.
    pub fn ca_file(&self) -> PathBuf {
        self.folder.path().join("ca.pem")
    }

    /// The number of uploads that are neither completed nor aborted.
    pub fn open_uploads(&self) -> usize {
        let listed = run_command(&mut self.curl("?uploads="), "");
        assert_eq!(listed.code, 0, "{listed:?}");
        listed.stdout.matches("<UploadId>").count()
    }

    /// A file like `~/.aws/credentials`.
    pub fn credentials_file(&self) -> PathBuf {
        self.folder.path().join("credentials")
    }

    /// A proxy that passes each request on, unless `fault` answers it.
    pub fn proxy(
        &self,
        fault: impl Fn(&Request) -> Option<Reply> + Send + Sync + 'static,
    ) -> WebServer {
        let address = self.plain.expect("a port for plain HTTP");
        WebServer::start(move |request| {
            fault(request)
                .unwrap_or_else(|| Reply::Raw(pass_on(request, address).unwrap_or_default()))
        })
    }
}

fn pass_on(request: &Request, to: SocketAddr) -> std::io::Result<Vec<u8>> {
    let headers = request
        .headers
        .iter()
        .map(|(name, value)| format!("{name}: {value}\r\n"));
    let (method, path, headers) = (&request.method, &request.path, headers.collect::<String>());
    let (mut stream, mut answer) = (TcpStream::connect(to)?, Vec::new());
    write!(
        stream,
        "{method} {path} HTTP/1.1\r\n{headers}connection: close\r\n\r\n"
    )?;
    stream.write_all(&request.body)?;
    stream.read_to_end(&mut answer)?;
    Ok(answer)
}

impl Drop for S3Server {
    fn drop(&mut self) {
        let _ = (self.child.kill(), self.child.wait()); // It may have ended.
    }
}

/// Has `age-keygen` write a private key, and returns the public one.
pub fn new_age_key(path: &Path) -> String {
    let made = run_command(tools::command("age-keygen").arg("-o").arg(path), "");
    assert_eq!(made.code, 0, "{made:?}");
    let public = run_command(tools::command("age-keygen").arg("-y").arg(path), "");
    public.stdout.trim().to_owned()
}
