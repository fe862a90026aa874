//! The operations on hosts, authorities, methods, chains, sinks, bans, topic roles and join rules. All kinds share
//! their handlers.

pub(super) mod changing;
pub(super) mod key_files;
pub(super) mod revoking;
pub(super) mod showing;

use axum::Extension;
use axum::http::StatusCode;
use bifrust_formats::paging::Paging;
use bifrust_management::access::caller::Caller;
use bifrust_objects::fields::{
    AuthorityFields, BanFields, ChainFields, HostFields, JoinRuleFields, MethodFields, SinkFields,
    TopicRoleFields,
};
use bifrust_objects::{Fields, check_name, proof_name};
use bifrust_registry::{Kind, Target};
use serde::Deserialize;
use utoipa::IntoParams;

use crate::budget::Turns;
use crate::extract::{Json, OfTenant, Path, Query, Running};
use crate::handler::{Routes, routes};
use crate::problem::Problem;
use crate::types::{Page, ProofName, Reencrypted, RightsEffect, TenantObject};

/// One object is checked at a time, so that tenants cannot take more than one core from the connections.
static CHECKING: Turns = Turns::new("check an object");

pub(super) fn routes() -> Routes {
    Routes::new()
        .routes(routes!(list_hosts))
        .routes(routes!(get_host, put_host, delete_host))
        .routes(routes!(list_authorities))
        .routes(routes!(get_authority, put_authority, delete_authority))
        .routes(routes!(list_methods))
        .routes(routes!(get_method, put_method, delete_method))
        .routes(routes!(list_sinks))
        .routes(routes!(get_sink, put_sink, delete_sink))
        .routes(routes!(list_bans))
        .routes(routes!(get_ban, put_ban, delete_ban))
        .routes(routes!(list_global_bans))
        .routes(routes!(get_global_ban, put_global_ban, delete_global_ban))
        .routes(routes!(list_roles))
        .routes(routes!(get_role, put_role, delete_role))
        .routes(routes!(preview_role))
        .routes(routes!(list_join_rules))
        .routes(routes!(get_join_rule, put_join_rule, delete_join_rule))
        .routes(routes!(preview_join_rule))
        .routes(routes!(get_chain, put_chain, delete_chain))
        .routes(routes!(get_proof_name))
        .routes(routes!(reencrypt_secrets))
}

/// The tenant in the path; `None` for the bans of the operator.
type Owner = Option<Extension<OfTenant>>;

#[derive(Deserialize)]
struct Named {
    name: String,
}

impl Named {
    fn target(&self, owner: Owner, kind: Kind) -> Result<Target, Problem> {
        let name = check_name(kind, &self.name).map_err(Problem::invalid)?;
        Ok(Target {
            tenant: owner.map(|it| it.0.0),
            kind,
            name,
        })
    }
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct Ending {
    /// Also end the persistent sessions of the banned clients, or of all revoked certificates. The answer takes at least 2 s.
    /// After 503 or no answer, the object may be stored while sessions remain; repeat the request.
    #[serde(default)]
    end_sessions: bool,
}

/// Defines the four operations of a kind.
macro_rules! operations {
    ($kind:ident, $fields:ident, $all:tt, $one:tt, $example:tt,
     $(#$list_doc:tt)+ $list:ident, $(#$get_doc:tt)+ $get:ident, $(#$put_doc:tt)+ $put:ident $(($query:ident))?,
     $(#$delete_doc:tt)+ $delete:ident $deleters:tt) => {
        $(#$list_doc)+
        #[utoipa::path(get, path = $all, tag = "objects", security(("key" = ["viewer"])), params(Paging),
            responses((status = 200, description = "The objects by name", body = Page<TenantObject>)))]
        async fn $list(
            Running(broker): Running,
            owner: Owner,
            Query(paging): Query<Paging>,
        ) -> Result<Json<Page<TenantObject>>, Problem> {
            showing::page(&broker, owner.map(|it| it.0.0), Kind::$kind, &paging).await.map(Json)
        }

        $(#$get_doc)+
        #[utoipa::path(get, path = $one, tag = "objects", security(("key" = ["viewer"])),
            params(("name" = String, Path, description = "Its name.", example = $example)),
            responses((status = 200, description = "The object", body = TenantObject)))]
        async fn $get(
            Running(broker): Running,
            owner: Owner,
            Path(named): Path<Named>,
        ) -> Result<Json<TenantObject>, Problem> {
            showing::one(&broker, named.target(owner, Kind::$kind)?).await.map(Json)
        }

        $(#$put_doc)+
        #[utoipa::path(put, path = $one, tag = "objects", security(("key" = ["admin"])), request_body = $fields,
            params(("name" = String, Path, description = "Its name.", example = $example) $(, $query)?),
            responses((status = 200, description = "The changed object", body = TenantObject),
                (status = 201, description = "The new object", body = TenantObject)))]
        async fn $put(
            Running(broker): Running,
            caller: Caller,
            owner: Owner,
            Path(named): Path<Named>,
            Query(ending): Query<Ending>,
            Json(fields): Json<Fields>,
        ) -> Result<(StatusCode, Json<TenantObject>), Problem> {
            let target = named.target(owner, Kind::$kind)?;
            changing::put(&broker, &caller, target, fields, ending.end_sessions).await
        }

        $(#$delete_doc)+
        #[utoipa::path(delete, path = $one, tag = "objects", security(("key" = $deleters)),
            params(("name" = String, Path, description = "Its name.", example = $example)),
            responses((status = 204, description = "The object was deleted")))]
        async fn $delete(
            Running(broker): Running,
            caller: Caller,
            owner: Owner,
            Path(named): Path<Named>,
        ) -> Result<StatusCode, Problem> {
            changing::delete(&broker, &caller, named.target(owner, Kind::$kind)?).await
        }
    };
}

operations! {
    Host, HostFields, "/v1/tenants/{tenant}/hosts", "/v1/tenants/{tenant}/hosts/{name}", "mqtt.acme.example",
    /// List the hosts of a tenant
    list_hosts,
    /// Show a host
    get_host,
    /// Grant a host name to a tenant, or change its certificate
    ///
    /// Only a key for all tenants can grant a name. Fields that are left out stay as they are, and null removes one.
    put_host,
    /// Take a host name away from a tenant
    delete_host ["admin", "unscoped"]
}

operations! {
    Authority, AuthorityFields, "/v1/tenants/{tenant}/authorities", "/v1/tenants/{tenant}/authorities/{name}", "devices",
    /// List the CAs of a tenant
    list_authorities,
    /// Show a certificate authority
    get_authority,
    /// Register a certificate authority, or change its revocation list or rules
    ///
    /// Devices with a revoked certificate are disconnected. Earlier revocations stay, unless the request removes
    /// `kept_revocations` or `revocation_list`. Fields that are left out stay as they are, and null removes one.
    put_authority(Ending),
    /// Delete a certificate authority, and disconnect its devices
    ///
    /// Its revocations move to another authority of the tenant, or else to the next one that the tenant registers.
    delete_authority ["admin"]
}

operations! {
    Method, MethodFields, "/v1/tenants/{tenant}/methods", "/v1/tenants/{tenant}/methods/{name}", "login",
    /// List the authenticators of a tenant
    list_methods,
    /// Show an authenticator
    get_method,
    /// Create or change an authenticator
    ///
    /// A change disconnects its clients. Fields that are left out stay as they are, and null removes one.
    put_method,
    /// Delete an authenticator, and disconnect its clients
    delete_method ["admin"]
}

operations! {
    Sink, SinkFields, "/v1/tenants/{tenant}/sinks", "/v1/tenants/{tenant}/sinks/{name}", "backend",
    /// List the sinks of a tenant
    list_sinks,
    /// Show an event sink
    get_sink,
    /// Create or change an event sink
    ///
    /// Fields that are left out stay as they are, and null removes one.
    put_sink,
    /// Delete an event sink with the events that wait for it
    delete_sink ["admin"]
}

operations! {
    Ban, BanFields, "/v1/tenants/{tenant}/bans", "/v1/tenants/{tenant}/bans/{name}", "stolen",
    /// List the bans of a tenant
    list_bans,
    /// Show a ban of a tenant
    get_ban,
    /// Create or replace a ban of a tenant
    ///
    /// Matching clients are disconnected. The tenant's expired bans are deleted.
    put_ban(Ending),
    /// Lift a ban of a tenant
    delete_ban ["admin"]
}

operations! {
    Ban, BanFields, "/v1/bans", "/v1/bans/{name}", "scanner",
    /// List the bans for all tenants
    list_global_bans,
    /// Show a ban for all tenants
    get_global_ban,
    /// Create or replace a ban for all tenants
    ///
    /// Matching clients are disconnected. Expired bans for all tenants are deleted.
    put_global_ban(Ending),
    /// Lift a ban for all tenants
    delete_global_ban ["admin"]
}

operations! {
    Role, TopicRoleFields, "/v1/tenants/{tenant}/roles", "/v1/tenants/{tenant}/roles/{name}", "sensors",
    /// List the topic roles of a tenant
    list_roles,
    /// Show a topic role
    get_role,
    /// Create or change a topic role
    ///
    /// The change applies to all users and devices that have the role, also to connected ones: subscriptions that it no
    /// longer allows end. Fields that are left out stay as they are, and null removes one.
    put_role,
    /// Delete a topic role
    ///
    /// A role that a user or an authority names, or that is a default role, cannot be deleted.
    delete_role ["admin"]
}

/// Show what creating or changing a topic role would do to the rights of users
///
/// Changes nothing. The body is that of the change.
#[utoipa::path(post, path = "/v1/tenants/{tenant}/roles/{name}/preview", tag = "objects", security(("key" = ["admin"])),
    params(("name" = String, Path, description = "The name of the role.", example = "sensors")), request_body = TopicRoleFields,
    responses((status = 200, description = "The effect", body = RightsEffect)))]
async fn preview_role(
    Running(broker): Running,
    caller: Caller,
    owner: Owner,
    Path(named): Path<Named>,
    Json(fields): Json<Fields>,
) -> Result<Json<RightsEffect>, Problem> {
    let target = named.target(owner, Kind::Role)?;
    changing::preview(&broker, &caller, target, fields)
        .await
        .map(Json)
}

operations! {
    JoinRule, JoinRuleFields, "/v1/tenants/{tenant}/join-rules", "/v1/tenants/{tenant}/join-rules/{name}", "$share/workers/jobs/#",
    /// List the rules for who may join the groups of a tenant
    list_join_rules,
    /// Show who may join a group
    get_join_rule,
    /// Set who may join a group
    ///
    /// The name is the group's filter, percent-encoded. The group need not be declared, and the rule outlasts its deletion.
    /// The subscriptions of members that the rule excludes become dormant. Fields that are left out stay as they are, and
    /// null removes one.
    put_join_rule,
    /// Let every client join a group whose topic rules allow its filter
    delete_join_rule ["admin"]
}

/// Show which users would gain or lose a group by a change of its join rule
///
/// Changes nothing. Send the body of the change. Null for all fields previews the deletion of the rule.
#[utoipa::path(post, path = "/v1/tenants/{tenant}/join-rules/{name}/preview", tag = "objects", security(("key" = ["admin"])),
    params(("name" = String, Path, description = "The group's filter, percent-encoded.", example = "$share/workers/jobs/#")),
    request_body = JoinRuleFields, responses((status = 200, description = "The effect", body = RightsEffect)))]
async fn preview_join_rule(
    Running(broker): Running,
    caller: Caller,
    owner: Owner,
    Path(named): Path<Named>,
    Json(fields): Json<Fields>,
) -> Result<Json<RightsEffect>, Problem> {
    let target = named.target(owner, Kind::JoinRule)?;
    changing::preview(&broker, &caller, target, fields)
        .await
        .map(Json)
}

fn chain_of(OfTenant(tenant): OfTenant) -> Target {
    Target::new(Some(&tenant), Kind::Chain, "")
}

/// Show the order of a tenant's authenticators
#[utoipa::path(get, path = "/v1/tenants/{tenant}/chain", tag = "objects", security(("key" = ["viewer"])),
    responses((status = 200, description = "The chain", body = TenantObject),
        (status = 404, description = "The tenant has the default order")))]
async fn get_chain(
    Running(broker): Running,
    tenant: OfTenant,
) -> Result<Json<TenantObject>, Problem> {
    showing::one(&broker, chain_of(tenant)).await.map(Json)
}

/// Set the order of a tenant's authenticators
///
/// Clients of the tenant's authorities and methods that it leaves out are disconnected.
#[utoipa::path(put, path = "/v1/tenants/{tenant}/chain", tag = "objects", security(("key" = ["admin"])),
    request_body = ChainFields, responses((status = 200, description = "The changed chain", body = TenantObject),
        (status = 201, description = "The new chain", body = TenantObject)))]
async fn put_chain(
    Running(broker): Running,
    caller: Caller,
    tenant: OfTenant,
    Json(fields): Json<Fields>,
) -> Result<(StatusCode, Json<TenantObject>), Problem> {
    changing::put(&broker, &caller, chain_of(tenant), fields, false).await
}

/// Return to the default order of authenticators
///
/// That is: the tenant's authorities, its JWT methods, the methods of the listener, its HTTP methods.
#[utoipa::path(delete, path = "/v1/tenants/{tenant}/chain", tag = "objects", security(("key" = ["admin"])),
    responses((status = 204, description = "The chain was deleted")))]
async fn delete_chain(
    Running(broker): Running,
    caller: Caller,
    tenant: OfTenant,
) -> Result<StatusCode, Problem> {
    changing::delete(&broker, &caller, chain_of(tenant)).await
}

/// Show the name by which a tenant proves that it has the key of a CA
#[utoipa::path(get, path = "/v1/tenants/{tenant}/proof-name", tag = "objects", security(("key" = ["viewer"])),
    responses((status = 200, description = "The name", body = ProofName)))]
async fn get_proof_name(OfTenant(tenant): OfTenant) -> Json<ProofName> {
    Json(ProofName {
        common_name: proof_name(&tenant),
    })
}

/// Encrypt the secrets of some tenants with the first key of this node
///
/// Repeat it with `next` until that is null. The clients of a method whose secret had another key are disconnected.
#[utoipa::path(post, path = "/v1/secrets/reencrypt", tag = "objects", security(("key" = ["admin"])), params(Paging),
    responses((status = 200, description = "What was changed", body = Reencrypted)))]
async fn reencrypt_secrets(
    Running(broker): Running,
    Query(paging): Query<Paging>,
) -> Result<Json<Reencrypted>, Problem> {
    let after = paging.position(|it| bifrust_model::TenantName::new(it).ok())?;
    broker.read_registry().await?;
    changing::reencrypt(
        &broker,
        &broker
            .services
            .registry
            .tenants(after.as_ref(), paging.limit()?),
    )
    .await
    .map(Json)
}
