//! What the operations share that may read all clients, users or retained messages of a tenant.

use bifrust_management::access::caller::Caller;
use bifrust_management::access::holder::Holder;
use bifrust_text::search::Search;
use tokio::sync::OwnedMutexGuard;

use crate::budget::Turns;
use crate::problem::Problem;

/// Maximum length of the text of a search in bytes. No client id and no user name is longer.
const TEXT_BYTES_MAX: usize = 1024;

static SEARCHES: Turns = Turns::new("search");

/// Checks the parameter `search`.
pub(super) fn parse(text: Option<&str>) -> Result<Search, Problem> {
    let text = text.unwrap_or_default();
    if text.len() > TEXT_BYTES_MAX {
        return Err(Problem::invalid(format!(
            "search has {} bytes; use at most {TEXT_BYTES_MAX}",
            text.len()
        )));
    }
    Ok(Search::new(text))
}

/// Lets the keys of a tenant run one search at a time on this node, however many requests they send. Keep the result until
/// the search ends. A plain list does not wait.
pub(super) async fn turn(
    caller: &Caller,
    is_search: bool,
) -> Result<Option<OwnedMutexGuard<()>>, Problem> {
    if !is_search {
        return Ok(None);
    }
    SEARCHES.among_own(Holder::of(caller)).await.map(Some)
}
