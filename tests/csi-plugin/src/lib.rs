//! A small CSI plugin for tests. A volume is a directory below a root that several instances on one host may share.
//!
//! | below the root | |
//! |---|---|
//! | `volumes/ID`, `snapshots/ID` | the data |
//! | `state.json` | capacities, attachments and snapshots; changed only under a lock on the root |
//! | `calls.log` | a line `NODE CALL` for each call that changes something |
//! | `faults/CALL` | written by a test: `hang` while the file exists, `fail`, or once `crash` or `crash-after` the call's work |

mod controller;
mod node;
mod options;
mod server;
mod store;

pub use options::Options;
pub use server::serve;
