//! The state of a filter's route, which is changed by one call at a time.

/// The state of a filter's route.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Route {
    #[default]
    Absent,
    Adding,
    Present,
    Removing,
    /// A removal failed, but may have been applied.
    Doubtful,
}

/// The next step for a route.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RouteStep {
    /// The route is up to date.
    Nothing,
    /// A call is under way; its result determines the next step.
    Wait,
    /// The route must be added.
    Add,
    /// The route must be removed.
    Remove,
    /// A removal failed and must be repeated later.
    RetryRemoval,
}

impl Route {
    /// The filter has subscribers.
    pub(crate) fn wanted(&mut self) -> RouteStep {
        match self {
            Self::Absent | Self::Doubtful => {
                *self = Self::Adding;
                RouteStep::Add
            }
            Self::Present => RouteStep::Nothing,
            // If a removal is under way, the route is added again after it.
            Self::Adding | Self::Removing => RouteStep::Wait,
        }
    }

    /// The filter has subscribers with changed options, which the route must contain.
    pub(crate) fn wanted_anew(&mut self) -> RouteStep {
        if *self == Self::Present {
            *self = Self::Absent;
        }
        self.wanted()
    }

    /// The filter has no subscribers any more.
    pub(crate) fn unwanted(&mut self) -> RouteStep {
        match self {
            Self::Present | Self::Doubtful => {
                *self = Self::Removing;
                RouteStep::Remove
            }
            _ => RouteStep::Nothing,
        }
    }

    /// Handles the result of the current call.
    pub(crate) fn ended(&mut self, is_done: bool, is_wanted: bool) -> RouteStep {
        match (*self, is_done) {
            (Self::Adding, true) => {
                *self = Self::Present;
                if is_wanted {
                    RouteStep::Nothing
                } else {
                    self.unwanted()
                }
            }
            (Self::Adding, false) => {
                // The route may have been added all the same, so it is removed to be sure.
                *self = Self::Removing;
                RouteStep::Remove
            }
            (Self::Removing, true) => {
                *self = Self::Absent;
                if is_wanted {
                    self.wanted()
                } else {
                    RouteStep::Nothing
                }
            }
            (Self::Removing, false) => {
                *self = Self::Doubtful;
                if is_wanted {
                    self.wanted()
                } else {
                    RouteStep::RetryRemoval
                }
            }
            (Self::Absent | Self::Present | Self::Doubtful, _) => RouteStep::Nothing,
        }
    }

    /// The current call.
    pub(crate) fn under_way(self) -> Option<RouteStep> {
        match self {
            Self::Adding => Some(RouteStep::Add),
            Self::Removing => Some(RouteStep::Remove),
            Self::Absent | Self::Present | Self::Doubtful => None,
        }
    }

    pub(crate) fn is_adding(self) -> bool {
        self == Self::Adding
    }

    pub(crate) fn is_absent(self) -> bool {
        self == Self::Absent
    }
}
