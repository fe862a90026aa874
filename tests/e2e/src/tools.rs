//! Finds the programs and packages that `tests/install` installs. If one is missing, the test fails with its name.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

/// The folder that `tests/install` fills. `CARGO_TARGET_DIR` does not move it.
fn folder() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../target/tools")
}

fn client(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("clients")
        .join(name)
}

/// Fails the test unless `what` is installed.
#[track_caller]
pub fn require(what: &str, is_installed: bool) {
    assert!(is_installed, "{what} is missing: run tests/install");
}

/// The path of a program. Debian puts servers into `/usr/sbin`, which only root has on the path.
#[track_caller]
pub fn program(name: &str) -> PathBuf {
    let search = env::var_os("PATH").unwrap_or_default();
    let found = std::iter::once(folder().join("bin"))
        .chain(env::split_paths(&search))
        .chain(["/usr/sbin".into()])
        .map(|folder| folder.join(name))
        .find(|path| path.is_file());
    require(&format!("the program {name}"), found.is_some());
    found.unwrap_or_default()
}

/// A command that starts the program.
#[track_caller]
pub fn command(name: &str) -> Command {
    Command::new(program(name))
}

/// Fails the test unless these programs are installed. For programs that a script or another program starts.
#[track_caller]
pub fn require_programs(names: &[&str]) {
    for name in names {
        program(name);
    }
}

/// Fails the test unless it runs as root. `purpose` continues the sentence, such as "to become another user".
#[track_caller]
pub fn require_root(purpose: &str) {
    let is_root = rustix::process::geteuid().is_root();
    assert!(is_root, "this test needs root {purpose}");
}

/// A command that starts a program as a user who owns no files.
#[track_caller]
pub fn as_other_user(program: &Path) -> Command {
    require_root("to become another user");
    let mut setpriv = command("setpriv");
    setpriv.args(["--reuid", "65534", "--regid", "65534", "--clear-groups"]);
    setpriv.arg(program);
    setpriv
}

/// The folder into which `tests/install` has put the packages that the files `sources` list.
#[track_caller]
pub fn packages(name: &str, sources: &[PathBuf]) -> PathBuf {
    let home = folder().join(name);
    let read = |path| fs::read(path).expect("a file of the repository");
    let wanted: Vec<u8> = sources.iter().flat_map(read).collect();
    // The script writes this copy last, so an interrupted or outdated installation does not count.
    let is_current = fs::read(home.join("installed")).is_ok_and(|found| found == wanted);
    let what = format!("the current version of the packages in {sources:?}");
    require(&what, is_current);
    home
}

/// A Python with the packages of `clients/{name}/requirements.txt`.
#[track_caller]
pub fn python(name: &str) -> PathBuf {
    packages(name, &[client(name).join("requirements.txt")]).join("bin/python")
}

/// A command that runs `clients/{name}/driver.mjs` with the packages of its lock file.
#[track_caller]
pub fn node(name: &str) -> Command {
    let mut node = command("node");
    node.current_dir(packages(name, &[client(name).join("package-lock.json")]));
    // The driver is a link, and Node.js has to look for packages beside the link.
    node.args(["--preserve-symlinks-main", "driver.mjs"]);
    node
}

/// Runs `mosquitto_sub`. Its arguments have no spaces.
pub fn mosquitto_sub(address: std::net::SocketAddr, arguments: &str) -> crate::broker::Output {
    let mut command = command("mosquitto_sub");
    command.args(["-h", &address.ip().to_string()]);
    command.args(["-p", &address.port().to_string(), "-W", "30"]);
    crate::broker::run_command(command.args(arguments.split(' ')), "")
}

/// A command that runs this script of the folder `clients`, which can `require` MQTT.js.
#[track_caller]
pub fn with_mqtt_js(script: &str) -> Command {
    let home = packages("mqttjs", &[client("mqttjs").join("package-lock.json")]);
    let mut node = command("node");
    node.env("NODE_PATH", home.join("node_modules"));
    node.arg(client(script));
    node
}
