//! Debian's OpenLDAP, with the suffix `dc=test` and the administrator `cn=admin,dc=test`, whose password is `admin`.

use std::fs;
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::{Child, Stdio};
use std::time::{Duration, Instant};

use tempfile::TempDir;

use crate::authority::Authority;
use crate::broker::{START_WITHIN, run_command};
use crate::{localhost, tools};

/// The entries that each directory has.
const BASE: &str = "dn: dc=test\nobjectClass: domain\n\n\
    dn: cn=policy,dc=test\nobjectClass: device\nobjectClass: pwdPolicy\npwdAttribute: userPassword\n\
    pwdMaxAge: 86400\npwdLockout: TRUE\n\n\
    dn: ou=default,dc=test\nobjectClass: organizationalUnit\n\n\
    dn: ou=acme,dc=test\nobjectClass: organizationalUnit\n\n";

/// A directory server; dropping it ends the process.
#[derive(Debug)]
pub struct Slapd {
    /// The process.
    pub child: Child,
    /// The address of `ldap://`.
    pub plain: SocketAddr,
    /// The address of `ldaps://`.
    pub tls: SocketAddr,
    /// Has the authority of its certificate as `ca.pem`.
    pub folder: TempDir,
}

/// The LDIF of a person with the password `secret`, in the unit `default` or `acme`. `more` has further lines.
pub fn person(name: &str, unit: &str, more: &str) -> String {
    format!(
        "dn: uid={name},ou={unit},dc=test\nobjectClass: inetOrgPerson\ncn: c\nsn: s\nuserPassword: secret\n{more}\n"
    )
}

impl Slapd {
    /// Starts a directory with the entries of this LDIF.
    pub fn start(entries: &str) -> Self {
        let folder = TempDir::new().expect("a folder");
        let home = folder.path();
        let authority = Authority::new("directory");
        let (cert, key) = authority.of_localhost().write(home, "server");
        // `bind_anon_dn` makes a bind with an empty password succeed, as it does in Active Directory.
        let config = format!(
            "include /etc/ldap/schema/core.schema\ninclude /etc/ldap/schema/cosine.schema\n\
             include /etc/ldap/schema/inetorgperson.schema\n\
             modulepath /usr/lib/ldap\nmoduleload back_mdb\nmoduleload ppolicy\nallow bind_anon_dn\n\
             TLSCertificateFile {cert:?}\nTLSCertificateKeyFile {key:?}\n\
             database mdb\ndbnosync\nsuffix dc=test\ndirectory {home:?}\nrootdn cn=admin,dc=test\nrootpw admin\n\
             access to attrs=entry,uid,objectClass by self read by anonymous auth\n\
             access to * by anonymous auth\n\
             overlay ppolicy\nppolicy_default cn=policy,dc=test\nppolicy_use_lockout\n"
        );
        for (name, text) in [("slapd.conf", config), ("ca.pem", authority.pem())] {
            fs::write(home.join(name), text).expect("the file is written");
        }
        edit(home, "slapadd", &format!("{BASE}{entries}"));
        let [plain, tls] = [(); 2].map(|()| localhost::reserve());
        Self {
            child: run(home, plain, tls),
            plain,
            tls,
            folder,
        }
    }

    /// Kills the process like kill -9.
    pub fn kill(&mut self) {
        let _ = self.child.kill(); // It may have ended.
        let _ = self.child.wait();
    }

    /// Starts the server again at the same addresses.
    pub fn restart(&mut self) {
        self.kill();
        self.child = run(self.folder.path(), self.plain, self.tls);
    }

    /// Applies the changes of this LDIF, for which the server restarts.
    pub fn modify(&mut self, changes: &str) {
        self.kill();
        edit(self.folder.path(), "slapmodify", changes);
        self.restart();
    }
}

impl Drop for Slapd {
    fn drop(&mut self) {
        self.kill();
    }
}

/// Gives LDIF to a tool that changes the database while no server runs.
fn edit(home: &Path, tool: &str, ldif: &str) {
    let mut command = tools::command(tool);
    let output = run_command(command.args(["-f", "slapd.conf"]).current_dir(home), ldif);
    assert_eq!(output.code, 0, "{output:?}");
}

/// Starts the server, and waits until it listens.
fn run(home: &Path, plain: SocketAddr, tls: SocketAddr) -> Child {
    let mut slapd = tools::command("slapd");
    slapd.args(["-d", "0", "-f", "slapd.conf", "-h"]);
    slapd.arg(format!("ldap://{plain} ldaps://{tls}"));
    let spawned = slapd.current_dir(home).stdin(Stdio::null()).spawn();
    let (mut child, deadline) = (
        spawned.expect("slapd starts"),
        Instant::now() + START_WITHIN,
    );
    while TcpStream::connect(tls).is_err() {
        let status = child.try_wait().expect("our own child");
        assert_eq!(status, None, "slapd has ended");
        assert!(Instant::now() < deadline, "slapd does not listen");
        std::thread::sleep(Duration::from_millis(50));
    }
    child
}
