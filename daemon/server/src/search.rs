//! Prefix search for IDs and fuzzy search for names, as pure functions of the state.

mod fuzzy;

use nomadd_model::{SearchRequest, SearchResponse};
use nomadd_state::State;

use crate::error::{EndpointError, EndpointResult};

pub use fuzzy::{fuzzy, fuzzy_among_visible, fuzzy_with_config};

/// The maximum number of matches per context.
const MAX_MATCHES: usize = 20;

/// Nomad's search contexts, in the order of `all`.
const CONTEXTS: [&str; 12] = [
    "allocs",
    "jobs",
    "nodes",
    "node_pools",
    "evals",
    "deployment",
    "plugins",
    "volumes",
    "host_volumes",
    "scaling_policy",
    "vars",
    "namespaces",
];

/// A search result, as the ACL check sees it.
#[derive(Clone, Copy, Debug)]
pub struct SearchObject<'a> {
    /// Nomad's name of its kind, such as `jobs` or `vars`.
    pub context: &'a str,
    /// The namespace; empty for an object that has none.
    pub namespace: &'a str,
    /// The path of a variable, or the name of a node pool or a namespace. ACL rules name no other objects, so it may be
    /// empty.
    pub id: &'a str,
}

/// Returns whether the caller may see an object.
pub type VisibilityFilter<'a> = &'a dyn Fn(&SearchObject<'_>) -> bool;

/// The objects of one context that are searched: those of the requested namespace that the caller may see.
#[derive(Clone, Copy)]
struct SearchFilter<'a> {
    context: &'a str,
    namespace: &'a str,
    visible: VisibilityFilter<'a>,
}

impl SearchFilter<'_> {
    fn allows(self, namespace: &str, id: &str) -> bool {
        (self.namespace == "*" || namespace.is_empty() || namespace == self.namespace)
            && (self.visible)(&SearchObject { context: self.context, namespace, id })
    }
}

/// Finds IDs with a prefix, in one context or in all. `namespace` may be `*`.
pub fn prefix(state: &State, namespace: &str, request: &SearchRequest) -> EndpointResult<SearchResponse> {
    prefix_among_visible(state, namespace, request, &|_| true)
}

/// [`prefix`] among what the caller may see. Hidden objects do not count towards the limit, or truncation would reveal
/// them.
pub fn prefix_among_visible(
    state: &State,
    namespace: &str,
    request: &SearchRequest,
    visible: VisibilityFilter<'_>,
) -> EndpointResult<SearchResponse> {
    let contexts = parse_contexts(&request.context)?;
    let mut response = SearchResponse::default();
    for context in contexts {
        let (matches, truncated) = search_context(state, SearchFilter { context, namespace, visible }, &request.prefix);
        response.matches.insert(context.to_owned(), Some(matches).filter(|matches| !matches.is_empty()));
        response.truncations.insert(context.to_owned(), truncated);
    }
    Ok(response)
}

/// The contexts that a request names.
fn parse_contexts(context: &str) -> EndpointResult<Vec<&'static str>> {
    if matches!(context, "" | "all") {
        return Ok(CONTEXTS.to_vec());
    }
    let context = match context {
        "deployments" => "deployment",
        other => other,
    };
    match CONTEXTS.into_iter().find(|known| *known == context) {
        Some(known) => Ok(vec![known]),
        None => Err(EndpointError::bad_request(format!(
            "invalid search context {context:?}; it must be one of {}, or all",
            CONTEXTS.join(", ")
        ))),
    }
}

fn search_context(state: &State, filter: SearchFilter<'_>, prefix: &str) -> (Vec<String>, bool) {
    let is_searched = |object_namespace: &str| filter.allows(object_namespace, "");
    let name_matches = |name: &&String| name.starts_with(prefix) && filter.allows("", name);
    match filter.context {
        "jobs" if filter.namespace != "*" => {
            let found = state.jobs_by_prefix(filter.namespace, prefix).filter(|job| is_searched(&job.namespace));
            take_limited(found.map(|job| job.id.to_string()))
        }
        "jobs" => {
            let found = state.jobs().filter(|job| job.id.starts_with(prefix) && is_searched(&job.namespace));
            take_limited(found.map(|job| job.id.to_string()))
        }
        "node_pools" => take_limited(state.node_pools().map(|pool| &pool.name).filter(name_matches).cloned()),
        "namespaces" => take_limited(state.namespaces().map(|namespace| &namespace.name).filter(name_matches).cloned()),
        "plugins" | "volumes" | "host_volumes" | "vars" => {
            take_limited(storage_objects(state, filter).map(|object| object.id).filter(|id| id.starts_with(prefix)))
        }
        _ if !is_uuid_prefix(prefix) => (Vec::new(), false),
        "allocs" => {
            let found = state.allocations_by_prefix(prefix).filter(|alloc| is_searched(&alloc.namespace));
            take_limited(found.map(|alloc| alloc.id.to_string()))
        }
        "nodes" => {
            take_limited(state.nodes_by_prefix(prefix).filter(|_| is_searched("")).map(|node| node.id.to_string()))
        }
        "evals" => {
            let found = state.evaluations_by_prefix(prefix).filter(|eval| is_searched(&eval.namespace));
            take_limited(found.map(|eval| eval.id.to_string()))
        }
        "deployment" => {
            let found = state.deployments_by_prefix(prefix).filter(|deployment| is_searched(&deployment.namespace));
            take_limited(found.map(|deployment| deployment.id.to_string()))
        }
        "scaling_policy" => {
            let groups = state.jobs().filter(|job| is_searched(&job.namespace)).flat_map(|job| &job.task_groups);
            let ids = groups.filter_map(|group| group.scaling.as_ref()).map(|policy| policy.id.to_string());
            take_limited(ids.filter(|id| id.starts_with(prefix)))
        }
        _ => (Vec::new(), false),
    }
}

/// A plugin, volume or variable, as searches see it.
struct NamedObject {
    id: String,
    name: String,
    /// Empty for a plugin.
    namespace: String,
}

/// The objects of the contexts `plugins`, `volumes`, `host_volumes` and `vars`.
fn storage_objects<'a>(state: &'a State, filter: SearchFilter<'a>) -> impl Iterator<Item = NamedObject> + use<'a> {
    let named = |id: &str, name: &str, object_namespace: &str| NamedObject {
        id: id.to_owned(),
        name: name.to_owned(),
        namespace: object_namespace.to_owned(),
    };
    let objects: Box<dyn Iterator<Item = NamedObject>> = match filter.context {
        "plugins" => Box::new(state.csi_plugins().into_keys().map(move |id| named(&id, &id, ""))),
        "volumes" => Box::new(
            state
                .csi_volumes()
                .map(move |stored| named(&stored.volume.id, &stored.volume.id, &stored.volume.namespace)),
        ),
        "host_volumes" => Box::new(
            state
                .host_volumes()
                .map(move |stored| named(&stored.volume.id, &stored.volume.name, &stored.volume.namespace)),
        ),
        _ => Box::new(
            state.variables().map(move |stored| named(&stored.meta.path, &stored.meta.path, &stored.meta.namespace)),
        ),
    };
    objects.filter(move |object| filter.allows(&object.namespace, &object.id))
}

fn take_limited(found: impl Iterator<Item = String>) -> (Vec<String>, bool) {
    let mut found: Vec<_> = found.take(MAX_MATCHES + 1).collect();
    let truncated = found.len() > MAX_MATCHES;
    found.truncate(MAX_MATCHES);
    (found, truncated)
}

/// Whether a string can be the prefix of a UUID.
fn is_uuid_prefix(prefix: &str) -> bool {
    prefix.len() <= 36 && prefix.bytes().all(|c| c.is_ascii_hexdigit() || c == b'-')
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use nomadd_model::{FuzzySearchRequest, Job, Node, NodeId, Service, TaskGroup, Time};
    use nomadd_state::{Command, JobRegister, NodeRegister};

    use super::*;

    fn state() -> State {
        let mut state = State::new();
        for (index, id) in (1..).zip(["web", "website", "api"]) {
            let service = Service { name: format!("{id}-http"), ..Service::default() };
            let group = TaskGroup { name: "g".into(), services: vec![service], ..TaskGroup::default() };
            let job = Job {
                id: id.into(),
                name: id.into(),
                namespace: "default".into(),
                task_groups: vec![group],
                ..Job::default()
            };
            let register = JobRegister { job: Arc::new(job), ..JobRegister::default() };
            state.apply(index, Time(1), Command::JobRegister(register));
        }
        let node = Node { id: NodeId([0x23; 16]), name: "webhost".into(), ..Node::default() };
        let register = NodeRegister { node: Arc::new(node), ..NodeRegister::default() };
        state.apply(9, Time(1), Command::NodeRegister(register));
        state
    }

    fn prefix_search(context: &str, text: &str) -> EndpointResult<SearchResponse> {
        let request = SearchRequest { context: context.into(), prefix: text.into(), ..SearchRequest::default() };
        prefix(&state(), "default", &request)
    }

    #[test]
    fn a_prefix_finds_ids_of_one_kind_or_of_all() {
        assert_eq!(prefix_search("jobs", "we").unwrap().matches["jobs"].as_deref().unwrap(), ["web", "website"]);
        assert_eq!(
            prefix_search("nodes", "2").unwrap().matches["nodes"].as_deref().unwrap(),
            ["23232323-2323-2323-2323-232323232323"]
        );
        let all = prefix_search("all", "web").unwrap();
        assert_eq!((all.matches.len(), all.truncations.len()), (12, 12));
        assert!(all.matches["nodes"].is_none(), "nodes are not matched by name");
        assert_eq!(prefix_search("jbos", "x").unwrap_err().status, 400);
    }

    #[test]
    fn fuzzy_search_ranks_earlier_matches_first_and_reports_their_scope() {
        let fuzzy_search = |text: &str| {
            let request =
                FuzzySearchRequest { context: "all".into(), text: text.into(), ..FuzzySearchRequest::default() };
            fuzzy(&state(), "default", &request)
        };
        let found = fuzzy_search("WEB").unwrap();
        let names: Vec<_> = found.matches["jobs"].iter().map(|hit| hit.id.as_str()).collect();
        assert_eq!(names, ["web", "website"]);
        assert_eq!(found.matches["services"][0].scope, ["default", "web", "g"]);
        assert_eq!(found.matches["nodes"][0].id, "webhost");
        let error = fuzzy_search("w").unwrap_err();
        assert_eq!(error.message, "fuzzy search query must be at least 2 characters, got 1");
    }
}
