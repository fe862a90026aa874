//! A short connection that restarts the expiry of a session, and leaves its messages unacknowledged.

use std::time::{Duration, Instant};

use tokio::time::timeout;

use super::CLOSE_WITHIN;
use super::failure::Failure;
use super::session::{Role, Session};
use super::socket::Socket;
use crate::config::Broker;
use crate::status::Notice;

const CONNACK_WITHIN: Duration = Duration::from_secs(10);

/// What the broker has said about the session.
pub(crate) struct Renewal {
    pub(crate) is_present: bool,
    /// Whether the session has lost messages. The broker says so only once.
    pub(crate) is_marked: bool,
    /// `None` if the broker announces no limit.
    pub(crate) expiry_seconds: Option<u32>,
}

/// Tries each address of the broker once. A missing session stays missing.
pub(crate) async fn renew_session(broker: &Broker, client_id: &str) -> Result<Renewal, String> {
    let role = Role {
        client_id: client_id.to_owned(),
        receive_max: 1,
        reads_queue: true,
        ..Role::default()
    };
    let mut why = String::new();
    for endpoint in &broker.endpoints {
        let session = Session::new(broker, role.clone(), Instant::now());
        let renewing = async { renew(Socket::open(endpoint).await?, session).await };
        match Box::pin(renewing).await {
            Ok(renewal) => return Ok(renewal),
            Err(failure) => why = format!("{}: {}", endpoint.url, failure.why),
        }
    }
    Err(why)
}

async fn renew(mut socket: Socket, mut session: Session) -> Result<Renewal, Failure> {
    session.begin(Instant::now());
    socket.send(session.output(Instant::now()))?;
    let connecting = async {
        while session.connected_at().is_none() {
            socket.exchange(true).await?;
            session.read(&mut socket.input, Instant::now())?;
        }
        Ok(())
    };
    let late = |_| Err(Failure::new("the broker does not answer CONNECT"));
    timeout(CONNACK_WITHIN, connecting)
        .await
        .unwrap_or_else(late)?;
    let renewal = Renewal {
        is_present: session.is_session_present(),
        is_marked: session.notices.contains(&Notice::SessionMarked),
        expiry_seconds: session.expiry_seconds(),
    };
    session.ends_session = !renewal.is_present;
    let _ = timeout(CLOSE_WITHIN, socket.finish(session.disconnect())).await; // The session is renewed either way.
    Ok(renewal)
}
