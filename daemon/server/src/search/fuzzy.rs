//! Fuzzy search: a case-insensitive substring match on names. An earlier match in the name ranks higher.
//!
//! As in Nomad's API, a *context* is a kind of object, and the `scope` of a match lists the namespace and IDs that
//! locate it.

use std::collections::BTreeMap;

use nomadd_model::{FuzzyMatch, FuzzySearchRequest, FuzzySearchResponse, Job};
use nomadd_state::State;

use super::{SearchFilter, VisibilityFilter, parse_contexts, search_context, storage_objects};
use crate::config::SearchConfig;
use crate::error::{EndpointError, EndpointResult};

/// Contexts whose ids are UUIDs: searched by prefix.
const PREFIX_CONTEXTS: [&str; 3] = ["evals", "deployment", "scaling_policy"];
/// The contexts that fuzzy search finds within jobs.
const JOB_CONTEXTS: [&str; 6] = ["groups", "tasks", "services", "images", "commands", "classes"];

#[derive(Default)]
struct Matches {
    by_context: BTreeMap<&'static str, Vec<(usize, FuzzyMatch)>>,
}

impl Matches {
    fn add_if_matching(&mut self, context: &'static str, name: &str, needle: &str, scope: &[&str]) {
        let Some(position) = name.to_lowercase().find(needle) else { return };
        let scope = scope.iter().map(|part| (*part).to_owned()).collect();
        self.by_context.entry(context).or_default().push((position, FuzzyMatch { id: name.to_owned(), scope }));
    }
}

/// Finds names that contain a string, in one context or in all. `namespace` may be `*`.
pub fn fuzzy(state: &State, namespace: &str, request: &FuzzySearchRequest) -> EndpointResult<FuzzySearchResponse> {
    fuzzy_among_visible(state, namespace, request, &|_| true)
}

/// [`fuzzy`] among what the caller may see.
pub fn fuzzy_among_visible(
    state: &State,
    namespace: &str,
    request: &FuzzySearchRequest,
    visible: VisibilityFilter<'_>,
) -> EndpointResult<FuzzySearchResponse> {
    fuzzy_with_config(&SearchConfig::default(), state, namespace, request, visible)
}

/// [`fuzzy_among_visible`] within the limits of `server.search`.
pub fn fuzzy_with_config(
    config: &SearchConfig,
    state: &State,
    namespace: &str,
    request: &FuzzySearchRequest,
    visible: VisibilityFilter<'_>,
) -> EndpointResult<FuzzySearchResponse> {
    if !config.fuzzy_enabled {
        return Err(EndpointError::server_error("fuzzy search is not enabled"));
    }
    let (min_length, limit) = (config.min_term_length, config.limit_query.min(config.limit_results));
    let length = request.text.chars().count();
    if length < min_length {
        let text = format!("fuzzy search query must be at least {min_length} characters, got {length}");
        return Err(EndpointError::server_error(text));
    }
    let job_context = JOB_CONTEXTS.into_iter().find(|known| *known == request.context);
    let contexts = if job_context.is_some() { vec!["jobs"] } else { parse_contexts(&request.context)? };
    let needle = request.text.to_lowercase();
    let mut found = Matches::default();
    let mut response = FuzzySearchResponse::default();
    for context in contexts {
        let filter = SearchFilter { context, namespace, visible };
        let is_searched = |object_namespace: &str| filter.allows(object_namespace, "");
        match context {
            "jobs" => state
                .jobs()
                .filter(|job| is_searched(&job.namespace))
                .for_each(|job| search_job(&mut found, job, &needle)),
            "nodes" => {
                for node in state.nodes().filter(|_| is_searched("")) {
                    found.add_if_matching("nodes", &node.name, &needle, &[&node.id.to_string()]);
                    found.add_if_matching("classes", &node.node_class, &needle, &[&node.id.to_string()]);
                }
            }
            "allocs" => {
                for allocation in state.allocations().filter(|allocation| is_searched(&allocation.namespace)) {
                    let id = allocation.id.to_string();
                    found.add_if_matching("allocs", &allocation.name, &needle, &[&allocation.namespace, &id]);
                }
            }
            "node_pools" => {
                for pool in state.node_pools().filter(|pool| filter.allows("", &pool.name)) {
                    found.add_if_matching(context, &pool.name, &needle, &[]);
                }
            }
            "namespaces" => {
                for object in state.namespaces().filter(|object| filter.allows("", &object.name)) {
                    found.add_if_matching(context, &object.name, &needle, &[]);
                }
            }
            "plugins" | "volumes" | "host_volumes" | "vars" => {
                for object in storage_objects(state, filter) {
                    let scope: &[&str] =
                        if object.namespace.is_empty() { &[] } else { &[&object.namespace, &object.id] };
                    found.add_if_matching(context, &object.name, &needle, scope);
                }
            }
            _ => {
                let (ids, truncated) = search_context(state, filter, &request.text);
                let matches = ids.into_iter().map(|id| FuzzyMatch { id, scope: Vec::new() }).collect();
                response.matches.insert(context.to_owned(), matches);
                response.truncations.insert(context.to_owned(), truncated);
            }
        }
        if !PREFIX_CONTEXTS.contains(&context) {
            response.truncations.insert(context.to_owned(), false);
        }
    }
    for (context, mut matches) in found.by_context {
        if job_context.is_some_and(|job_context| job_context != context) {
            continue;
        }
        matches.sort_by(|a, b| (a.0, &a.1.id, &a.1.scope).cmp(&(b.0, &b.1.id, &b.1.scope)));
        let truncated = matches.len() > limit;
        matches.truncate(limit);
        response.matches.insert(context.to_owned(), matches.into_iter().map(|(_, hit)| hit).collect());
        response.truncations.insert(context.to_owned(), truncated);
    }
    Ok(response)
}

fn search_job(found: &mut Matches, job: &Job, needle: &str) {
    let (namespace, id) = (job.namespace.as_str(), job.id.as_str());
    found.add_if_matching("jobs", &job.name, needle, &[namespace, id]);
    for group in &job.task_groups {
        found.add_if_matching("groups", &group.name, needle, &[namespace, id]);
        for service in &group.services {
            found.add_if_matching("services", &service.name, needle, &[namespace, id, &group.name]);
        }
        for task in &group.tasks {
            found.add_if_matching("tasks", &task.name, needle, &[namespace, id, &group.name]);
            for service in &task.services {
                found.add_if_matching("services", &service.name, needle, &[namespace, id, &group.name, &task.name]);
            }
            for (key, context) in [("image", "images"), ("command", "commands")] {
                if let Some(text) = task.config.get(key).and_then(|value| value.as_str()) {
                    found.add_if_matching(context, text, needle, &[namespace, id, &group.name, &task.name]);
                }
            }
        }
    }
}
