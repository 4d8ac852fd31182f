//! The key-value store, with the semantics of Consul's KV API.

use nomadd_model::{KvEntry, KvOperation, KvWrite};
use serde::de::DeserializeOwned;

use crate::client::{Client, Request, encode_path_segment};
use crate::error::ApiError;

fn path(key: &str) -> String {
    format!("/v1/kv/{}", key.split('/').map(encode_path_segment).collect::<Vec<_>>().join("/"))
}

/// The request that reads a key.
pub fn kv_request(key: &str) -> Request {
    Request::get(path(key))
}

impl Client {
    /// The entry of a key.
    pub async fn kv_get(&self, key: &str) -> Result<Option<KvEntry>, ApiError> {
        Ok(self.kv_list(kv_request(key)).await?.pop())
    }

    /// All entries with a prefix, ordered by key.
    pub async fn kv_tree(&self, prefix: &str) -> Result<Vec<KvEntry>, ApiError> {
        self.kv_list(kv_request(prefix).query("recurse", true)).await
    }

    /// The keys with a prefix, each cut after the first `separator` that follows the prefix, unless that is empty.
    pub async fn kv_keys(&self, prefix: &str, separator: &str) -> Result<Vec<String>, ApiError> {
        self.kv_list(kv_request(prefix).query("keys", true).query("separator", separator)).await
    }

    /// Applies a write. Returns false if its check-and-set index does not match.
    pub async fn kv_write(&self, write: &KvWrite) -> Result<bool, ApiError> {
        let path = path(&write.key);
        let request = match write.operation {
            KvOperation::Set => Request::put(path).query("flags", write.flags).bytes(write.value.0.0.clone()),
            KvOperation::Delete => Request::delete(path),
            KvOperation::DeleteTree => Request::delete(path).query("recurse", true),
        };
        Ok(self.call(request.query("cas", write.cas.map(|index| index.to_string()).unwrap_or_default())).await?.value)
    }

    async fn kv_list<T: DeserializeOwned>(&self, request: Request) -> Result<Vec<T>, ApiError> {
        match self.call::<Option<Vec<T>>>(request).await {
            Ok(response) => Ok(response.value.unwrap_or_default()),
            Err(error) if error.is_not_found() => Ok(Vec::new()),
            Err(error) => Err(error),
        }
    }
}
