//! Routing: one table says for every path where it is served, who may call it, and which handler answers.

mod access;
mod pattern;
mod table;

use std::collections::HashMap;
use std::future::Future;
use std::pin::Pin;
use std::sync::LazyLock;

pub use access::{Access, Level};
use pattern::{Captures, Pattern, Segments};
pub use table::ROUTES;

use crate::answer::Answered;
use crate::app::App;
use crate::call::Call;
use crate::failure::Failure;

/// A response that is being produced.
pub(crate) type Pending<'a> = Pin<Box<dyn Future<Output = Answered> + Send + 'a>>;

/// One path of the API. No field has a default, so a new route does not compile without its access rules.
pub struct Route {
    /// The path. `{}` captures one segment and `*` one or more; an escaped slash never separates segments.
    pub pattern: &'static str,
    /// Which agent serves it.
    pub served: Served,
    /// The rule for GET, HEAD and OPTIONS.
    pub read: Access,
    /// The rule for every other method.
    pub write: Access,
    handler: for<'a> fn(&'a App, Call, Captures<'a>) -> Pending<'a>,
}

/// Which agent serves a route.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Served {
    /// The agent that received the request.
    Locally,
    /// That agent, unless `node_id` or `server_id` names another.
    Agent,
    /// As `Agent`, but a client asks a server.
    ServerAgent,
    /// The node that the request is about.
    Node,
    /// Any server, from what it knows itself.
    AnyServer,
    /// Reads by any server that has caught up, writes by the leader.
    State,
    /// As a read of `State`, whatever the method.
    Query,
    /// The leader, unless it is a read that accepts stale data.
    LeaderUnlessStale,
    /// The leader.
    Leader,
}

/// The routes by their first two segments, each list in the table's order.
type Index = HashMap<(&'static str, &'static str), Vec<(Pattern, &'static Route)>>;

static INDEX: LazyLock<Index> = LazyLock::new(|| {
    let mut index = Index::new();
    for route in ROUTES {
        let mut parts = route.pattern.split('/').skip(1);
        let key = (parts.next().unwrap_or_default(), parts.next().unwrap_or_default());
        index.entry(key).or_default().push((Pattern::new(route.pattern), route));
    }
    index
});

/// The first route that matches. `path` is `raw` with its percent escapes decoded.
fn find<'a>(raw: &str, path: &'a str) -> Option<(&'static Route, Captures<'a>)> {
    let segments = Segments::new(raw, path)?;
    let candidates = INDEX.get(&(segments.get(0).unwrap_or_default(), segments.get(1).unwrap_or_default()))?;
    candidates.iter().find_map(|(pattern, route)| Some((*route, pattern.matches(&segments)?)))
}

/// Where the request for a path, as it was sent, is served. An unknown path of the API goes to the servers, which may be of
/// a newer release.
pub(crate) fn served(raw: &str) -> Served {
    let path = percent_encoding::percent_decode_str(raw).decode_utf8().unwrap_or_default();
    match find(raw, &path) {
        Some((route, _)) => route.served,
        None if raw.starts_with("/v1/") => Served::State,
        None => Served::Locally,
    }
}

/// Runs the handler of a request whose decoded path is `path`.
pub(crate) fn answer<'a>(app: &'a App, path: &'a str, call: Call) -> Pending<'a> {
    match find(call.uri.path(), path) {
        Some((route, captures)) => (route.handler)(app, call, captures),
        None => Box::pin(std::future::ready(Err(Failure::no_path()))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn routed(raw: &str) -> Option<(&'static str, [String; 2])> {
        let path = percent_encoding::percent_decode_str(raw).decode_utf8().unwrap();
        find(raw, &path).map(|(route, captures)| (route.pattern, captures.map(str::to_owned)))
    }

    #[test]
    fn every_route_is_reachable() {
        for route in ROUTES {
            let path = route.pattern.replace("{}", "x").replace('*', "y/z");
            assert_eq!(routed(&path).map(|(pattern, _)| pattern), Some(route.pattern), "an earlier route hides it");
        }
    }

    #[test]
    fn job_ids_may_contain_slashes() {
        let expect = |pattern, id: &str, tag: &str| Some((pattern, [id.to_owned(), tag.to_owned()]));
        assert_eq!(routed("/v1/job/a/b"), expect("/v1/job/*", "a/b", ""));
        assert_eq!(routed("/v1/job/a/b/summary"), expect("/v1/job/*/summary", "a/b", ""));
        assert_eq!(routed("/v1/job/a%2Fsummary"), expect("/v1/job/*", "a/summary", ""));
        assert_eq!(routed("/v1/job/summary"), expect("/v1/job/*", "summary", ""));
        assert_eq!(routed("/v1/job/%C3%A4/b/versions/x/y/tag"), expect("/v1/job/*/versions/*/tag", "ä/b", "x/y"));
        assert_eq!(routed("/v1/nothing"), None);
    }

    #[test]
    fn only_routes_without_cluster_data_are_public() {
        let is_public = |route: &&Route| route.read == Access::Public || route.write == Access::Public;
        let public: Vec<_> = ROUTES.iter().filter(is_public).map(|route| route.pattern).collect();
        let expected = [
            "/",
            "/ui",
            "/ui/",
            "/.well-known/jwks.json",
            "/v1/agent/health",
            "/v1/status/leader",
            "/v1/status/peers",
            "/v1/regions",
            "/v1/metrics",
        ];
        assert_eq!(public, expected);
    }
}
