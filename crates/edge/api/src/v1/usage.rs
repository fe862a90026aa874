//! What tenants use at present, and what metering has recorded.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use axum::body::Body;
use axum::http::header;
use axum::response::{IntoResponse, Response};
use bifrust_formats::paging::Paging;
use bifrust_management::access::caller::Caller;
use bifrust_management::broker::Broker;
use bifrust_management::outage;
use bifrust_model::{TenantName, TenantNumber};
use bifrust_registry::{Kind, Quota, RECORDS_MAX, Record, RecordsWanted, Registry};
use bifrust_text::time;
use bifrust_usage::Level;
use futures_util::{StreamExt as _, stream};
use serde::Deserialize;
use tokio::sync::oneshot;
use utoipa::{IntoParams, ToSchema};

use crate::extract::{Json, OfTenant, Query, Running};
use crate::handler::{Routes, routes};
use crate::problem::Problem;
use crate::types::{CurrentUse, MeteredUse, Page, QuotaUse, Usage, UsageRecord};

pub(super) const HOUR_SECONDS: u64 = 3600;

/// The last hour that RFC 3339 can express: the end of the year 9999.
const HOUR_MAX: u32 = 70_389_527;

/// Maximum number of pages that one request searches for the records of a deleted tenant.
const SEARCHED_PAGES_MAX: usize = 50;

const CSV_HEAD: &str = "tenant,tenant_number,from,to,connects,connection_minutes,messages_in,bytes_in,messages_out,\
                        bytes_out,stored_byte_hours,api_bytes_out,webhook_bytes_out,auth_bytes_out\r\n";

/// Maximum time for a page of records.
const READ_WITHIN: Duration = Duration::from_secs(15);

pub(super) fn routes() -> Routes {
    Routes::new()
        .routes(routes!(get_usage))
        .routes(routes!(list_usage_records))
        .routes(routes!(export_usage_records))
}

/// A period of whole hours in UTC.
#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct Period {
    /// The start, as an RFC 3339 time or a date in UTC. It is rounded down to the hour. Default: the oldest record.
    #[param(example = "2030-01-01")]
    from: Option<String>,
    /// The end, which is not included. It is rounded up to the hour. Default: the end of the present hour.
    #[param(example = "2030-02-01T00:00:00Z")]
    to: Option<String>,
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct OneTenant {
    /// Only the records of this tenant. If none has this name now, those of the deleted ones that had it.
    tenant: Option<String>,
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct Export {
    /// Default: `jsonl`.
    #[param(inline)]
    format: Option<Format>,
}

#[derive(Clone, Copy, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
enum Format {
    Jsonl,
    Csv,
}

/// Show what a tenant uses, beside its quotas, and its metered totals of a period
#[utoipa::path(get, path = "/v1/tenants/{tenant}/usage", tag = "usage", security(("key" = ["viewer"])), params(Period),
    responses((status = 200, description = "The use", body = Usage)))]
async fn get_usage(
    Running(broker): Running,
    OfTenant(name): OfTenant,
    Query(period): Query<Period>,
) -> Result<Json<Usage>, Problem> {
    let registry = &broker.services.registry;
    let all = period.wanted()?;
    let tenant = number_of(registry, &name).map_err(|_| {
        Problem::not_found(format!(
            "there is no tenant {name}; if it was deleted, `bifrust usage export --tenant {name}` prints its records"
        ))
    })?;
    let (mut metered, mut from) = (MeteredUse::default(), period.from.map(|_| all.first.0));
    let mut next = Some(RecordsWanted {
        tenant: Some(tenant),
        ..all
    });
    while let Some(wanted) = next {
        let page = read(registry, wanted).await?;
        next = wanted.after(&page);
        from = from.or_else(|| Some(page.first()?.0));
        page.iter().for_each(|(_, used)| metered.add(&used.metered));
    }
    metered.from = time_of(from.unwrap_or_else(|| all.until.saturating_sub(1)));
    metered.to = time_of(all.until);
    let levels = broker.services.account_with_totals(tenant).await.total();
    let of = |level| levels.amount(level);
    let quota_use = |(quota, limit): (Quota, u64)| QuotaUse {
        name: quota.name().to_owned(),
        unit: quota.unit().name().to_owned(),
        limit,
        used: Level::of(quota).map(of).or_else(|| {
            Some(registry.count(tenant, Kind::all().find(|it| it.quota() == Some(quota))?))
        }),
    };
    Ok(Json(Usage {
        tenant: name.to_string(),
        current: CurrentUse::of(&levels),
        quotas: registry.limits(tenant).iter().map(quota_use).collect(),
        metered,
    }))
}

/// List metering records
///
/// There is one record for each tenant and hour with any use, ordered by hour. Records of deleted tenants are included.
#[utoipa::path(get, path = "/v1/usage/records", tag = "usage", security(("key" = ["viewer", "filtered"])),
    params(Period, OneTenant, Paging),
    responses((status = 200, description = "A page of records", body = Page<UsageRecord>)))]
async fn list_usage_records(
    Running(broker): Running,
    caller: Caller,
    Query(period): Query<Period>,
    Query(one): Query<OneTenant>,
    Query(paging): Query<Paging>,
) -> Result<Json<Page<UsageRecord>>, Problem> {
    let registry = &broker.services.registry;
    let mut wanted = period.wanted()?;
    wanted.limit = u32::try_from(paging.limit()?).map_or(RECORDS_MAX, |it| it.min(RECORDS_MAX));
    if let Some(after) = &paging.after {
        let (hour, tenant) = after.split_once('-').unwrap_or_default();
        let first = hour.parse().ok().zip(tenant.parse().ok().map(TenantNumber));
        let first =
            first.ok_or_else(|| Problem::invalid("after must be `next` of the previous page"))?;
        wanted.first = first.max(wanted.first);
    }
    let selection = one.select(&broker, caller).await?;
    let (page, next) = selection.read(registry, wanted).await?;
    if paging.after.is_none() {
        selection.check_found(&page, next)?;
    }
    let next = next.map(|next| next.first);
    Ok(Json(Page {
        items: page.into_iter().map(record_of).collect(),
        next: next.map(|(hour, tenant)| format!("{hour}-{}", tenant.0)),
    }))
}

/// Export metering records as JSON lines or CSV
///
/// Each line is a record as in the list; CSV begins with a line of names. If a later part cannot be read, the response breaks off with an error.
#[utoipa::path(get, path = "/v1/usage/export", tag = "usage", security(("key" = ["viewer", "filtered"])),
    params(Period, OneTenant, Export),
    responses((status = 200, description = "One record per line",
        content((String = "application/jsonl"), (String = "text/csv")))))]
async fn export_usage_records(
    Running(broker): Running,
    caller: Caller,
    Query(period): Query<Period>,
    Query(one): Query<OneTenant>,
    Query(export): Query<Export>,
) -> Result<Response, Problem> {
    let registry = broker.services.registry.clone();
    let wanted = period.wanted()?;
    let selection = one.select(&broker, caller).await?;
    // Read before the response begins, so that the usual failures get a problem document.
    let (page, next) = selection.read(&registry, wanted).await?;
    selection.check_found(&page, next)?;
    let format = export.format.unwrap_or(Format::Jsonl);
    let (media_type, head) = match format {
        Format::Jsonl => ("application/jsonl", ""),
        Format::Csv => ("text/csv", CSV_HEAD),
    };
    let first = head.to_owned() + &lines(page, format);
    let rest = stream::try_unfold(
        (registry, selection, next),
        move |(registry, selection, wanted)| async move {
            let Some(wanted) = wanted else {
                return Ok(None);
            };
            match selection.read(&registry, wanted).await {
                Ok((page, next)) => Ok(Some((lines(page, format), (registry, selection, next)))),
                Err(problem) => Err(std::io::Error::other(problem.detail)),
            }
        },
    );
    let body = Body::from_stream(stream::iter([Ok(first)]).chain(rest));
    Ok(([(header::CONTENT_TYPE, media_type)], body).into_response())
}

fn lines(page: Vec<Record>, format: Format) -> String {
    let line = |record: UsageRecord| match format {
        Format::Jsonl => serde_json::to_string(&record).unwrap_or_default() + "\n",
        Format::Csv => csv_line(&record),
    };
    page.into_iter().map(record_of).map(line).collect()
}

/// No field needs quotes, and a spreadsheet takes none for a formula: the only text is the name of a tenant, which begins
/// with a letter or digit, and has no comma.
fn csv_line(record: &UsageRecord) -> String {
    let used = &record.metered;
    format!(
        "{},{},{},{},{},{},{},{},{},{},{},{},{},{}\r\n",
        record.tenant,
        record.tenant_number,
        used.from,
        used.to,
        used.connects,
        used.connection_minutes,
        used.messages_in,
        used.bytes_in,
        used.messages_out,
        used.bytes_out,
        used.stored_byte_hours,
        used.api_bytes_out,
        used.webhook_bytes_out,
        used.auth_bytes_out,
    )
}

/// Whose records a request asks for.
enum Selection {
    All,
    Existing(TenantNumber),
    /// The registry has forgotten the numbers of this name, but the records have it.
    Deleted(TenantName),
}

impl Selection {
    /// A page of records, and how to go on after it.
    async fn read(
        &self,
        registry: &Registry,
        mut wanted: RecordsWanted,
    ) -> Result<(Vec<Record>, Option<RecordsWanted>), Problem> {
        let Self::Deleted(name) = self else {
            if let Self::Existing(number) = self {
                wanted.tenant = Some(*number);
            }
            let page = read(registry, wanted).await?;
            let next = wanted.after(&page);
            return Ok((page, next));
        };
        let mut found = Vec::new();
        let mut next = Some(RecordsWanted {
            limit: RECORDS_MAX,
            ..wanted
        });
        for _ in 0..SEARCHED_PAGES_MAX {
            let Some(part) = next else { break };
            let page = read(registry, part).await?;
            next = part.after(&page);
            found.extend(page.into_iter().filter(|(_, used)| used.name == *name));
            if found.len() >= wanted.limit as usize {
                found.truncate(wanted.limit as usize);
                next = wanted.after(&found);
                break;
            }
        }
        Ok((found, next))
    }

    /// Fails for a name that has neither a tenant nor any record, given the first page.
    fn check_found(&self, page: &[Record], next: Option<RecordsWanted>) -> Result<(), Problem> {
        match self {
            Self::Deleted(name) if page.is_empty() && next.is_none() => Err(Problem::not_found(
                format!("there is no tenant {name}, and no record of a deleted one in this period"),
            )),
            _ => Ok(()),
        }
    }
}

pub(super) async fn read(
    registry: &Registry,
    wanted: RecordsWanted,
) -> Result<Vec<Record>, Problem> {
    let (tell, told) = oneshot::channel();
    registry.records(wanted, Box::new(|result| drop(tell.send(result))));
    match outage::wait(outage::REGISTRY, READ_WITHIN, told).await {
        Some(Ok(result)) => result.map_err(|error| Problem::unavailable(error.to_string())),
        _ => Err(Problem::unavailable("the registry did not answer in time")),
    }
}

pub(super) fn number_of(registry: &Registry, name: &TenantName) -> Result<TenantNumber, Problem> {
    let tenant = registry.known(name).map(|tenant| tenant.number);
    tenant.ok_or_else(|| Problem::not_found(format!("there is no tenant {name}")))
}

impl OneTenant {
    /// The tenant that the request or its key names.
    async fn select(self, broker: &Broker, caller: Caller) -> Result<Selection, Problem> {
        let asked = self.tenant.as_deref().map(TenantName::new).transpose();
        let asked = asked.map_err(|error| Problem::invalid(error.to_string()))?;
        if let (Some(own), Some(asked)) = (&caller.tenant, &asked)
            && own != asked
        {
            return Err(Problem::forbidden(format!(
                "the key is only for the tenant {own}"
            )));
        }
        Ok(match (caller.tenant, asked) {
            // A key never sees an earlier tenant of the same name.
            (Some(own), _) => Selection::Existing(number_of(&broker.services.registry, &own)?),
            (None, Some(name)) => match broker.find_tenant(&name).await? {
                Some(tenant) => Selection::Existing(tenant.number),
                None => Selection::Deleted(name),
            },
            (None, None) => Selection::All,
        })
    }
}

impl Period {
    fn wanted(&self) -> Result<RecordsWanted, Problem> {
        let from = self.from.as_deref().map(|text| parse("from", text));
        let to = self.to.as_deref().map(|text| parse("to", text));
        let (from, to) = (from.transpose()?, to.transpose()?);
        if from.zip(to).is_some_and(|(from, to)| from > to) {
            return Err(Problem::invalid("from is later than to"));
        }
        let hour = |hours| u32::try_from(hours).map_or(HOUR_MAX, |hour: u32| hour.min(HOUR_MAX));
        let now = SystemTime::now().duration_since(UNIX_EPOCH);
        let to = to.unwrap_or_else(|| now.unwrap_or_default().as_secs() + 1);
        let first = hour(from.unwrap_or(0) / HOUR_SECONDS);
        Ok(RecordsWanted {
            first: (first, TenantNumber(0)),
            until: hour(to.div_ceil(HOUR_SECONDS)).max(first),
            tenant: None,
            limit: RECORDS_MAX,
        })
    }
}

/// Seconds since 1970.
fn parse(name: &str, text: &str) -> Result<u64, Problem> {
    let since = time::parse_since_1970(text);
    (since.map(|it| it.as_secs())).map_err(|error| Problem::invalid(format!("{name}: {error}")))
}

fn time_of(hour: u32) -> String {
    let seconds = u64::from(hour.min(HOUR_MAX)) * HOUR_SECONDS;
    time::format_seconds(time::from_seconds(seconds))
}

fn record_of((hour, used): Record) -> UsageRecord {
    let mut metered = MeteredUse {
        from: time_of(hour),
        to: time_of(hour.saturating_add(1)),
        ..MeteredUse::default()
    };
    metered.add(&used.metered);
    UsageRecord {
        tenant: used.name.to_string(),
        tenant_number: used.number.0,
        metered,
    }
}
