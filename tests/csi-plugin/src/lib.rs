//! A small CSI plugin for tests. A volume is a directory below a root that several instances on one host may share.
//!
//! | path below the root | content |
//! |---|---|
//! | `volumes/ID`, `snapshots/ID` | the data |
//! | `state.json` | capacities, attachments and snapshots; changed only under a lock on the root |
//! | `calls.log` | a line `NODE CALL` for each call that changes something |
//! | `faults/CALL` | a fault injected by a test: `hang` while the file exists, `fail`, or exit once, before (`crash`) or after (`crash-after`) handling the call |

mod controller;
mod node;
mod options;
mod server;
mod store;

pub use options::Options;
pub use server::serve;
