//! A small CSI plugin with real mounts, for tests.
