//! The cluster version that each feature needs.
