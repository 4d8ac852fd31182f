//! The caller of an endpoint. The HTTP route table has already authorised the call.

use crate::server::Server;

/// The caller of an endpoint, identified by the request's token.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Caller {
    token: Option<Box<str>>,
}

impl Caller {
    /// A caller without a token.
    pub fn anonymous() -> Self {
        Self::default()
    }
    /// A caller with a token.
    pub fn with_token(token: &str) -> Self {
        Self { token: (!token.is_empty()).then(|| token.into()) }
    }
    /// Whether ACLs are on and the caller has a management token.
    pub(crate) fn has_management_token(&self, server: &Server) -> bool {
        server.config().acl.enabled && server.resolve_token(self.token.as_deref().unwrap_or_default()).management
    }
    /// The caller as Nomad records it, such as `token:ACCESSOR`.
    pub(crate) fn identity(&self, server: &Server) -> String {
        if !server.config().acl.enabled {
            return "token:acls-disabled".to_owned();
        }
        let grant = server.resolve_token(self.token.as_deref().unwrap_or_default());
        match (grant.node, &grant.workload) {
            (Some(node), _) => format!("client:{node}"),
            (None, Some(workload)) => format!("alloc:{}", workload.allocation_id),
            (None, None) => format!("token:{}", grant.accessor_id),
        }
    }
}

impl std::fmt::Debug for Caller {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(if self.token.is_some() { "Caller(token)" } else { "Caller(anonymous)" })
    }
}
