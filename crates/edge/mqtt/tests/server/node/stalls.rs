//! Collects the reports about clients that do not read.

use std::sync::Arc;

use bifrust_model::{Event, EventKind};
use bifrust_plugin_api::{EventSet, EventSink};
use parking_lot::Mutex;

#[derive(Clone, Default)]
pub(crate) struct Stalls(Arc<Mutex<Vec<String>>>);

impl Stalls {
    pub(crate) fn details(&self) -> Vec<String> {
        self.0.lock().clone()
    }
}

impl EventSink for Stalls {
    fn interests(&self) -> EventSet {
        EventSet::NONE.with(EventKind::SubStalled)
    }

    fn accept(&self, event: &Event) {
        self.0.lock().push(event.detail.clone());
    }
}
