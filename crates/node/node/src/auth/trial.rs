//! Asks the chain of a listener about credentials that an admin gives, and reports the answer of each method.

mod for_tenant;

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::UNIX_EPOCH;

use bifrust_api::TestAuth;
use bifrust_api::types::{AuthTest, AuthTestReport, MethodAnswer, MethodResult};
use bifrust_model::{ClientId, ClientInfo, Protocol, Qos, TenantName, Topic, TopicFilter};
use bifrust_mqtt::{ChainAnswer, Grant, Habits, Listener, Services};
use bifrust_mqtt_codec::UserProperties;
use bifrust_plugin_api::{
    Action, Answer, AuthRequest, Credentials, Exchanged, Granted, PeerCertificate, PeerTls,
};
use bifrust_providers::binding::why_placeholders_fail;

use super::chain::{Attempt, ListenerChain, Owner};

/// The client identifier of a trial that names none.
const CLIENT_ID: &str = "auth-test";

/// `listeners` have the addresses that they are bound to.
pub(crate) fn tester(
    listeners: Vec<(Listener, Arc<ListenerChain>)>,
    services: Services,
) -> Box<TestAuth> {
    let services = Arc::new(services);
    Box::new(move |test, only| {
        let mut usable = listeners
            .iter()
            .filter(|(it, _)| only.as_ref().is_none_or(|own| for_tenant::may_use(it, own)));
        let ports: Vec<_> = usable.clone().map(|(it, _)| it.address.port()).collect();
        let is_meant =
            |(it, _): &&(Listener, _)| test.port.is_none_or(|port| it.address.port() == port);
        let (listener, chain) = usable.find(is_meant).ok_or_else(|| {
            format!("this node has no such listener; its ports for clients are {ports:?}")
        })?;
        let client_id = ClientId::new(test.client_id.as_deref().unwrap_or(CLIENT_ID));
        let client_id = client_id.map_err(|error| error.to_string())?;
        if let Some(own) = &only {
            for_tenant::check(&test, listener, own)?;
        }
        let request = request(&test, listener, &client_id)?;
        let asked = Asked::of(&test, listener.habits, client_id)?;
        let attempt = chain.attempt(
            request,
            UserProperties::new(),
            None,
            None,
            &services.registry,
        );
        let name = match &only {
            None => chain.listener.to_string(),
            Some(own) if attempt.claimed_tenant() == own => for_tenant::name_of(listener),
            Some(own) => return Err(for_tenant::not_own(own)),
        };
        let services = services.clone();
        Ok(Box::pin(report(name, attempt, services, asked, only)))
    })
}

/// What a trial asks of the client's rules, as a connection would ask it.
struct Asked {
    topic: Option<Topic>,
    filter: Option<TopicFilter>,
    habits: Habits,
    client_id: ClientId,
    /// Whether the admin has named the client id.
    is_id_given: bool,
}

impl Asked {
    fn of(test: &AuthTest, habits: Habits, client_id: ClientId) -> Result<Self, String> {
        let topic = test.publish.as_deref().map(|it| Topic::new(it.into()));
        let filter = test
            .subscribe
            .as_deref()
            .map(|it| TopicFilter::new(habits.filter(it.into())));
        Ok(Self {
            topic: topic
                .transpose()
                .map_err(|error| format!("publish: {error}"))?,
            filter: filter
                .transpose()
                .map_err(|error| format!("subscribe: {error}"))?,
            habits,
            client_id,
            is_id_given: test.client_id.is_some(),
        })
    }

    /// The client that the credentials make, or why the broker would refuse its id. A trial without an id takes one that
    /// the credentials and the bindings allow.
    fn identify(
        &self,
        services: &Services,
        granted: &Granted,
        grant: Option<&Grant>,
    ) -> Result<Arc<ClientInfo>, &'static str> {
        let mut client = ClientInfo::new(
            granted.tenant.clone(),
            granted.user.clone(),
            self.client_id.clone(),
            Some((Ipv4Addr::LOCALHOST, 0).into()),
            Protocol::V5,
        );
        let named = if self.habits.user_as_client_id {
            (granted.user.as_deref()).and_then(|user| ClientId::new(user).ok())
        } else if self.is_id_given {
            Some(self.client_id.clone())
        } else {
            grant.and_then(|it| it.client_id.clone())
        };
        if let Some(id) = named {
            if !services.accepts_client_id(granted, grant, &id) {
                return Err("the user may not use this client identifier");
            }
            client.client = id;
        } else if let Some(own) = services.bound_id(&client, grant)
            && let Ok(id) =
                ClientId::new(&own).or_else(|_| ClientId::new(&format!("{own}/{CLIENT_ID}")))
        {
            client.client = id;
        }
        match services.why_id_is_foreign(&client, grant) {
            Some(why) => Err(why),
            None => Ok(Arc::new(client)),
        }
    }
}

/// A host name as a handshake reports it.
fn requested(host: &str) -> String {
    host.trim_end_matches('.').to_ascii_lowercase()
}

fn request(
    test: &AuthTest,
    listener: &Listener,
    client_id: &ClientId,
) -> Result<AuthRequest, String> {
    if !listener.kind.has_tls() && (test.host.is_some() || test.common_name.is_some()) {
        return Err(
            "only a listener with TLS gets a host name or a certificate; choose one by its port"
                .to_owned(),
        );
    }
    if let Some(host) = test.host.as_ref().filter(|host| host.contains([':', '/'])) {
        return Err(format!(
            "{host:?} is not a host name; leave out the scheme and the port"
        ));
    }
    let tls = listener.kind.has_tls().then(|| {
        let mut tls = PeerTls::default();
        tls.server_name = test.host.as_deref().map(requested);
        tls.certificate = test.common_name.is_some().then(|| {
            let mut certificate = PeerCertificate::default();
            certificate.common_name = test.common_name.clone();
            certificate
        });
        tls
    });
    let tenant = listener.tenant_of(tls.as_ref());
    let sent = test.user_name.as_deref().filter(|name| !name.is_empty());
    let meant = sent.and_then(|name| listener.habits.user_name(name.into()));
    let credentials = Credentials {
        user_name: meant.map(|name| name.to_string()),
        password: test.password.clone().map(Into::into),
    };
    let peer = (Ipv4Addr::LOCALHOST, 0).into();
    let mut request = AuthRequest::new(credentials, client_id.to_string(), peer, Protocol::V5);
    request.listener_tenant = tenant.map_err(bifrust_mqtt::NoTenant::reason)?;
    request.tls = tls;
    request.methods = listener.auth.clone();
    Ok(request)
}

/// What each method says, and the result of the chain.
async fn ask_methods(attempt: Attempt) -> (Vec<(Owner, MethodAnswer)>, ChainAnswer) {
    let not_asked = |(owner, method): (Owner, String)| {
        let answer = MethodAnswer {
            method,
            answer: MethodResult::NotAsked,
            reason: None,
        };
        (owner, answer)
    };
    let mut methods: Vec<_> = attempt.methods().into_iter().map(not_asked).collect();
    let answer = attempt.run(|step, result, reason| {
        // A tenant's method can have the name of one of the operator.
        let asked = methods
            .iter_mut()
            .filter(|it| it.0 == step.owner() && it.1.method == step.name());
        for (_, method) in asked {
            let reason = reason
                .strip_prefix(&format!("{}: ", step.name()))
                .unwrap_or(reason);
            method.answer = result;
            method.reason = (!reason.is_empty()).then(|| reason.to_owned());
        }
    });
    let answer = answer.await;
    (methods, answer)
}

/// The answers of the methods, and the client if it is accepted. `only` is the tenant of the caller's key, for which a
/// client of another tenant counts as refused.
async fn outcome(
    attempt: Attempt,
    only: Option<TenantName>,
) -> (Vec<MethodAnswer>, Option<Granted>, Option<Grant>) {
    let (methods, answer) = ask_methods(attempt).await;
    let (granted, grant) = match answer {
        Ok(Ok((Exchanged::Granted { granted, .. }, grant)))
            if only.as_ref().is_none_or(|own| *own == granted.tenant) =>
        {
            (Some(granted), grant)
        }
        _ => (None, None),
    };
    let methods = if only.is_some() {
        for_tenant::answers(methods, granted.is_some())
    } else {
        methods.into_iter().map(|(_, answer)| answer).collect()
    };
    (methods, granted, grant)
}

async fn report(
    listener: String,
    attempt: Attempt,
    services: Arc<Services>,
    asked: Asked,
    only: Option<TenantName>,
) -> AuthTestReport {
    let (methods, granted, mut grant) = outcome(attempt, only).await;
    let client = granted.map(|it| asked.identify(&services, &it, grant.as_ref()));
    let refusal = client.as_ref().and_then(|it| it.as_ref().err().copied());
    let client = client.and_then(Result::ok);
    let only_id = grant.as_ref().and_then(|grant| grant.client_id.clone());
    let expires = (grant.as_ref().filter(|_| client.is_some()))
        .and_then(|grant| grant.expires?.duration_since(UNIX_EPOCH).ok());
    let (qos, retain) = (Qos::AtMostOnce, false);
    let (topic, filter) = (
        asked.topic.as_ref().map(Topic::as_str),
        asked.filter.as_ref(),
    );
    let publish = topic.map(|topic| Action::Publish { topic, qos, retain });
    let subscribe = filter.map(|it| Action::Subscribe {
        filter: it.plain(),
        qos,
    });
    let takes_topic = !topic.is_some_and(|it| asked.habits.refuses_topic(it));
    let takes_filter = !filter.is_some_and(|it| asked.habits.refuses_filter(it.as_str()));
    let [publish_reason, subscribe_reason] = [
        publish.filter(|_| takes_topic),
        subscribe.filter(|_| takes_filter),
    ]
    .map(|it| {
        Some(
            services
                .role_verdict(client.as_ref()?, grant.as_ref(), it?)?
                .reason,
        )
    });
    let may_publish = permits(&services, &mut grant, client.as_ref().zip(publish)).await;
    let may_subscribe = permits(&services, &mut grant, client.as_ref().zip(subscribe)).await;
    AuthTestReport {
        publish_reason: with_placeholders(publish_reason, may_publish, client.as_deref()),
        subscribe_reason: with_placeholders(subscribe_reason, may_subscribe, client.as_deref()),
        listener,
        methods,
        accepted: client.is_some(),
        refusal: refusal.map(str::to_owned),
        tenant: client.as_ref().map(|client| client.tenant.to_string()),
        user: client
            .as_ref()
            .and_then(|client| Some(client.user.as_deref()?.to_owned())),
        client_id: only_id.map(|id| id.as_str().to_owned()),
        expires_at: expires.map(|since| since.as_secs()),
        may_publish: may_publish.map(|may| may && takes_topic),
        may_subscribe: may_subscribe.map(|may| may && takes_filter),
    }
}

/// Adds to the reason of a denial that placeholders cannot stand for the names of this client.
fn with_placeholders(
    reason: Option<String>,
    may: Option<bool>,
    client: Option<&ClientInfo>,
) -> Option<String> {
    let why = client
        .filter(|_| may == Some(false))
        .and_then(|it| why_placeholders_fail(Some(it.client.as_str()), it.user.as_deref()));
    let parts = reason.into_iter().chain(why.map(str::to_owned));
    parts.reduce(|reason, why| format!("{reason}; {why}"))
}

/// The grant is borrowed mutably because only then may it cross threads.
async fn permits(
    services: &Services,
    grant: &mut Option<Grant>,
    asked: Option<(&Arc<ClientInfo>, Action<'_>)>,
) -> Option<bool> {
    let (client, action) = asked?;
    let answer = services.access(client, grant.as_ref(), action);
    match answer {
        Answer::Now(access) => access.ok(),
        Answer::Later(later) => later.await.ok(),
    }
}
