//! `kv put` and `kv delete`.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use nomadd_model::{Bytes, KvOperation, KvWrite, MAX_KV_VALUE_BYTES, Redacted};

use crate::context::Context;
use crate::failure::{CommandResult, Failure};
use crate::input;
use crate::text::printable;

/// The check-and-set flags of a write.
#[derive(Debug, clap::Args)]
struct CasArgs {
    /// Check-and-set: write only if the key's modify index is that of -modify-index
    #[arg(long)]
    cas: bool,
    /// The modify index for -cas; 0 means that the key must not exist [default: 0]
    #[arg(long, value_name = "INDEX", requires = "cas")]
    modify_index: Option<u64>,
}

impl CasArgs {
    fn index(&self) -> Option<u64> {
        self.cas.then(|| self.modify_index.unwrap_or(0))
    }
}

/// Arguments of `kv put`.
#[derive(Debug, clap::Args)]
pub struct PutArgs {
    /// The key
    key: String,
    /// The value, @FILE, or - for standard input
    #[arg(default_value = "", hide_default_value = true, allow_negative_numbers = true)]
    data: String,
    /// The value is given in base64
    #[arg(long)]
    base64: bool,
    /// A number that is stored with the value
    #[arg(long, value_name = "NUMBER", default_value_t = 0)]
    flags: u64,
    #[command(flatten)]
    check: CasArgs,
}

/// Arguments of `kv delete`.
#[derive(Debug, clap::Args)]
pub struct DeleteArgs {
    /// The key, or with -recurse a prefix; / is everything
    key: String,
    /// Delete all keys with the prefix
    #[arg(long, conflicts_with = "cas")]
    recurse: bool,
    #[command(flatten)]
    check: CasArgs,
}

pub async fn put(args: PutArgs, context: &Context) -> CommandResult {
    let key = super::normalize_key(&args.key);
    if key.is_empty() {
        return Err(Failure::usage("The key is empty", "kv put"));
    }
    let limit = if args.base64 { 2 * MAX_KV_VALUE_BYTES } else { MAX_KV_VALUE_BYTES };
    let mut value = match input::path_from_argument(&args.data) {
        Some(path) => {
            input::read_bytes(path, limit).map_err(|error| Failure::new(format!("Error reading {path}: {error}")))?
        }
        None => args.data.clone().into_bytes(),
    };
    if args.base64 {
        value.retain(|byte| !byte.is_ascii_whitespace());
        value = BASE64_STANDARD.decode(value).map_err(|_| Failure::new("Error! The value is not valid base64"))?;
    }
    let (value, cas) = (Redacted(Bytes(value)), args.check.index());
    apply(&KvWrite { operation: KvOperation::Set, key: key.into(), flags: args.flags, value, cas }, context).await?;
    println!("Success! Data written to: {}", printable(key));
    Ok(0)
}

pub async fn delete(args: DeleteArgs, context: &Context) -> CommandResult {
    let key = super::normalize_key(&args.key);
    // An unset shell variable must not delete the whole store.
    if args.key.is_empty() || (key.is_empty() && !args.recurse) {
        return Err(Failure::usage("The key is empty; to delete all keys, write: -recurse /", "kv delete"));
    }
    if args.check.index() == Some(0) {
        return Err(Failure::usage("-cas needs the key's -modify-index", "kv delete"));
    }
    let operation = if args.recurse { KvOperation::DeleteTree } else { KvOperation::Delete };
    apply(&KvWrite { operation, key: key.into(), cas: args.check.index(), ..KvWrite::default() }, context).await?;
    println!("Success! Deleted {}: {}", if args.recurse { "keys with prefix" } else { "key" }, printable(key));
    Ok(0)
}

pub async fn apply(write: &KvWrite, context: &Context) -> Result<(), Failure> {
    let key = printable(&write.key);
    match context.client.kv_write(write).await {
        Ok(true) => Ok(()),
        Ok(false) => Err(Failure::new(format!(
            "Error! Did not write to {key}: CAS failed; 'kv get -detailed' shows the key's modify index"
        ))),
        Err(error) => Err(Failure::from_api_error(&format!("writing key {key}"), &error)),
    }
}
