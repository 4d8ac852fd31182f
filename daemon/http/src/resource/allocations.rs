//! Allocations: list, read, stop, their services and checks.

use std::sync::Arc;

use axum::body::Body;
use nomadd_model::AllocationId;
use nomadd_runtime::Tasks;
use nomadd_server::allocations::{self, StopOptions};
use nomadd_state::{State, Table, WatchKey};

use crate::app::App;
use crate::authorize::NamespaceFilter;
use crate::blocking;
use crate::cache::{Cacheable, IndexedCache};
use crate::error::ApiError;
use crate::list_stream::{self, Format};
use crate::page::Paging;
use crate::request::ApiRequest;
use crate::response::{self, ApiResult};
use crate::view::AllocationParts;
use crate::{ids, view};

/// With more allocations than this, the list is streamed instead of built in memory.
const STREAMING_THRESHOLD: usize = 2_000;

/// The optional parts of allocation stubs that the request asks for.
pub fn requested_stub_parts(req: &ApiRequest) -> Result<AllocationParts, ApiError> {
    let task_states = if req.parameter("task_states").is_some() { req.flag("task_states")? } else { true };
    Ok(AllocationParts { resources: req.flag("resources")?, task_states })
}

/// `GET /v1/allocations`: a short list is built in memory, and a long one is streamed.
pub async fn list(app: &App, req: ApiRequest) -> ApiResult {
    req.require_get()?;
    let selector = Selector {
        paging: Paging::from_request(&req)?,
        prefix: ids::parse_prefix(req.parameter_or_empty("prefix"), "alloc")?,
        namespace_filter: req.namespace_filter(),
    };
    let parts = requested_stub_parts(&req)?;
    if app.server()?.state().allocation_count() > STREAMING_THRESHOLD {
        let format = Format::from_pretty(req.flag("pretty")?);
        let (mut meta, state) = blocking::wait_for_change(app, &req, &[Table::Allocations]).await?;
        let (cache, index) = (Arc::clone(&app.cache), meta.index);
        let key = blocking::cache_key("allocations", req.authorization.cache_key, &req.parameters);
        // Scanning a million allocations is slow, so it runs on a blocking thread and once for all identical requests.
        let scan = app.cache.scan_pool.run(move || {
            let selection = selector.select_cached(&cache.allocations, &key, index, &state);
            (state, selection)
        });
        let (state, selection) = scan.await.map_err(ApiError::internal)?;
        let SortedPageKeys { sort_keys, next_token } = selection?;
        meta.next_token = next_token;
        return response::query_response_from_body(
            &meta,
            stream_stubs(&app.runtime.tasks, state, sort_keys, format, parts),
        );
    }
    blocking::list(app, &req, "allocations", &[Table::Allocations], |state| {
        let (sort_keys, next_token) = selector.select(state)?;
        let stubs =
            sort_keys.iter().filter_map(|(_, id)| Some(view::allocation_stub(state, state.allocation(*id)?, parts)));
        blocking::serialize_page(&req, (stubs.collect(), next_token))
    })
    .await
}

/// Streams the stubs of the given allocations.
fn stream_stubs(
    tasks: &Tasks,
    state: Arc<State>,
    sort_keys: Arc<Vec<SortKey>>,
    format: Format,
    parts: AllocationParts,
) -> Body {
    list_stream::body(tasks, state, sort_keys, format, move |state, (_, id)| {
        Some(format.serialize_entry(&view::allocation_stub(state, state.allocation(*id)?, parts)))
    })
}

/// The parameters that select allocations.
struct Selector {
    paging: Paging,
    prefix: String,
    namespace_filter: NamespaceFilter,
}

/// The sort key: the create index (0 when sorting by ID) and the ID.
type SortKey = (u64, AllocationId);

/// The sorted keys of a long list, and the token of the next page.
#[derive(Clone, Debug)]
pub struct SortedPageKeys {
    sort_keys: Arc<Vec<SortKey>>,
    next_token: Option<String>,
}

impl Cacheable for SortedPageKeys {
    // Enough for a million allocations.
    const MAX_ENTRY_BYTES: usize = 32 << 20;
    const MAX_TOTAL_BYTES: usize = 32 << 20;
    fn size(&self) -> usize {
        self.sort_keys.len() * size_of::<SortKey>()
    }
}

impl Selector {
    /// Selects the page through the cache, once per `key` and index.
    fn select_cached(
        &self,
        cache: &IndexedCache<SortedPageKeys>,
        key: &str,
        index: u64,
        state: &State,
    ) -> Result<SortedPageKeys, ApiError> {
        cache.get_or_build(key, index, |_| {
            let (mut ids, next_token) = self.select(state)?;
            // The vector has capacity for all allocations, and is about to be cached.
            ids.shrink_to_fit();
            Ok(SortedPageKeys { sort_keys: Arc::new(ids), next_token })
        })
    }

    /// Returns the sorted keys of the page, and the token of the next one.
    fn select(&self, state: &State) -> Result<(Vec<SortKey>, Option<String>), ApiError> {
        let by_id = !self.prefix.is_empty();
        // Allocate once: growing would briefly need twice the memory, and untouched memory pages cost nothing.
        let mut found: Vec<SortKey> = Vec::with_capacity(if by_id { 0 } else { state.allocation_count() });
        // Without a prefix the order is oldest first; with one it is by ID.
        found.extend(
            state
                .allocations_by_prefix(&self.prefix)
                .filter(|allocation| self.namespace_filter.includes(&allocation.namespace))
                .map(|allocation| (if by_id { 0 } else { allocation.create_index }, allocation.id)),
        );
        found.sort_unstable();
        if self.paging.is_unpaged() {
            if self.paging.reverse {
                found.reverse();
            }
            return Ok((found, None));
        }
        self.paging.page(
            found.into_iter(),
            |key| *key,
            |(index, id)| ids::format_page_token(by_id, *index, id),
            |token| ids::parse_page_token(by_id, token),
            |paging, (_, id)| match state.allocation(*id) {
                Some(allocation) => paging.matches_filter(&**allocation, nomadd_model::Allocation::FIELDS),
                None => Ok(false),
            },
            |key| *key,
        )
    }
}

/// `GET /v1/allocation/ID`.
pub async fn read(app: &App, req: ApiRequest, id: &str) -> ApiResult {
    req.require_get()?;
    let id: AllocationId = ids::parse(id, "alloc")?;
    let (meta, found) = blocking::query(app, &req, &[WatchKey::Allocation(id)], |state| {
        Ok(match state.allocation(id) {
            Some(allocation) => (allocation.modify_index, Some(view::allocation(state, allocation)?)),
            None => (state.table_index(Table::Allocations), None),
        })
    })
    .await?;
    response::query_response(
        &req,
        &meta,
        &found.ok_or_else(|| ApiError::not_found("alloc not found").with_meta(&meta))?,
    )
}

/// `PUT /v1/allocation/ID/stop`.
pub async fn stop(app: &App, req: ApiRequest, id: &str) -> ApiResult {
    req.require_put()?;
    let id: AllocationId = ids::parse(id, "alloc")?;
    let options =
        StopOptions { no_shutdown_delay: req.flag("no_shutdown_delay")?, reschedule: req.flag("reschedule")? };
    let (index, result) = allocations::stop(app.server()?, &app.caller(&req)?, id, options).await?;
    response::write_response_with_index(&req, index, &result)
}

/// `GET /v1/allocation/ID/checks`: the results are on the allocation's node.
pub async fn checks(app: &App, req: ApiRequest, id: &str) -> ApiResult {
    req.require_get()?;
    let parsed: AllocationId = ids::parse(id, "alloc")?;
    let is_local = app.client.as_ref().is_some_and(|client| client.allocation_status(parsed).is_ok());
    if !is_local && app.server.as_ref().is_some_and(|server| server.state().allocation(parsed).is_none()) {
        return Err(ApiError::not_found("alloc not found"));
    }
    super::client::allocation_checks(app, req, id).await
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt as _;
    use nomadd_model::{Job, Node, NodeId, NodeStatus, Placement, PlacementBatch, Plan, Task, TaskGroup, Time};
    use nomadd_state::{Command, JobRegister, NodeRegister, PlanResults};

    use super::*;

    /// A state with `count` allocations of one job on one node.
    fn state_with_allocations(count: u32) -> State {
        let mut state = State::new();
        let mut index = 1;
        let mut apply = |command| {
            index += 1;
            state.apply(index, Time(1), command)
        };
        let node_id = NodeId([1; 16]);
        let node = Node { id: node_id, name: "n".into(), status: NodeStatus::Ready, ..Node::default() };
        apply(Command::NodeRegister(NodeRegister { node: Arc::new(node), ..NodeRegister::default() }));
        let tasks = vec![Task { name: "t".into(), ..Task::default() }];
        let group = TaskGroup { name: "g".into(), count: i64::from(count), tasks, ..TaskGroup::default() };
        let job = Job { id: "j".into(), namespace: "default".into(), task_groups: vec![group], ..Job::default() };
        apply(Command::JobRegister(JobRegister { job: Arc::new(job), ..JobRegister::default() }));
        let placement = |number: u32| {
            let mut id = [0; 16];
            id[..4].copy_from_slice(&number.wrapping_mul(0x9e37_79b9).to_be_bytes());
            id[15] = 1;
            let resources = Some(Arc::default());
            Placement { id: AllocationId(id), node_id, index: number.into(), resources, ..Placement::default() }
        };
        let mut placed = 0;
        while placed < count {
            let additional = (count - placed).min(3_000);
            let placements = (placed..placed + additional).map(placement).collect();
            let batch = PlacementBatch { task_group: "g".into(), placements, ..PlacementBatch::default() };
            let plan = Plan {
                namespace: "default".into(),
                job_id: "j".into(),
                job_create_index: 3,
                snapshot_index: 3 + u64::from(placed / 3_000),
                placements: vec![batch],
                ..Plan::default()
            };
            apply(Command::PlanResults(PlanResults { plans: vec![plan], evaluations: vec![] }));
            placed += additional;
        }
        assert_eq!(state.allocation_count(), count as usize);
        state
    }

    /// The optional stub parts that a list has by default.
    const PARTS: AllocationParts = AllocationParts { resources: false, task_states: true };

    fn selector() -> Selector {
        Selector { paging: Paging::default(), prefix: String::new(), namespace_filter: NamespaceFilter::all() }
    }

    #[test]
    fn identical_requests_share_one_selection() {
        let (cache, state) = (IndexedCache::default(), state_with_allocations(3));
        let select = |index| selector().select_cached(&cache, "allocations", index, &state).unwrap().sort_keys;
        let first = select(7);
        assert!(first.len() == 3 && Arc::ptr_eq(&first, &select(7)));
        assert!(!Arc::ptr_eq(&first, &select(8)), "a new index needs a new selection");
    }

    #[tokio::test]
    async fn a_long_list_has_every_allocation_once_and_in_order() {
        let state = Arc::new(state_with_allocations(3_000));
        let ids = selector().select_cached(&IndexedCache::default(), "allocations", 1, &state).unwrap().sort_keys;
        let body = stream_stubs(&Tasks::new(), state, Arc::clone(&ids), Format::Compact, PARTS);
        let list: Vec<serde_json::Value> = serde_json::from_slice(&body.collect().await.unwrap().to_bytes()).unwrap();
        let listed_ids: Vec<&str> = list.iter().map(|stub| stub["ID"].as_str().unwrap()).collect();
        let expected: Vec<String> = ids.iter().map(|(_, id)| id.to_string()).collect();
        assert!(listed_ids.len() == 3_000 && listed_ids == expected);
    }

    /// `cargo test --release -p nomadd-http --lib -- --ignored --nocapture a_million`
    #[tokio::test]
    #[ignore = "a measurement that takes a minute"]
    async fn a_million_allocations_are_listed_with_under_50_mb_of_overhead() {
        let memory = |key: &str| {
            let status = std::fs::read_to_string("/proc/self/status").unwrap();
            let line = status.lines().find_map(|line| line.strip_prefix(key)).unwrap();
            line.split_whitespace().next().unwrap().parse::<f64>().unwrap() * 1024.0 / 1e6
        };
        let (cache, state) = (IndexedCache::default(), Arc::new(state_with_allocations(1_000_000)));
        std::fs::write("/proc/self/clear_refs", "5").unwrap();
        let (before, started) = (memory("VmRSS:"), std::time::Instant::now());
        let ids = selector().select_cached(&cache, "allocations", 1, &state).unwrap().sort_keys;
        let second = selector().select_cached(&cache, "allocations", 1, &state).unwrap().sort_keys;
        assert!(Arc::ptr_eq(&ids, &second), "the selection must be cached");
        let mut body = stream_stubs(&Tasks::new(), state, ids, Format::Compact, PARTS);
        let mut bytes = 0;
        while let Some(frame) = body.frame().await {
            bytes += frame.unwrap().into_data().unwrap().len();
        }
        let additional = memory("VmHWM:") - before;
        eprintln!(
            "{bytes} bytes in {:?}; {additional:.1} MB more than the {before:.0} MB with the state",
            started.elapsed()
        );
        assert!(bytes > 300_000_000 && additional < 50.0);
    }
}
