//! A message whose publish is given up after its members were chosen.

use std::sync::Arc;

use bifrust_dist::{Matched, Picks, Publication, Taken};

/// A message that goes to connected members although its publish is given up, because a retry would
/// leave these members out.
pub(crate) struct Orphan {
    pub(crate) publication: Arc<Publication>,
    pub(crate) matched: Arc<Matched>,
    pub(crate) picks: Picks,
    /// How many of the picks are known to be stored.
    pub(crate) stored: usize,
}

impl Orphan {
    pub(crate) fn of(
        publication: &Publication,
        (matched, picks): (&Arc<Matched>, &Picks),
        stored: usize,
    ) -> Option<Box<Self>> {
        Taken::by(matched, picks).live.then(|| {
            Box::new(Self {
                publication: Arc::new(publication.clone()),
                matched: matched.clone(),
                picks: picks.clone(),
                stored,
            })
        })
    }
}
