//! Clusters on lab hosts (test hosts in Linux namespaces on a private bridge, see `nomadd_tests::lab`), under process
//! crashes, network partitions and full disks.

#![expect(clippy::unwrap_used, reason = "test helpers may panic")]

mod hosts {
    pub mod adopted;
    pub mod benchmarks;
    pub mod bridge;
    pub mod clocks;
    pub mod containers;
    pub mod crashes;
    pub mod doctor;
    pub mod first_cluster;
    pub mod hello;
    pub mod ipv6;
    pub mod limits;
    pub mod logs;
    pub mod migrate;
    pub mod mysql;
    pub mod network;
    pub mod propagation;
    pub mod rootless;
    pub mod shutdown;
    pub mod small_disk;
    pub mod task_benchmarks;
    pub mod trust;
    pub mod units;
    pub mod upgrade;
}
