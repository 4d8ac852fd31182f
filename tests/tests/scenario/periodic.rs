//! Scenarios: periodic.
