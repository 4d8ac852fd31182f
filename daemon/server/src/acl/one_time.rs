//! One-time tokens, which carry a token from the CLI to the web UI without its secret in a URL.

use nomadd_model::{AclToken, Duration, OneTimeToken, Redacted, TokenRefusal};
use nomadd_state::{AclDelete, AclUpsert, Command};

use super::{delete, lock_acl_writes, random_id, with_role_names};
use crate::error::{EndpointError, EndpointResult};
use crate::server::Server;

const LIFETIME: Duration = Duration::from_secs(600);

/// Creates a one-time token for a token. It replaces that token's earlier one, which bounds their number.
pub async fn create_one_time_token(server: &Server, accessor: &str) -> EndpointResult<(u64, OneTimeToken)> {
    let (_guard, state) = lock_acl_writes(server).await?;
    let token = state.acl_token(accessor).ok_or_else(|| denied(TokenRefusal::NotFound.message()))?;
    let one_time_token = OneTimeToken {
        accessor_id: token.accessor_id.clone(),
        expires_at: server.now().plus(LIFETIME),
        one_time_secret_id: Redacted(random_id()?.to_string()),
        ..OneTimeToken::default()
    };
    let earlier = state.one_time_tokens().filter(|other| other.accessor_id == token.accessor_id);
    let earlier = earlier.map(|other| other.one_time_secret_id.clone()).collect();
    let commands = vec![
        Command::AclDelete(AclDelete { one_time_tokens: earlier, ..AclDelete::default() }),
        Command::AclUpsert(AclUpsert { one_time_tokens: vec![one_time_token.clone()], ..AclUpsert::default() }),
    ];
    let index = server.commit(Command::Batch(commands)).await?.index;
    Ok((index, OneTimeToken { create_index: index, modify_index: index, ..one_time_token }))
}

/// Deletes a one-time token and returns the token that it refers to.
pub async fn exchange_one_time_token(server: &Server, secret: &str) -> EndpointResult<(u64, AclToken)> {
    let (_guard, state) = lock_acl_writes(server).await?;
    let one_time_token = state.one_time_token(secret).filter(|one_time_token| one_time_token.expires_at > server.now());
    let one_time_token =
        one_time_token.ok_or_else(|| denied("Permission denied: the one-time token is unknown, used or expired"))?;
    let token = state.acl_token(&one_time_token.accessor_id).ok_or_else(|| denied(TokenRefusal::NotFound.message()))?;
    if token.is_expired(server.now()) {
        return Err(denied(TokenRefusal::Expired.message()));
    }
    let one_time_tokens = vec![one_time_token.one_time_secret_id.clone()];
    let index = delete(server, AclDelete { one_time_tokens, ..AclDelete::default() }).await?;
    Ok((index, with_role_names(&state, token)))
}

fn denied(message: &str) -> EndpointError {
    EndpointError::new(403, message)
}
