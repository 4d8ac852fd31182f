//! Helpers for this crate's unit tests.

use nomadd_raft::{Durability, Raft};
use nomadd_runtime::Runtime;
use tempfile::TempDir;

use crate::config::Config;
use crate::server::Server;

/// Opens a server on a simulated runtime, which has a manual clock and a fixed random seed. `configure` adjusts the
/// Raft and server configurations. The data directory exists until the `TempDir` is dropped.
pub(crate) async fn open_server(configure: impl FnOnce(&mut nomadd_raft::Config, &mut Config)) -> (TempDir, Server) {
    let (directory, runtime) = (tempfile::tempdir().unwrap(), Runtime::simulated(1));
    let raft_server = nomadd_raft::Server { name: "server.global".into(), address: "127.0.0.1:4647".into() };
    let path = directory.path().join("raft");
    let mut raft_config = nomadd_raft::Config::new(path, raft_server, Durability::NoSync, runtime.clone());
    let mut config = Config::new(directory.path().join("server"));
    configure(&mut raft_config, &mut config);
    let (raft, _) = Raft::open(raft_config).await.unwrap();
    let server = Server::start(config, raft, runtime).unwrap();
    (directory, server)
}
