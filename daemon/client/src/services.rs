//! The services of an allocation: resolved from the job (`spec`, `address`), held with their health (`registry`), and kept in step
//! with their checks (`registration`). The allocation's runner reports the registry to servers whenever it changes.

pub mod address;
pub mod consul;
pub mod registration;
pub mod registry;
pub mod spec;
