//! Scenarios: login.
