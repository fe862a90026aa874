//! A node of Kafka.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use bifrust_e2e::broker::run_command;
use bifrust_e2e::{localhost, tools};

use crate::servers::{Process, decoded, script, server_file};

pub(crate) struct Kafka {
    pub(crate) address: SocketAddr,
    pub(crate) process: Process,
}

#[derive(Debug)]
pub(crate) struct Record {
    pub(crate) key: Vec<u8>,
    pub(crate) value: Vec<u8>,
    pub(crate) headers: Vec<(String, Vec<u8>)>,
}

#[derive(Debug)]
pub(super) struct Batch {
    pub(super) size: usize,
    pub(super) codec: u8,
    /// The timestamp of the batch's first record.
    pub(super) timestamp: u64,
}

fn jars() -> PathBuf {
    tools::packages("kafka", &["pom.xml", "ReadTopic.java"].map(server_file))
}

impl Kafka {
    /// Starts Kafka without waiting. `more` gets Kafka's folder, its client address and its controller address, and
    /// returns further lines of its config.
    pub(crate) fn start(more: impl FnOnce(&Path, SocketAddr, SocketAddr) -> String) -> Self {
        Self::start_with(localhost::reserve(), more)
    }

    pub(super) fn start_with(
        controller: SocketAddr,
        more: impl FnOnce(&Path, SocketAddr, SocketAddr) -> String,
    ) -> Self {
        tools::require_programs(&["java"]);
        let address = localhost::reserve();
        let process = Process::start("Kafka", |folder| {
            fs::write(
                folder.join("more.properties"),
                more(folder, address, controller),
            )
            .expect("written");
            let mut command = script("kafka.sh");
            command
                .arg("run")
                .arg(jars())
                .arg(folder)
                .args([address, controller].map(|it| it.port().to_string()));
            command
        });
        Self { address, process }
    }

    /// The batches in the file of partition 0.
    pub(super) fn batches(&self, topic: &str) -> Vec<Batch> {
        let file = format!("data/{topic}-0/{:020}.log", 0);
        let log = fs::read(self.process.folder().join(file)).expect("a log");
        let (mut rest, mut batches) = (&log[..], Vec::new());
        while let Some(length) = rest.get(8..12) {
            let size = 12 + u32::from_be_bytes(length.try_into().expect("4 bytes")) as usize;
            batches.push(Batch {
                size,
                codec: rest[22] & 7,
                timestamp: u64::from_be_bytes(rest[27..35].try_into().expect("8 bytes")),
            });
            rest = &rest[size..];
        }
        batches
    }

    /// All records of a topic, as Kafka's own client reads them; those of a partition are in order.
    pub(crate) fn records(&self, topic: &str) -> Vec<Record> {
        let output = run_command(
            script("kafka.sh")
                .arg("read")
                .arg(jars())
                .args([&self.address.to_string(), topic]),
            "",
        );
        assert_eq!(output.code, 0, "{output:?}");
        let record = |line: &str| {
            let fields: Vec<_> = line.split(',').map(decoded).collect();
            let header = |pair: &[Vec<u8>]| {
                (
                    String::from_utf8_lossy(&pair[0]).into_owned(),
                    pair[1].clone(),
                )
            };
            Record {
                key: fields[0].clone(),
                value: fields[1].clone(),
                headers: fields[2..].chunks(2).map(header).collect(),
            }
        };
        output.stdout.lines().map(record).collect()
    }
}
