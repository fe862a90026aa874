//! A command refuses a wrong or damaged file within limits of memory and CPU time.

use std::fs::{self, File};
use std::path::Path;

use bifrust_e2e::broker::{bifrust, run_command};
use bifrust_e2e::s3::new_age_key;
use bifrust_e2e::tools;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Each line is a command, which may begin with variables. Each must fail with these words.
#[track_caller]
fn all_refuse(folder: &Path, lines: &[&str], words: &str) {
    let outputs = lines.iter().map(|line| {
        let (variables, arguments) = line.split_once("bifrust ").expect("a command");
        let mut command = tools::command("prlimit");
        command.args(["--data=419430400", "--cpu=8", "--core=0", "env"]);
        command.args(variables.split_whitespace()).arg(bifrust());
        command.args(arguments.split(' ')).current_dir(folder);
        (line, run_command(&mut command, ""))
    });
    let wrong: Vec<_> = outputs
        .filter(|(_, it)| it.code <= 0 || !it.stderr.contains(words))
        .collect();
    assert!(wrong.is_empty(), "no {words:?} in {wrong:#?}");
}

const READERS: [&str; 2] = [
    "bifrust backup verify --from backup -i key",
    "bifrust restore --from backup -i key --data new",
];

#[test]
fn a_long_header_of_age_takes_no_time() {
    let folder = tempfile::tempdir().unwrap();
    new_age_key(&folder.path().join("key"));
    for (bytes, words) in [
        (200_000, "larger than 128 KiB"),
        (120_000, "not encrypted to a key"),
    ] {
        let (stanzas, mac) = ("-> a\n\n".repeat(bytes / 6), "A".repeat(43));
        let file = format!("age-encryption.org/v1\n{stanzas}--- {mac}\n{mac}");
        fs::write(folder.path().join("backup"), file).unwrap();
        all_refuse(folder.path(), &READERS, words);
    }
}

/// A backup with valid checksums. Each frame is its kind and its record.
fn backup_of(frames: &[&[u8]]) -> Vec<u8> {
    let (mut file, mut checksum) = (b"bifrust-backup\0\x01".to_vec(), 0);
    for frame in frames {
        checksum = xxh3_64_with_seed(frame, checksum);
        file.extend((frame.len() as u32).to_be_bytes());
        file.extend(checksum.to_be_bytes());
        file.extend_from_slice(frame);
    }
    file
}

#[test]
fn millions_of_empty_rows_ranges_or_keyspaces_take_no_memory() {
    const HEADER: u8 = 1;
    const PIECE: u8 = 2;
    const ROW: u8 = 2 << 3 | 2;
    const RANGE_OR_KEYSPACE: u8 = 6 << 3 | 2;
    let folder = tempfile::tempdir().unwrap();
    new_age_key(&folder.path().join("key"));
    let with_empty = |start: &[u8], field: u8| [start, &[field, 0].repeat(1 << 24)].concat();
    let refuse = |frames: &[&[u8]]| {
        fs::write(folder.path().join("backup"), backup_of(frames)).unwrap();
        all_refuse(folder.path(), &READERS, "it has too many");
    };
    refuse(&[&[HEADER], &with_empty(&[PIECE], ROW)]);
    refuse(&[&with_empty(&[HEADER], RANGE_OR_KEYSPACE)]);
    let range_of_32_mib = [HEADER, RANGE_OR_KEYSPACE, 0x80, 0x80, 0x80, 0x10];
    refuse(&[&with_empty(&range_of_32_mib, RANGE_OR_KEYSPACE)]);
}

#[test]
fn no_key_secret_or_config_of_two_gibibytes_is_read_whole() {
    let folder = tempfile::tempdir().unwrap();
    let huge = File::create(folder.path().join("huge")).unwrap();
    huge.set_len(2 << 30).unwrap();
    fs::write(folder.path().join("empty"), "").unwrap();
    // Nothing listens at this address, should a command go on.
    let closed = bifrust_e2e::localhost::reserve();
    let publish = format!("bifrust pub -h 127.0.0.1 -p {} -t a", closed.port());
    let bucket = format!("AWS_ENDPOINT_URL=http://{closed} bifrust backup list --from s3://b");
    let lines = [
        "bifrust backup verify --from empty --identity huge",
        "bifrust backup --to out --data none --recipients-file huge",
        &format!("BIFRUST__BACKUP__CREDENTIALS_FILE=huge {bucket}"),
        &format!(
            "AWS_ENDPOINT_URL_STS=http://{closed} AWS_ROLE_ARN=a AWS_WEB_IDENTITY_TOKEN_FILE=huge {bucket}"
        ),
        &format!("bifrust tenant list --api {closed} --api-key-file huge"),
        "bifrust user add --file users.toml --tenant a --user b --all-topics --password-file huge",
        &format!("{publish} -m b -u c --password-file huge"),
        &format!("{publish} -m b --cafile huge"),
        "bifrust config check huge",
        "BIFRUST__API__METRICS_TOKEN_FILE=huge bifrust config check empty",
        "BIFRUST__CLUSTER__BIND=127.0.0.1:1 BIFRUST__CLUSTER__KEY_FILE=huge bifrust config check empty",
    ];
    all_refuse(folder.path(), &lines, "the file is larger than");
}
