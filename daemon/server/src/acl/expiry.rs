//! Finds expired tokens for the garbage collector. They are rejected as soon as they expire, collected or not.

use nomadd_model::Time;
use nomadd_state::{AclDelete, Command, State};

/// The maximum number of objects deleted in one Raft log entry.
const MAX_DELETES_PER_COMMAND: usize = 2048;

/// The deletions of tokens that expired before `cutoff`, and of one-time tokens that expired before `now`. Global
/// tokens are left to the authoritative region.
pub(crate) fn expired_token_deletions(state: &State, cutoff: Time, now: Time, is_authoritative: bool) -> Vec<Command> {
    let tokens = state.acl_tokens().filter(|token| token.is_expired(cutoff) && (is_authoritative || !token.global));
    let tokens: Vec<_> = tokens.map(|token| token.accessor_id.clone()).collect();
    let one_time = state.one_time_tokens().filter(|token| token.expires_at <= now);
    let one_time: Vec<_> = one_time.map(|token| token.one_time_secret_id.clone()).collect();
    let tokens = tokens
        .chunks(MAX_DELETES_PER_COMMAND)
        .map(|chunk| AclDelete { tokens: chunk.to_vec(), ..AclDelete::default() });
    let one_time = one_time
        .chunks(MAX_DELETES_PER_COMMAND)
        .map(|chunk| AclDelete { one_time_tokens: chunk.to_vec(), ..AclDelete::default() });
    tokens.chain(one_time).map(Command::AclDelete).collect()
}
