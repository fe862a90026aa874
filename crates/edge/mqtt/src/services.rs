//! The services that connections use.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::SystemTime;

use bifrust_dist::{Dist, Matched};
use bifrust_inbox::Inbox;
use bifrust_model::{
    ClientInfo, Event, EventKind, Message, NodeRef, Qos, TenantName, TenantNumber, TopicFilter,
};
use bifrust_plugin_api::{
    Access, Action, Answer, Auth, Balancer, Events, Meters, Quotas, Redirect,
};
use bifrust_registry::{NodeLease, Quota, Registry};
use bifrust_retain::Retain;
use bifrust_session_dict::Dict;
use bifrust_usage::{Exceeded, Level, Usage};
use tokio::sync::oneshot;

use crate::chain::{Grant, NO_RULE, RoleVerdict};
use crate::diagnosis::Diagnosis;
use crate::drain::Drain;
use crate::exports::{Activity, Exports};
use crate::join_rules::JoinRules;
use crate::others::OtherNodes;
use crate::pressure::MemoryPressure;
use crate::publication::{is_bridge_state, is_kept};
use crate::session::Session;
use crate::user_connections::UserConnections;

/// What the rules of the broker's own users say beyond [`Auth::access`]. No method may block.
pub trait Acls: Send + Sync {
    /// Whether each message to the client is checked, in addition to the check of its SUBSCRIBE.
    fn has_acl(&self, client: &ClientInfo) -> bool;

    /// Whether the client may receive a message with this topic.
    fn may_receive(&self, client: &ClientInfo, topic: &str) -> bool;

    /// [`Permissions::lacks_direction`](crate::Permissions::lacks_direction) for the rules of the client's user.
    fn lacks_direction(&self, client: &ClientInfo, action: Action<'_>) -> bool;

    /// [`Permissions::role_verdict`](crate::Permissions::role_verdict) for the roles of the client's user.
    fn role_verdict(&self, client: &ClientInfo, action: Action<'_>) -> Option<RoleVerdict>;

    /// [`Permissions::binds_client_id`](crate::Permissions::binds_client_id) for the client's user and its roles.
    fn binds_client_id(&self, _client: &ClientInfo) -> bool {
        false
    }

    /// Whether the tenant has this user, and its client ids are bound to its name. No other user may have those ids.
    fn has_bound_user(&self, _tenant: &bifrust_model::TenantName, _user: &str) -> bool {
        false
    }

    /// [`Permissions::has_role`](crate::Permissions::has_role) for the client's user.
    fn has_role(&self, _client: &ClientInfo, _role: &str) -> bool {
        false
    }

    /// The client has connected.
    fn note_login(&self, _client: &ClientInfo) {}

    /// If the client has logged in with the password that its user had before the latest change, its connection counts as long
    /// as it holds the result.
    fn count_old_password(&self, _client: &ClientInfo) -> Option<Arc<()>> {
        None
    }
}

/// The clients that are neither accepted nor kept connected. No method may block.
pub trait Bans: Send + Sync {
    /// Increases when a ban is added.
    fn version(&self) -> u64;

    /// Whether a ban for all tenants covers the address.
    fn covers_address(&self, address: IpAddr, now: SystemTime) -> bool;

    /// Whether any ban covers the client.
    fn covers(&self, client: &ClientInfo, now: SystemTime) -> bool;

    /// Whether the tenant or a listener has revoked one of these [certificates](crate::Permissions::certificates), other than for its renewal.
    fn has_withdrawn(&self, tenant: &bifrust_model::TenantName, certificates: &[u128]) -> bool;
}

/// Handles of all services.
#[derive(Clone)]
pub struct Services {
    /// Authentication and permissions.
    pub auth: Arc<dyn Auth>,
    /// The ACLs of users; `None` if no user can have one.
    pub acls: Option<Arc<dyn Acls>>,
    /// The bans; `None` if there can be none.
    pub bans: Option<Arc<dyn Bans>>,
    /// Who may join groups.
    pub join_rules: JoinRules,
    /// The connections of users whose number is limited.
    pub user_connections: UserConnections,
    /// Decides which clients should use another server.
    pub balancer: Arc<dyn Balancer>,
    /// Quotas that a plugin adds to those of the registry.
    pub quotas: Arc<dyn Quotas>,
    /// What tenants use, and their limits.
    pub usage: Usage,
    /// Tenants and their settings.
    pub registry: Registry,
    /// Connected sessions.
    pub dict: Dict,
    /// Routes.
    pub dist: Dist,
    /// Persistent sessions and wills.
    pub inbox: Inbox,
    /// Retained messages.
    pub retain: Retain,
    /// Wall-clock time and stamps.
    pub clock: bifrust_kv::Clock,
    /// Where events are reported.
    pub events: Events,
    /// Where activities and spans are reported.
    pub exports: Exports,
    /// Traces, and the history of recent trouble.
    pub diagnosis: Diagnosis,
    /// Where metrics are registered.
    pub meters: Arc<dyn Meters>,
    /// This node and its current incarnation.
    pub node: NodeRef,
    /// The nodes that share their data with this one; `None` if it is on its own.
    pub others: Option<Arc<dyn OtherNodes>>,
    /// Whether this node may serve clients.
    pub lease: Arc<dyn NodeLease>,
    /// Whether it moves its clients to other nodes.
    pub drain: Drain,
    /// What this node refuses for lack of memory.
    pub memory: MemoryPressure,
    /// The only tenant that gets the `$SYS` topics; `None` if they are turned off.
    pub sys_tenant: Option<TenantName>,
}

impl Services {
    /// Why a node without its lease serves no clients.
    pub(crate) fn why_not_serving(&self) -> &'static str {
        if self.lease.is_halted() {
            "this node serves no clients until it has restarted, because its cluster is being recovered"
        } else {
            "this node serves no clients, because it was cut off from its cluster or stood still"
        }
    }

    /// Why a topic or a filter below `$SYS/` gets no message in this tenant; `None` for all other cases. Tenants read the
    /// text, so the text does not say whether another tenant gets these topics.
    pub fn why_sys_is_silent(&self, tenant: &TenantName, topic: &str) -> Option<&'static str> {
        // No config makes the state of a bridge arrive.
        let is_sys = topic.starts_with("$SYS/") && !is_bridge_state(topic);
        (is_sys && self.sys_tenant.as_ref() != Some(tenant)).then_some(
            "$SYS/ has no messages in this tenant, because the config key sys.tenant does not name the tenant",
        )
    }

    /// Whether a client may perform the action: by its grant, or else by the permissions of its user.
    #[inline]
    pub fn access(
        &self,
        client: &Arc<ClientInfo>,
        grant: Option<&Grant>,
        action: Action<'_>,
    ) -> Answer<Access> {
        match grant {
            Some(grant) => grant.permissions.access(client, action),
            None => self.auth.access(client, action),
        }
    }

    /// [`Self::access`] for a connected client.
    #[inline]
    pub(crate) fn session_access(&self, session: &Session, action: Action<'_>) -> Answer<Access> {
        self.access(&session.client, session.grant(), action)
    }

    /// Whether the join rule of a group lets a client subscribe with this QoS. True for a filter without such a rule.
    pub fn may_join(
        &self,
        client: &ClientInfo,
        grant: Option<&Grant>,
        filter: &TopicFilter,
        qos: Qos,
    ) -> bool {
        let has_role = |role: &str| match grant {
            Some(grant) => grant.permissions.has_role(role),
            None => self
                .acls
                .as_ref()
                .is_some_and(|it| it.has_role(client, role)),
        };
        let rule = self.join_rules.of(&client.tenant, filter);
        rule.is_none_or(|rule| rule.admits(client.user.as_deref(), has_role, qos))
    }

    /// Whether a subscription has a QoS that its group accepts. A member with QoS 0 acknowledges nothing, so it could
    /// empty the queue of a declared group.
    pub(crate) fn has_qos_for_group(
        &self,
        tenant: TenantNumber,
        filter: &TopicFilter,
        qos: Qos,
    ) -> Answer<Access> {
        if qos > Qos::AtMostOnce || !filter.is_shared() {
            return Answer::Now(Ok(true));
        }
        let (tell, mut told) = oneshot::channel();
        let done = move |is_declared: bool| drop(tell.send(Ok(!is_declared)));
        self.dist.find_declared(tenant, filter, Box::new(done));
        match told.try_recv() {
            Ok(access) => Answer::Now(access),
            // A member that passes for lack of an answer still gets no loan.
            Err(_) => Answer::Later(Box::pin(async move { told.await.unwrap_or(Ok(true)) })),
        }
    }

    /// [`Self::may_join`] for a connected client.
    pub(crate) fn session_may_join(
        &self,
        session: &Session,
        filter: &TopicFilter,
        qos: Qos,
    ) -> bool {
        self.may_join(&session.client, session.grant(), filter, qos)
    }

    /// Why the action is refused, if the grant, or else the client's user, has no rule at all for its direction.
    #[cold]
    pub(crate) fn missing_rule(
        &self,
        client: &ClientInfo,
        grant: Option<&Grant>,
        action: Action<'_>,
    ) -> Option<&'static str> {
        let is_missing = match grant {
            Some(grant) => grant.permissions.lacks_direction(action),
            None => self.acls.as_ref()?.lacks_direction(client, action),
        };
        is_missing.then_some(NO_RULE[usize::from(matches!(action, Action::Subscribe { .. }))])
    }

    /// What the topic roles of the grant, or else of the client's user, say about an action; `None` if no role applies and
    /// the client has rules of its own.
    pub fn role_verdict(
        &self,
        client: &ClientInfo,
        grant: Option<&Grant>,
        action: Action<'_>,
    ) -> Option<RoleVerdict> {
        if let Some(why) = self.missing_rule(client, grant, action) {
            return Some(RoleVerdict {
                is_allowed: false,
                reason: why.to_owned(),
            });
        }
        match grant {
            Some(grant) => grant.permissions.role_verdict(client, action),
            None => self.acls.as_ref()?.role_verdict(client, action),
        }
    }

    /// Records the origin of a message that no shard has accepted, if its tenant wants that.
    pub(crate) fn record_origin(
        &self,
        tenant: TenantNumber,
        message: &mut Message,
        user: Option<&str>,
    ) {
        if self.registry.records_origin(tenant) {
            crate::origin::record(message, user, self.clock.wall_ms(), fastrand::u64(..));
        }
    }

    /// Another node for a client of a listener, as far as the nodes state addresses for clients.
    pub(crate) fn other_server(&self, listener: u16, spread: u32) -> Redirect {
        let others = self.others.as_ref();
        Redirect {
            is_permanent: false,
            reference: others.and_then(|others| others.server(listener, spread)),
        }
    }

    /// Reports an activity. Creates the event only if there is a receiver.
    pub(crate) fn report(
        &self,
        activity: Activity<'_>,
        epoch: Option<u64>,
        event: impl FnOnce() -> Event,
    ) {
        if let Some(sink) = &self.exports.activities {
            sink.accept(activity, epoch, &event());
        }
    }

    /// Reports that one subscription of a client was added or removed.
    pub(crate) fn report_filter(
        &self,
        activity: Activity<'_>,
        client: &Arc<ClientInfo>,
        epoch: Option<u64>,
        detail: &str,
    ) {
        let kind = if matches!(activity, Activity::Subscribed(..)) {
            EventKind::SubAcked
        } else {
            EventKind::UnsubAcked
        };
        self.report(activity, epoch, || {
            let event = Event::new(kind, self.clock.event_stamp());
            event.client(client).detail(detail)
        });
    }

    /// Refuses a message of QoS 1 or 2 before it is routed, if a persistent session would store it and the queues of
    /// the tenant have no room.
    pub fn check_session_space(
        &self,
        tenant: TenantNumber,
        message: &Message,
        matched: &Matched,
    ) -> Result<(), Exceeded> {
        let space = Quota::TotalPersistentSessionSpaceBytes;
        let Some(limit) = self.usage.limits(tenant).and_then(|it| it.get(space)) else {
            return Ok(());
        };
        let picks = matched.pick_members(message, message.stamp.0, usize::MAX);
        let account = self.usage.account(tenant);
        if is_kept(matched, &picks) && !account.has_room(Level::QueuedBytes, 1, limit) {
            return Err(self.usage.exceeded(space));
        }
        Ok(())
    }
}
