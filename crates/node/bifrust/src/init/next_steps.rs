//! What `bifrust init` tells the operator to do next. Each line that is indented is a command for a shell.

use std::path::Path;

use super::host::{CLUSTER_PORT, DEFAULT_APIS, TLS_PORT};
use super::{AUTHORITY, AUTHORITY_KEY, Arguments, CONFIG, Node};

/// `nodes` has one node or three.
pub(super) fn text(arguments: &Arguments, nodes: &[Node<'_>]) -> String {
    let (first, last) = (&nodes[0], &nodes[nodes.len() - 1]);
    let start = |node: &Node<'_>| {
        format!(
            "  bifrust start --config {}\n",
            path(&node.folder.join(CONFIG))
        )
    };
    let starts: String = nodes.iter().map(start).collect();
    let how = match (arguments.is_cluster(), first.host.is_loopback()) {
        (false, _) => "Start the node:".to_owned(),
        (true, true) => "Start the nodes, each in a terminal of its own:".to_owned(),
        (true, false) => format!(
            "Copy the folder of each node to its machine, and let the machines reach each other on port {CLUSTER_PORT} \
             (UDP and TCP).\nThen start each node on its machine:"
        ),
    };
    let api = match first.host.api() {
        api if DEFAULT_APIS.contains(&api.as_str()) => String::new(),
        api => format!(" --api {}", word(&api)),
    };
    let (publisher, subscriber) = (client(arguments, first), client(arguments, last));
    let trust = if arguments.cert.is_some() {
        "Each node needs the files of --cert and --key at their present paths. If their authority is not a public one, \
         add --cafile to pub and sub."
            .to_owned()
    } else {
        format!(
            "Give {} to your clients. No node needs {}: keep it in a safe place, for `bifrust certificate renew` in two years.",
            arguments.to.join(AUTHORITY).display(),
            arguments.to.join(AUTHORITY_KEY).display()
        )
    };
    format!(
        "
{how}
{starts}
On the machine of a node, wait until the broker is ready, and get a link to the web console:
  bifrust status --wait{api}
  bifrust console{api}

Send a message and receive it:
  bifrust pub {publisher} -t greeting -m hello -q 1 -r
  bifrust sub {subscriber} -t greeting -C 1

{trust}
If the nodes run as another user, give the secret files in their folders to that user.
"
    )
}

/// The flags with which `pub` and `sub` reach a node as the first user.
fn client(arguments: &Arguments, node: &Node<'_>) -> String {
    let authority = match arguments.cert {
        Some(_) => String::new(),
        None => format!(" --cafile {}", path(&arguments.to.join(AUTHORITY))),
    };
    format!(
        "-h {} -p {TLS_PORT}{authority} -u {} --password-file {}",
        node.name_for_clients,
        word(&arguments.user.text),
        path(&arguments.password_path())
    )
}

pub(super) fn path(path: &Path) -> String {
    word(&path.to_string_lossy())
}

/// A text as one word of a shell.
fn word(text: &str) -> String {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"/._-:@".contains(&byte);
    if text.bytes().all(is_plain) {
        text.to_owned()
    } else {
        format!("'{}'", text.replace('\'', r"'\''"))
    }
}
