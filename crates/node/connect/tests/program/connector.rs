//! The program under test.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::process::Command;

use bifrust_e2e::broker::{Output, run_command};
use bifrust_e2e::localhost;

use crate::servers::Process;
use crate::until;

pub(crate) const PROGRAM: &str = env!("CARGO_BIN_EXE_bifrust-connect");

pub(crate) struct Connector {
    pub(crate) process: Process,
    address: SocketAddr,
}

impl Connector {
    /// Starts it with this source and these routes, and waits until it is ready.
    pub(crate) fn ready(source: SocketAddr, routes: &str) -> Self {
        let connector = Self::start(
            &format!("[source]\nurl = \"mqtt://{source}\"\n{routes}"),
            "1",
        );
        connector.wait_ready();
        connector
    }

    /// The config may name the file `s3cret`, which has that text.
    pub(crate) fn start(config: &str, instance: &str) -> Self {
        let address = localhost::reserve();
        let process = Process::start("connector", |folder| {
            let file = folder.join("connect.toml");
            fs::write(
                &file,
                format!("{config}\n[metrics]\naddress = \"{address}\"\n"),
            )
            .expect("written");
            fs::write(folder.join("s3cret"), "s3cret\n").expect("written");
            let mut command = Command::new(PROGRAM);
            command
                .args(["start", "--instance", instance, "--config"])
                .arg(file);
            command
        });
        Self { process, address }
    }

    /// Runs another command of the program with the same config.
    pub(crate) fn run(&self, arguments: &str) -> Output {
        let mut command = Command::new(PROGRAM);
        command.args(arguments.split(' ')).arg("--config");
        run_command(command.arg(self.process.folder().join("connect.toml")), "")
    }

    /// The whole response; empty if there is none.
    pub(crate) fn get(&self, path: &str) -> String {
        let mut response = String::new();
        if let Ok(mut stream) = TcpStream::connect(self.address) {
            let sent = write!(stream, "GET {path} HTTP/1.1\r\nHost: a\r\n\r\n");
            let _ = sent.and_then(|()| stream.read_to_string(&mut response)); // as said above
        }
        response
    }

    #[track_caller]
    pub(crate) fn wait_ready(&self) {
        until("the connector is ready", || {
            self.get("/readyz").starts_with("HTTP/1.1 200")
        });
    }

    /// Waits until `/readyz` fails with these words.
    #[track_caller]
    pub(crate) fn wait_trouble(&self, words: &str) {
        until(words, || {
            let response = self.get("/readyz");
            response.starts_with("HTTP/1.1 503") && response.contains(words)
        });
    }

    /// The sum of the series whose name and labels contain this text.
    pub(crate) fn metric(&self, text: &str) -> f64 {
        let all = self.get("/metrics");
        let series = all
            .lines()
            .filter(|line| line.starts_with("bifrust") && line.contains(text));
        series
            .filter_map(|line| line.rsplit_once(' ')?.1.parse::<f64>().ok())
            .sum()
    }

    /// Waits until this many messages have had this result.
    #[track_caller]
    pub(crate) fn wait_for(&self, result: &str, count: usize) {
        let counted = || self.metric(&format!("result=\"{result}\""));
        until(&format!("{count} messages are {result}"), || {
            counted() >= count as f64
        });
        assert_eq!(counted(), count as f64, "{result}");
    }
}
