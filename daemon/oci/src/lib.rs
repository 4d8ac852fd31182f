//! Container images: references, a store that keeps each layer once, and container root file systems.
//!
//! This crate contacts no registry and opens no archive. The short-lived `nomadd-image` helper (`daemon/oci/helper`)
//! pulls and unpacks, which keeps untrusted archives out of the agent. The crate knows nothing about jobs;
//! `nomadd-driver` calls it. Everything except `puller` does blocking I/O, so callers use blocking threads.

pub mod artifact;
pub mod image;
pub mod locate;
pub mod puller;
pub mod rootfs;
pub mod store;
pub mod wire;

pub use digest::Digest;
pub use image::{Image, ImageConfig};
pub use nomadd_taskconfig::{digest, reference};
pub use puller::{PullError, Puller};
pub use reference::{Reference, ReferenceError};
pub use rootfs::{Rootfs, RootfsError};
pub use store::{ImageStore, StoreError};
pub use wire::{Credentials, Limits, Platform, Progress, Secret};
