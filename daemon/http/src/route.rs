//! Routing. One table defines, for every path, the agent that serves it, its access rules and its handler.

mod access;
mod pattern;
mod table;

use std::collections::HashMap;
use std::future::Future;
use std::pin::Pin;
use std::sync::LazyLock;

pub use access::{Access, AnyOfCapabilities, ObjectKind};
use axum::http::Method;
use pattern::{Captures, Pattern, Segments};
pub use table::ROUTES;

use crate::app::App;
use crate::authorize;
use crate::error::ApiError;
use crate::request::ApiRequest;
use crate::response::ApiResult;

/// The future that a handler returns.
pub(crate) type HandlerFuture<'a> = Pin<Box<dyn Future<Output = ApiResult> + Send + 'a>>;

/// One path of the API. No field has a default, so a new route does not compile without its access rules.
pub struct Route {
    /// The path. `{}` captures one segment and `*` one or more; an escaped slash never separates segments.
    pub pattern: &'static str,
    /// Which agent serves it.
    pub served_by: ServedBy,
    /// The rule for GET and HEAD.
    pub read: Access,
    /// The rule for PUT, POST and every method that has no rule of its own.
    pub write: Access,
    /// The rule for DELETE.
    pub delete: Access,
    handler: for<'a> fn(&'a App, ApiRequest, Captures<'a>) -> HandlerFuture<'a>,
}

/// Which agent serves a route.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServedBy {
    /// The agent that received the request.
    Local,
    /// That agent, unless `node_id` or `server_id` names another.
    Agent,
    /// Like `Agent`, but a client-only agent forwards to a server.
    ServerAgent,
    /// The node that the request is about.
    Node,
    /// Any server, from its own state, without asking the leader.
    AnyServer,
    /// Reads by any server that has caught up with the leader's log, writes by the leader.
    State,
    /// Like a read of `State`, for every method: the route changes nothing even on PUT or POST.
    ReadOnlyQuery,
    /// The leader, unless it is a read that accepts stale data.
    LeaderUnlessStale,
    /// The leader.
    Leader,
}

/// The routes by their first two segments, each list in the table's order.
type RouteIndex = HashMap<(&'static str, &'static str), Vec<(Pattern, &'static Route)>>;

static ROUTE_INDEX: LazyLock<RouteIndex> = LazyLock::new(|| {
    let mut index = RouteIndex::new();
    for route in ROUTES {
        let mut parts = route.pattern.split('/').skip(1);
        let key = index_key(parts.next(), parts.next());
        index.entry(key).or_default().push((Pattern::new(route.pattern), route));
    }
    index
});

/// All paths of the UI have the same key, since their second segment is arbitrary.
fn index_key<'a>(first: Option<&'a str>, second: Option<&'a str>) -> (&'a str, &'a str) {
    (first.unwrap_or_default(), second.filter(|_| first != Some("ui")).unwrap_or_default())
}

/// Whether an undecoded path runs a job action.
pub(crate) fn is_job_action(raw_path: &str) -> bool {
    raw_path.starts_with("/v1/job/") && raw_path.ends_with("/action")
}

/// The first route that matches. `path` is `raw_path` with its percent escapes decoded.
fn find<'a>(raw_path: &str, path: &'a str) -> Option<(&'static Route, Captures<'a>)> {
    let segments = Segments::new(raw_path, path)?;
    let candidates = ROUTE_INDEX.get(&index_key(segments.get(0), segments.get(1)))?;
    candidates.iter().find_map(|(pattern, route)| Some((*route, pattern.matches(&segments)?)))
}

/// Which agent serves an undecoded path. An unknown API path goes to the servers, which may run a newer release.
pub(crate) fn served_by(raw_path: &str) -> ServedBy {
    let path = percent_encoding::percent_decode_str(raw_path).decode_utf8().unwrap_or_default();
    match find(raw_path, &path) {
        Some((route, _)) => route.served_by,
        None if raw_path.starts_with("/v1/") => ServedBy::State,
        None => ServedBy::Local,
    }
}

/// Enforces the access rule of a request whose decoded path is `path`, and runs its handler.
pub(crate) async fn handle(app: &App, path: &str, mut req: ApiRequest) -> ApiResult {
    let (route, captures) = find(req.uri.path(), path).ok_or_else(ApiError::unknown_path)?;
    let required_access = match req.method {
        Method::GET | Method::HEAD => route.read,
        Method::DELETE => route.delete,
        _ => route.write,
    };
    let Some(guard) = authorize::enforce(app, &mut req, required_access, captures[0]).await? else {
        return (route.handler)(app, req, captures).await;
    };
    let may_wait = (req.is_get() || route.served_by == ServedBy::ReadOnlyQuery) && req.parameter("index").is_some();
    let response = (route.handler)(app, req, captures).await?;
    if may_wait {
        guard.recheck().await?;
    }
    Ok(guard.abort_on_revocation(response))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn match_route(raw_path: &str) -> Option<(&'static str, [String; 2])> {
        let path = percent_encoding::percent_decode_str(raw_path).decode_utf8().unwrap();
        find(raw_path, &path).map(|(route, captures)| (route.pattern, captures.map(str::to_owned)))
    }

    #[test]
    fn every_route_is_reachable() {
        for route in ROUTES {
            let path = route.pattern.replace("{}", "x").replace('*', "y/z");
            assert_eq!(
                match_route(&path).map(|(pattern, _)| pattern),
                Some(route.pattern),
                "an earlier route hides it"
            );
        }
    }

    #[test]
    fn job_ids_may_contain_slashes() {
        let expect = |pattern, id: &str, tag: &str| Some((pattern, [id.to_owned(), tag.to_owned()]));
        assert_eq!(match_route("/v1/job/a/b"), expect("/v1/job/*", "a/b", ""));
        assert_eq!(match_route("/v1/job/a/b/summary"), expect("/v1/job/*/summary", "a/b", ""));
        assert_eq!(match_route("/v1/job/a%2Fsummary"), expect("/v1/job/*", "a/summary", ""));
        assert_eq!(match_route("/v1/job/summary"), expect("/v1/job/*", "summary", ""));
        assert_eq!(match_route("/v1/job/%C3%A4/b/versions/x/y/tag"), expect("/v1/job/*/versions/*/tag", "ä/b", "x/y"));
        assert_eq!(match_route("/v1/nothing"), None);
    }

    #[test]
    fn only_routes_without_cluster_data_are_public() {
        let is_public = |route: &&Route| [route.read, route.write, route.delete].contains(&Access::Public);
        let public: Vec<_> = ROUTES.iter().filter(is_public).map(|route| route.pattern).collect();
        let expected = [
            "/",
            "/ui",
            "/ui/*",
            "/.well-known/jwks.json",
            "/.well-known/openid-configuration",
            "/v1/acl/bootstrap",
            "/v1/acl/token/onetime/exchange",
            "/v1/acl/auth-methods",
            "/v1/acl/login",
            "/v1/acl/oidc/auth-url",
            "/v1/acl/oidc/complete-auth",
            "/v1/agent/health",
            "/v1/status/leader",
            "/v1/status/peers",
            "/v1/regions",
            "/v1/metrics",
        ];
        assert_eq!(public, expected);
    }
}
