//! Tests of the handshake: nodes that must not connect report the same reason on both sides.

use std::sync::Arc;

use bifrust_cluster::{ClusterId, ClusterKey};
use bifrust_rpc::hello::{Identity, Reason, Refusal, Versions};
use bifrust_rpc::{CallError, Certificates, Config, Encryption};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair};
use rustls::RootCertStore;
use rustls::crypto::ring;
use rustls::pki_types::PrivateKeyDer;
use rustls::sign::CertifiedKey;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::harness::*;

/// A certificate authority for the nodes of one cluster.
pub(crate) struct Authority(CertifiedIssuer<'static, KeyPair>);

impl Authority {
    pub(crate) fn new() -> Self {
        let mut params = CertificateParams::new([]).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key = KeyPair::generate().unwrap();
        Self(CertifiedIssuer::self_signed(params, key).unwrap())
    }

    pub(crate) fn issue(&self, name: &str) -> Certificates {
        let key = KeyPair::generate().unwrap();
        let params = CertificateParams::new([name.to_owned()]).unwrap();
        let certificate = params.signed_by(&key, &self.0).unwrap();
        let der = PrivateKeyDer::try_from(key.serialize_der()).unwrap();
        let chain = vec![certificate.der().clone()];
        #[expect(deprecated, reason = "ring has no post-quantum key exchange")]
        let identity = CertifiedKey::from_der(chain, der, &ring::default_provider()).unwrap();
        let mut authorities = RootCertStore::empty();
        authorities.add(self.0.der().clone()).unwrap();
        Certificates {
            identity: Arc::new(identity),
            authorities: Arc::new(authorities),
            name: name.to_owned(),
        }
    }
}

/// Lets a second node call the first one. Checks that both report and count the reason, and returns
/// its text.
async fn refused(other: Identity, encryption: Encryption, reason: Reason) -> String {
    let config = Config {
        encryption,
        ..patient()
    };
    let a = Member::start(identity(1), config.clone()).await;
    let b = Member::start(other, config).await;
    let failed = b.to(&a).call(to(ECHO, "x"), LONG).await;
    assert_eq!(failed, Err(CallError::Unreachable));
    until("both know", || {
        !a.refusals().is_empty() && !b.refusals().is_empty()
    })
    .await;
    let (here, there) = (a.refusals().remove(0), b.refusals().remove(0));
    assert_eq!((here.reason(), there.reason()), (reason, reason));
    let name = reason.name();
    let counted = |member: &Member, by| member.numbers.of(&format!("bifrust_rpc_{by} {name}"));
    assert!(counted(&a, "refused") + counted(&b, "refused") >= 1);
    assert!(counted(&a, "refused_by_peer") + counted(&b, "refused_by_peer") >= 1);
    assert_eq!(a.numbers.gauge_of("bifrust_rpc_links accepted"), 0);
    match (here, there) {
        (Refusal::Own { text, .. }, Refusal::Theirs { text: same, .. })
        | (Refusal::Theirs { text: same, .. }, Refusal::Own { text, .. }) => {
            assert_eq!(text, same);
            text
        }
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn nodes_of_other_clusters_are_refused_with_and_without_tls() {
    for encryption in [Encryption::Never, Encryption::Always] {
        let key = ClusterKey::new("the key of other nodes").expect("it is long");
        let other = Identity { key, ..identity(2) };
        refused(other, encryption, Reason::Key).await;
        let cluster = ClusterId::new(43);
        let other = Identity {
            cluster,
            ..identity(2)
        };
        refused(other, encryption, Reason::Cluster).await;
        let versions = Versions { min: 9, max: 12 };
        let other = Identity {
            versions,
            ..identity(2)
        };
        let text = refused(other, encryption, Reason::Version).await;
        assert!(text.contains("9 to 12"), "{text}");
    }
}

#[tokio::test]
async fn nodes_of_different_versions_call_each_other() {
    let newer = Identity {
        versions: Versions { min: 1, max: 7 },
        ..identity(2)
    };
    let a = Member::start(identity(1), patient()).await;
    let b = Member::start(newer, patient()).await;
    assert!(a.to(&b).call(to(ECHO, "x"), LONG).await.is_ok());
    assert!(b.to(&a).call(to(ECHO, "x"), LONG).await.is_ok());
}

#[tokio::test]
async fn restarted_node_is_not_mistaken_for_its_former_incarnation() {
    let (a, b) = pair(patient()).await;
    let former = a.rpc.node(node(2, 0), b.address).expect("there is room");
    let failed = former.call(to(ECHO, "x"), LONG).await;
    assert_eq!(failed, Err(CallError::Unreachable));
    assert_eq!(a.refusals()[0].reason(), Reason::Node);
}

#[tokio::test]
async fn certificates_of_another_authority_are_refused() {
    let config = |authority: &Authority| Config {
        encryption: Encryption::Always,
        certificates: Some(authority.issue("nodes.test")),
        ..patient()
    };
    let a = Member::start(identity(1), config(&Authority::new())).await;
    let b = Member::start(identity(2), config(&Authority::new())).await;
    let failed = b.to(&a).call(to(ECHO, "x"), LONG).await;
    assert_eq!(failed, Err(CallError::Unreachable));
    until("both know", || {
        !a.refusals().is_empty() && !b.refusals().is_empty()
    })
    .await;
    assert_eq!(a.refusals()[0].reason(), Reason::Tls);
    assert_eq!(b.refusals()[0].reason(), Reason::Tls);
}

#[tokio::test]
async fn plain_and_tls_nodes_report_the_mismatch() {
    let with = |encryption| Config {
        encryption,
        ..patient()
    };
    let a = Member::start(identity(1), with(Encryption::Never)).await;
    let b = Member::start(identity(2), with(Encryption::Always)).await;
    assert!(b.to(&a).call(to(ECHO, "x"), LONG).await.is_err());
    assert!(a.to(&b).call(to(ECHO, "x"), LONG).await.is_err());
    let texts: Vec<_> = a.refusals().iter().map(Refusal::to_string).collect();
    assert!(
        texts.iter().any(|text| text.contains("speaks TLS")),
        "{texts:?}"
    );
}

#[tokio::test]
async fn other_protocols_are_refused_and_counted() {
    let a = Member::start(identity(1), patient()).await;
    for bytes in [&b"GET / HTTP/1.1\r\n\r\n"[..], &[0; 100], &[0xff; 10_000]] {
        let mut stream = TcpStream::connect(a.address).await.unwrap();
        stream.write_all(bytes).await.unwrap();
        let mut answer = Vec::new();
        let _ = stream.read_to_end(&mut answer).await; // the connection may be reset
        if !answer.is_empty() {
            assert!(answer.starts_with(b"bfRL"), "{answer:?}");
        }
    }
    until("all are counted", || {
        a.numbers.of("bifrust_rpc_refused malformed") == 3
    })
    .await;
    // Other nodes can still connect.
    let b = Member::start(identity(2), patient()).await;
    assert!(b.to(&a).call(to(ECHO, "x"), LONG).await.is_ok());
}

#[tokio::test]
async fn a_node_whose_program_is_too_old_is_told_so_until_its_next_start() {
    let a = Member::start(identity(1), patient()).await;
    let old = Member::start(identity(2), patient()).await;
    a.rpc.refuse_too_old(old.id, "upgrade it");
    let refusal = old.rpc.probe(a.address).await.unwrap_err();
    let (reason, text) = (Reason::Version, "upgrade it".to_owned());
    assert_eq!(refusal, Refusal::Theirs { reason, text });

    let mut upgraded = identity(2);
    upgraded.node.incarnation.0 += 1;
    let upgraded = Member::start(upgraded, patient()).await;
    assert!(upgraded.rpc.probe(a.address).await.is_ok());
}
