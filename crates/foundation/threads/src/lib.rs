//! Named threads that are stopped, joined and supervised.
