//! `kv get`: prints a value, a tree of values, or keys.

use std::io::Write as _;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use nomadd_model::KvEntry;

use crate::context::Context;
use crate::failure::{CommandResult, Failure};
use crate::text::printable;

/// Arguments of `kv get`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// The key, or with -recurse and -keys a prefix
    #[arg(default_value = "", hide_default_value = true)]
    key: String,
    /// Print all keys with the prefix, as KEY:VALUE
    #[arg(long)]
    recurse: bool,
    /// Print only the keys with the prefix
    #[arg(long)]
    keys: bool,
    /// With -keys: list down to this separator; empty for all keys [default: /, with -recurse empty]
    #[arg(long, value_name = "TEXT", requires = "keys")]
    separator: Option<String>,
    /// Also print flags and indexes
    #[arg(long, conflicts_with = "keys")]
    detailed: bool,
    /// Print values in base64
    #[arg(long, conflicts_with = "keys")]
    base64: bool,
}

pub async fn run(args: Args, context: &Context) -> CommandResult {
    let (key, client) = (super::normalize_key(&args.key), &context.client);
    let to_failure = |error| Failure::from_api_error("reading the key-value store", &error);
    if args.keys {
        let separator = args.separator.as_deref().unwrap_or(if args.recurse { "" } else { "/" });
        client.kv_keys(key, separator).await.map_err(to_failure)?.iter().for_each(|key| println!("{}", printable(key)));
        return Ok(0);
    }
    let entries = if args.recurse {
        client.kv_tree(key).await.map_err(to_failure)?
    } else if key.is_empty() {
        return Err(Failure::usage("A key is required, or -recurse or -keys", "kv get"));
    } else {
        let entry = client.kv_get(key).await.map_err(to_failure)?;
        vec![entry.ok_or_else(|| Failure::new(format!("Error! No key exists at: {}", printable(key))))?]
    };
    let texts: Vec<_> = entries.iter().map(|entry| format_entry(entry, &args)).collect();
    let separator: &[u8] = if args.detailed { b"\n" } else { b"" };
    std::io::stdout().write_all(&texts.join(separator)).map(|()| 0).map_err(|error| Failure::from_write_error(&error))
}

/// The lines of one entry. The value is written as it is.
fn format_entry(entry: &KvEntry, args: &Args) -> Vec<u8> {
    let KvEntry { lock_index, key, flags, value, create_index, modify_index } = entry;
    let key = printable(key);
    let before_value = match (args.detailed, args.recurse) {
        (true, _) => format!(
            "CreateIndex      {create_index}\nFlags            {flags}\nKey              {key}\nLockIndex        {lock_index}\n\
             ModifyIndex      {modify_index}\nSession          -\nValue            "
        ),
        (false, true) => format!("{key}:"),
        (false, false) => String::new(),
    };
    let value = if args.base64 { BASE64_STANDARD.encode(&value.0.0).into_bytes() } else { value.0.0.clone() };
    [before_value.as_bytes(), &value, b"\n"].concat()
}
