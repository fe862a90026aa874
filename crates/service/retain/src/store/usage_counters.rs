//! Counts the retained messages of each tenant.

use bifrust_storage::StorageError;
use bifrust_usage::{Counts, Level, RangeRows};

use super::{BODY, META, damaged};
use crate::schema::meta::Meta;

/// Counts all rows of a range. Reads only those messages whose meta row has no size.
pub(crate) fn count(rows: &RangeRows) -> Result<Counts, StorageError> {
    let mut counts = Counts::default();
    rows.each(META, |tenant, key, value| {
        let meta = Meta::decode(value).map_err(|error| damaged(&key, &error))?;
        if meta.is_cleared {
            return Ok(());
        }
        let levels = counts.entry(tenant).or_default();
        levels[Level::RetainedTopics] += 1;
        levels[Level::RetainedBytes] += match meta.bytes {
            0 => rows.get(BODY, &key)?.map_or(0, |body| body.len() as i64),
            bytes => bytes.into(),
        };
        Ok(())
    })?;
    Ok(counts)
}
