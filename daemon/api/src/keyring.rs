//! Export and import of the root keys, which Nomad does not have.

use nomadd_model::ExportedRootKey;

use crate::{ApiError, Client, Request};

impl Client {
    /// Exports all root keys in plaintext.
    pub async fn export_root_keys(&self) -> Result<Vec<ExportedRootKey>, ApiError> {
        Ok(self.list(Request::get("/v1/operator/keyring/export")).await?.value)
    }

    /// Gives the servers root keys, so that they can decrypt a snapshot of another cluster.
    pub async fn import_root_keys(&self, keys: &[ExportedRootKey]) -> Result<(), ApiError> {
        self.send_ignoring_body(Request::put("/v1/operator/keyring/import").json(keys)?).await
    }
}
