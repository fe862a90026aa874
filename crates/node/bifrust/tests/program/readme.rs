//! The first commands of README do what it says.

use std::process::Command;

use bifrust_e2e::Broker;
use bifrust_e2e::broker::{bifrust, run_command};
use bifrust_e2e::page::Page;

#[test]
fn the_first_commands_deliver_a_message() {
    let readme = Page::read("README.md");
    assert_eq!(readme.blocks("sh start"), ["cargo run -- start --dev\n"]);
    // The test's broker has the same arguments, but free ports.
    let broker = Broker::start();
    let port = broker.tcp().port().to_string();
    let mut printed = String::new();
    for command in readme.blocks("sh message").concat().split("&&") {
        let mut words = command.split_whitespace();
        assert_eq!(words.next(), Some("target/debug/bifrust"), "{command}");
        let mut program = Command::new(bifrust());
        program.args(words.map(|word| word.trim_matches('\'')));
        let output = run_command(program.args(["-p", &port, "-W", "60"]), "");
        assert_eq!(output.code, 0, "{command}: {output:?}");
        printed += &output.stdout;
    }
    assert_eq!(printed, "sensors/kitchen 21.5\n");
}
