//! ACL bootstrap: the first management token, and the reset file that allows another.

use std::io::Read as _;
use std::path::{Path, PathBuf};

use nomadd_model::{AclToken, BootstrapRequest};
use nomadd_state::{AclBootstrap, Command};

use super::{is_uuid, lock_acl_writes, require_authoritative_region, tokens};
use crate::error::{EndpointError, EndpointResult};
use crate::server::Server;

const RESET_FILE: &str = "acl-bootstrap-reset";
const MAX_RESET_FILE_BYTES: u64 = 256;

/// Creates the first management token. It succeeds again if the leader's reset file contains the index of the last
/// bootstrap.
pub async fn bootstrap(server: &Server, request: BootstrapRequest) -> EndpointResult<(u64, AclToken)> {
    require_authoritative_region(server)?;
    let (_guard, state) = lock_acl_writes(server).await?;
    let reset_index = state.acl_bootstrap_index();
    if reset_index != 0 {
        let path = reset_file(server);
        let file_index = server.runtime().blocking_pool.run(move || read_reset_index(&path)).await;
        let refusal = match file_index.map_err(|error| EndpointError::server_error(error.to_string()))? {
            Some(Ok(index)) if index == reset_index => None,
            Some(Ok(index)) => {
                Some(format!("Invalid bootstrap reset index (specified {index}, reset index: {reset_index})"))
            }
            Some(Err(_)) => Some(format!(
                "Invalid bootstrap reset index ({RESET_FILE} holds no number, reset index: {reset_index})"
            )),
            None => Some(format!("ACL bootstrap already done (reset index: {reset_index})")),
        };
        refusal.map_or(Ok(()), |message| Err(EndpointError::bad_request(message)))?;
    }
    let (name, kind) = ("Bootstrap Token".to_owned(), AclToken::MANAGEMENT.into());
    let mut token =
        tokens::with_computed_hash(AclToken { name, kind, global: true, ..tokens::new_token(server.now())? });
    let secret = request.bootstrap_secret;
    if !secret.is_empty() {
        if !is_uuid(&secret) {
            return Err(EndpointError::bad_request("invalid acl token: the bootstrap secret must be a UUID"));
        }
        if state.acl_token_by_secret(&secret).or_else(|| state.acl_token(&secret)).is_some() {
            return Err(EndpointError::bad_request("invalid acl token: another token has this ID; give a new UUID"));
        }
        token.secret_id = secret;
    }
    let index = server.commit(Command::AclBootstrap(AclBootstrap { token: token.clone(), reset_index })).await?.index;
    Ok((index, AclToken { create_index: index, modify_index: index, ..token }))
}

fn reset_file(server: &Server) -> PathBuf {
    let config = server.config();
    config.acl.bootstrap_reset_file.clone().unwrap_or_else(|| config.directory.join(RESET_FILE))
}

/// Keeps only ASCII bytes, so that a byte order mark or UTF-16 makes no difference.
fn read_reset_index(path: &Path) -> Option<Result<u64, std::num::ParseIntError>> {
    let mut bytes = Vec::new();
    std::fs::File::open(path).ok()?.take(MAX_RESET_FILE_BYTES).read_to_end(&mut bytes).ok()?;
    let text: String = bytes.into_iter().filter(|byte| (1..128).contains(byte)).map(char::from).collect();
    Some(text.trim().parse())
}
