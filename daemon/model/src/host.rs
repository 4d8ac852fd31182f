//! The members of a region's gossip pool.

use crate::api_struct;

api_struct! {
    /// One agent in the response of `/v1/agent/hosts`.
    pub struct Host {
        /// The node's ID, or the server's if it has no client.
        pub id: String = "ID",
        pub name: String = "Name",
        /// The gossip address, with its port.
        pub address: String = "Address",
        /// `server`, `client` or `server+client`.
        pub role: String = "Role",
        /// `alive`, `suspect`, `failed` or `left`.
        pub status: String = "Status",
        pub datacenter: String = "Datacenter",
        pub version: String = "Version",
    }
}
