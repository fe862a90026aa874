//! Reads and parses the body of a request within its [`Charge`].

use std::sync::Arc;
use std::time::Duration;

use axum::body::{BodyDataStream, HttpBody as _};
use axum::extract::{FromRequest, Request};
use axum::http::{StatusCode, header};
use bifrust_formats::fields::Time;
use bifrust_formats::room::Room;
use bifrust_management::access::caller::Caller;
use bifrust_management::access::holder::Holder;
use bifrust_management::audit::notes::{self, Fields};
use bytes::Bytes;
use futures_util::StreamExt as _;
use serde::de::DeserializeOwned;

use super::Json;
use crate::budget::{Charge, Sizes, Turns, ceiling};
use crate::handler::ApiState;
use crate::problem::Problem;

/// A body counts this many times: for itself, for the texts that are parsed from it, and for the command or message that
/// is made of them.
const COPIES: usize = 3;

/// JSON of this size or more is parsed and written on another thread, because the port's thread also answers probes.
const LARGE_BYTES: usize = 16 << 10;

/// The memory that parsing needs for a list, an object and each further value, besides their texts.
const LIST_BYTES: usize = 192;
const OBJECT_BYTES: usize = 768;
const VALUE_BYTES: usize = 64;

/// Maximum of that memory for a request of a tenant. No valid item of the registry needs as much.
const STRUCTURE_BYTES_MAX: usize = 8 << 20;

/// A larger body, and more memory for JSON values than a tenant gets, have to fit below the node's memory ceiling.
const BUDGETED_BYTES_MAX: usize = 4 << 20;

/// Maximum time between two pieces of a body.
const PIECE_WITHIN: Duration = Duration::from_secs(60);

/// How long the rest of a refused body is read and discarded, for each 8 MiB that the operation takes, and the buffer for
/// that. Many clients do not read a response before they have sent the whole request.
const DISCARD_FOR: Duration = Duration::from_secs(1);
const DISCARD_BYTES: usize = 512 << 10;

static LARGE_JSON: Turns = Turns::new("parse or write large JSON");

/// The bytes of a request's body, at most [`Sizes::body_max`].
pub(crate) struct Body(pub(crate) Bytes);

/// What the guard has attached to a request.
struct Admitted {
    caller: Caller,
    charge: Arc<Charge>,
    body_max: usize,
    room: Room,
}

impl Admitted {
    fn of(request: &Request, room: Room) -> Result<Self, Problem> {
        let extensions = request.extensions();
        let all = || {
            Some(Self {
                caller: extensions.get::<Caller>()?.clone(),
                charge: extensions.get::<Arc<Charge>>()?.clone(),
                body_max: extensions.get::<Sizes>()?.body_max,
                room,
            })
        };
        all().ok_or_else(|| Problem::forbidden("the request is not authenticated"))
    }

    fn within_ceiling(request: &Request, api: &ApiState) -> Result<Self, Problem> {
        let room = (api.broker.get()).map_or_else(Room::unlimited, |it| ceiling::room(&it));
        Self::of(request, room)
    }

    async fn read(&self, request: Request, api: &ApiState) -> Result<Bytes, Problem> {
        let waits_for_leave = request.headers().contains_key(header::EXPECT);
        let declared = declared_length(&request);
        let mut rest = request.into_body().into_data_stream();
        let read = self.collect(&mut rest, declared).await;
        if read.is_err() && !waits_for_leave {
            self.charge.set(DISCARD_BYTES);
            let discard = async { while let Some(Ok(_)) = rest.next().await {} };
            let time = DISCARD_FOR * u32::try_from(self.body_max.div_ceil(8 << 20)).unwrap_or(1);
            let _ = tokio::time::timeout(time, discard).await; // The connection is closed otherwise.
        }
        self.charge.end_transfer();
        let bytes = read?;
        // The caller decides how long the body takes.
        if let Some(broker) = api.broker.get() {
            self.caller
                .confirm(&broker.services.registry, Time::now())?;
        }
        Ok(bytes)
    }

    async fn collect(&self, body: &mut BodyDataStream, declared: usize) -> Result<Bytes, Problem> {
        let mut bytes = Vec::new();
        self.make_room(&mut bytes, declared).await?;
        self.charge.begin_transfer();
        let cut_off = |why: &dyn std::fmt::Display| {
            Problem::invalid(format!("the body has not arrived completely: {why}"))
        };
        loop {
            let next = tokio::time::timeout(PIECE_WITHIN, body.next()).await;
            let Some(piece) = next.map_err(|_| cut_off(&"its sender has stopped"))? else {
                break;
            };
            let piece = piece.map_err(|error| cut_off(&error))?;
            self.make_room(&mut bytes, piece.len()).await?;
            bytes.extend_from_slice(&piece);
        }
        Ok(bytes.into())
    }

    async fn make_room(&self, bytes: &mut Vec<u8>, more: usize) -> Result<(), Problem> {
        let (needed, max) = (bytes.len().saturating_add(more), self.body_max);
        if needed > max {
            let why = format!("the body is larger than {max} bytes, the limit of this operation");
            return Err(Problem::new(StatusCode::PAYLOAD_TOO_LARGE, why));
        }
        if needed > bytes.capacity() {
            let capacity = needed.max(2 * bytes.capacity()).min(max);
            if capacity > BUDGETED_BYTES_MAX {
                self.room.take(capacity).map_err(Problem::unavailable)?;
            }
            (self.charge.reserve((capacity - bytes.capacity()) * COPIES)).await?;
            bytes.reserve_exact(capacity - bytes.len());
        }
        Ok(())
    }

    /// Also returns the fields for the audit record.
    fn parse<T: DeserializeOwned>(&self, bytes: &[u8]) -> Result<(T, Fields), Problem> {
        let structure = structure_bytes(bytes);
        if structure > STRUCTURE_BYTES_MAX {
            if self.caller.tenant.is_some() {
                let why = "the body has too many JSON values; use fewer rules, properties or other entries";
                return Err(Problem::fixed(StatusCode::PAYLOAD_TOO_LARGE, why));
            }
            (self.room.take(structure * COPIES)).map_err(Problem::unavailable)?;
        }
        // Requests that have their bodies must not be refused for a few values, when others have taken the rest.
        if structure >= LARGE_BYTES {
            self.charge.try_reserve(structure)?;
        }
        let text = bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(bytes);
        let text = if text.is_empty() { b"{}" } else { text };
        let mut parser = serde_json::Deserializer::from_slice(text);
        let refuse = |error: String| Problem::invalid(format!("invalid request: {error}"));
        bifrust_text::json::check(text).map_err(|error| refuse(error.to_string()))?;
        let value = serde_path_to_error::deserialize(&mut parser);
        let value = value.map_err(|error| refuse(error.to_string()))?;
        parser.end().map_err(|error| refuse(error.to_string()))?;
        let fields = notes::fields_of_json(text, structure < LARGE_BYTES);
        Ok((value, fields))
    }
}

/// The header `Content-Length`; 0 for a body in chunks.
fn declared_length(request: &Request) -> usize {
    usize::try_from(request.body().size_hint().lower()).unwrap_or(usize::MAX)
}

/// Reserves memory for a body that its operation reads itself.
pub(crate) fn reserve_for_body(
    request: &Request,
) -> impl Future<Output = Result<(), Problem>> + Send + use<> {
    let admitted = Admitted::of(request, Room::unlimited());
    let bytes = declared_length(request).saturating_mul(COPIES);
    async move { admitted?.charge.reserve(bytes).await }
}

/// The memory that the values of a JSON text may need besides their texts. `0,` can become 32 bytes or more.
pub(crate) fn structure_bytes(json: &[u8]) -> usize {
    let (mut bytes, mut is_in_text, mut is_escaped) = (0, false, false);
    for byte in json {
        match byte {
            _ if is_escaped => is_escaped = false,
            b'"' => is_in_text = !is_in_text,
            b'\\' => is_escaped = is_in_text,
            _ if is_in_text => {}
            b'[' => bytes += LIST_BYTES,
            b'{' => bytes += OBJECT_BYTES,
            b',' => bytes += VALUE_BYTES,
            _ => {}
        }
    }
    bytes
}

/// Runs work on JSON of this size: at once if it is small, else on another thread when the caller has its turn.
pub(crate) async fn with_json<T: Send + 'static>(
    holder: Holder,
    bytes: usize,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Problem> {
    if bytes < LARGE_BYTES {
        return Ok(work());
    }
    LARGE_JSON.run(holder, work).await
}

impl FromRequest<ApiState> for Body {
    type Rejection = Problem;

    async fn from_request(request: Request, api: &ApiState) -> Result<Self, Problem> {
        let admitted = Admitted::within_ceiling(&request, api)?;
        let bytes = admitted.read(request, api).await?;
        notes::note_body([("body_bytes".to_owned(), bytes.len().into())].into());
        Ok(Self(bytes))
    }
}

impl<T: DeserializeOwned + Send + 'static> FromRequest<ApiState> for Json<T> {
    type Rejection = Problem;

    async fn from_request(request: Request, api: &ApiState) -> Result<Self, Problem> {
        let admitted = Admitted::within_ceiling(&request, api)?;
        let bytes = admitted.read(request, api).await?;
        let (holder, length) = (Holder::of(&admitted.caller), bytes.len());
        let (value, fields) = with_json(holder, length, move || admitted.parse(&bytes)).await??;
        notes::note_body(fields);
        Ok(Self(value))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_structure_outside_of_texts_counts() {
        let json = br#"{"a": ["[{,\",", "\\", 1]}"#;
        let expected = OBJECT_BYTES + LIST_BYTES + 2 * VALUE_BYTES;
        assert_eq!(structure_bytes(json), expected);
    }
}
