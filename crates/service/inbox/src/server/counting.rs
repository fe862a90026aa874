//! Passes what tenants have stored in sessions on to their accounts.

use bifrust_kv::RangeId;
use bifrust_model::TenantNumber;
use bifrust_usage::{Levels, Stored};

use crate::store::Effect;

/// Handles the effects of a batch that concern counts. Consecutive changes of one tenant are passed on together.
pub(crate) fn count_effects(stored: &Stored, range: RangeId, effects: &[Effect]) {
    let mut run: Option<(TenantNumber, Levels)> = None;
    let pass_on = |run: Option<(TenantNumber, Levels)>| {
        if let Some((tenant, levels)) = run.filter(|(_, levels)| !levels.is_zero()) {
            stored.change(range, tenant, levels);
        }
    };
    for effect in effects {
        match effect {
            Effect::Changed(tenant, change) => {
                if run.as_ref().is_some_and(|(of, _)| of != tenant) {
                    pass_on(run.take());
                }
                change.add_to(&mut run.get_or_insert_with(|| (*tenant, Levels::default())).1);
            }
            Effect::Uncounted(rows) => {
                run = None;
                stored.lead(range, rows.clone());
            }
            Effect::Resigned => stored.resign(range),
            _ => {}
        }
    }
    pass_on(run);
}
