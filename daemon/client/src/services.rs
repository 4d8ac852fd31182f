//! The services of an allocation: resolved from the job (`spec`, `address`), stored with their health (`registry`), and
//! registered with running checks (`registration`). The allocation's runner reports the registry to servers whenever it
//! changes.

pub mod address;
pub mod consul;
pub mod registration;
pub mod registry;
pub mod spec;
