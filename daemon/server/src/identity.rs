//! Workload identities: signed for the node that runs an allocation, verified for the API, and published for other
//! systems.

mod claims;

use nomadd_auth::signing;
use nomadd_model::Redacted;
use nomadd_rpc::{NodeIdentityRequest, NodeIdentityResponse};
use nomadd_state::State;
use serde_json::{Value, json};

use crate::error::{EndpointError, EndpointResult};
use crate::keyring::{self, signing_key};
use crate::server::Server;

pub(crate) use claims::Claims;

/// Returns the public keys. Vault rejects a JWKS without a usable key, so the first call waits for the RSA key. Without
/// a leader it returns the keys that exist.
pub async fn jwks(server: &Server) -> EndpointResult<Value> {
    if let Err(error) = signing_key::wait_until_ready(server).await {
        tracing::debug!(%error, "the JWKS is served without a key for workload identities");
    }
    Ok(keyring::jwks(server))
}

/// The OIDC discovery document.
pub fn oidc_discovery_document(server: &Server) -> EndpointResult<Value> {
    let issuer = &server.config().identity.oidc_issuer;
    if issuer.is_empty() {
        return Err(EndpointError::not_found("OIDC Discovery endpoint disabled: set server.oidc_issuer"));
    }
    Ok(json!({
        "issuer": issuer,
        "jwks_uri": format!("{}/.well-known/jwks.json", issuer.trim_end_matches('/')),
        "id_token_signing_alg_values_supported": ["RS256", "EdDSA"],
        "response_types_supported": ["code"],
        "subject_types_supported": ["public"],
    }))
}

/// Signs an identity for an authenticated node.
pub(crate) async fn sign(server: &Server, request: NodeIdentityRequest) -> EndpointResult<NodeIdentityResponse> {
    let NodeIdentityRequest { node_id, secret: _, allocation: id, task, name } = request;
    let state = server.state();
    let allocation =
        state.allocation(id).filter(|found| found.node_id == node_id && !found.client_status.is_terminal());
    let allocation = allocation.ok_or_else(|| {
        EndpointError::new(403, format!("Permission denied: node {node_id} runs no live allocation {id}"))
    })?;
    let claims = claims::for_task(server.config(), &state, allocation, &task, &name).ok_or_else(|| {
        EndpointError::not_found(format!("task {task:?} of allocation {id} has no identity {name:?}"))
    })?;
    let (key_id, private_key) = signing_key::newest_key(server).await?;
    let claims = claims.with_issue_time(server.now(), server.runtime().random.id());
    let signed = server.runtime().blocking_pool.run(move || signing::sign(&private_key, &key_id, &claims)).await;
    let signed = signed.map_err(|error| EndpointError::server_error(error.to_string()))?;
    Ok(NodeIdentityResponse { jwt: Redacted(signed.map_err(|error| EndpointError::server_error(error.to_string()))?) })
}

/// Returns the claims of an identity signed by a key of this cluster. The caller must check its times and its
/// allocation.
pub(crate) fn verify(state: &State, token: &str) -> Option<Claims> {
    signing_key::root_keys_with_rsa_key(state)
        .find_map(|key| signing::verify(&key.rsa_public_key.0, &signing_key::key_id(key), token))
}
