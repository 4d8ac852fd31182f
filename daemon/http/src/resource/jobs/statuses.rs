//! `/v1/jobs/statuses`: jobs with summaries of their allocations and latest deployment, for dashboards.
//!
//! Dashboards send blocking queries to this route, and a busy cluster changes constantly. The response's index is
//! therefore that of the page and not of the state's tables, so that changes to other jobs do not end such a query.

use std::sync::Arc;

use nomadd_model::{Job, JobStatusesRequest, SharedStr};
use nomadd_state::{NamespacedKey, State, Table};
use serde_json::Value;

use crate::app::App;
use crate::authorize::NamespaceFilter;
use crate::blocking;
use crate::cache::{Cacheable, CachedBody};
use crate::error::ApiError;
use crate::list_stream::{self, Format};
use crate::page::Paging;
use crate::request::ApiRequest;
use crate::response::{self, ApiResult};
use crate::view;

/// With more allocations than this, the response is streamed instead of built in memory.
const STREAMING_THRESHOLD: usize = 10_000;

/// The tables that the response depends on.
const TABLES: &[Table] = &[Table::Jobs, Table::Allocations, Table::Deployments];

/// `/v1/jobs/statuses`.
pub async fn statuses(app: &App, mut req: ApiRequest) -> ApiResult {
    if !req.is_get() && !req.is_put_or_post() {
        return Err(ApiError::method_not_allowed());
    }
    let request: JobStatusesRequest =
        if req.is_put_or_post() { req.json_or_default().await? } else { Default::default() };
    let key = blocking::cache_key(&format!("statuses {request:?}"), req.authorization.cache_key, &req.parameters);
    let selector = Selector::from_request(&req, request)?;
    let pretty = req.flag("pretty")?;
    let (cache, page_key) = (Arc::clone(&app.cache), key.clone());
    let (mut meta, state, page) = blocking::scan_query(app, &req, TABLES, move |state| {
        let index = blocking::max_index(state, TABLES);
        let page = cache.statuses.get_or_build(&page_key, index, |previous| selector.compute_page(state, previous))?;
        Ok((page.index, page))
    })
    .await?;
    if page.allocation_count > STREAMING_THRESHOLD {
        meta.next_token = page.next_token;
        let format = Format::from_pretty(pretty);
        let body = list_stream::body(&app.runtime.tasks, state, page.jobs, format, move |state, key| {
            Some(format.serialize_entry(&view::job_statuses_entry(state, state.job(&key.namespace, &key.id)?)))
        });
        return response::query_response_from_body(&meta, body);
    }
    let cache = Arc::clone(&app.cache);
    let cached = app.cache.scan_pool.run(move || {
        cache.get_or_build(&key, blocking::max_index(&state, TABLES), || {
            let jobs = page.jobs.iter().filter_map(|key| state.job(&key.namespace, &key.id));
            let statuses: Vec<Value> = jobs.map(|job| view::job_statuses_entry(&state, job)).collect();
            Ok::<_, ApiError>(CachedBody {
                bytes: response::serialize(&statuses, pretty).map_err(ApiError::internal)?.into(),
                next_token: page.next_token.clone(),
            })
        })
    });
    let cached = cached.await.map_err(ApiError::internal)??;
    meta.next_token = cached.next_token;
    response::query_response_from_body(&meta, cached.bytes)
}

/// The parameters that select jobs.
struct Selector {
    request: JobStatusesRequest,
    namespace_filter: NamespaceFilter,
    paging: Paging,
}

/// The jobs on a page, and the index of their last change.
#[derive(Clone, Debug)]
pub struct JobStatusPage {
    jobs: Arc<Vec<NamespacedKey>>,
    /// The token of the next page.
    next_token: Option<String>,
    /// The index of the jobs table when the jobs were selected.
    jobs_table_index: u64,
    /// The index at which this set of jobs was first seen, or one of their allocations was first seen to be deleted.
    /// Deleted objects have no index of their own.
    set_change_index: u64,
    /// How many allocations they have.
    allocation_count: usize,
    /// The highest index of everything on the page.
    index: u64,
}

impl Cacheable for JobStatusPage {
    fn size(&self) -> usize {
        self.jobs.len() * size_of::<NamespacedKey>()
    }
}

impl Selector {
    fn from_request(req: &ApiRequest, request: JobStatusesRequest) -> Result<Self, ApiError> {
        // The most recently modified job comes first.
        Ok(Self { request, namespace_filter: req.namespace_filter(), paging: Paging::from_request(req)?.reversed() })
    }

    /// Computes the page for a state. `previous` is the same page for another state.
    fn compute_page(&self, state: &State, previous: Option<&JobStatusPage>) -> Result<JobStatusPage, ApiError> {
        let jobs_table_index = state.table_index(Table::Jobs);
        let (jobs, next_token, set_change_index) = match previous {
            Some(previous) if previous.jobs_table_index == jobs_table_index => {
                (Arc::clone(&previous.jobs), previous.next_token.clone(), previous.set_change_index)
            }
            _ => {
                let (jobs, next_token) = self.select(state)?;
                let unchanged = previous.filter(|previous| *previous.jobs == jobs);
                // `previous` may have been computed from a newer state.
                let set_change_index =
                    unchanged.map_or(jobs_table_index, |previous| previous.set_change_index.min(jobs_table_index));
                (Arc::new(jobs), next_token, set_change_index)
            }
        };
        let allocation_count = jobs.iter().map(|key| state.allocations_by_job(&key.namespace, &key.id).count()).sum();
        let set_change_index = match previous {
            Some(previous) if previous.allocation_count > allocation_count => state.table_index(Table::Allocations),
            _ => set_change_index,
        };
        let index = jobs.iter().map(|key| last_modify_index(state, key)).fold(set_change_index, u64::max);
        Ok(JobStatusPage { jobs, next_token, jobs_table_index, set_change_index, allocation_count, index })
    }

    /// Returns the jobs of the page, and the token of the next one.
    fn select(&self, state: &State) -> Result<(Vec<NamespacedKey>, Option<String>), ApiError> {
        let Self { request, namespace_filter, paging } = self;
        let mut found: Vec<&Arc<Job>> = if request.jobs.is_empty() {
            state.jobs().filter(|job| namespace_filter.includes(&job.namespace)).collect()
        } else {
            request.jobs.iter().filter_map(|requested| state.job(&requested.namespace, &requested.id)).collect()
        };
        found.retain(|job| {
            (request.include_children || job.parent_id.is_empty()) && namespace_filter.may_read(&job.namespace)
        });
        found.sort_unstable_by(|a, b| sort_key(a).cmp(&sort_key(b)));
        found.dedup_by(|a, b| Arc::ptr_eq(a, b));
        paging.page(
            found.into_iter(),
            |job| (job.modify_index, job.namespace.clone(), job.id.clone()),
            |job| format!("{}.{}.{}", job.modify_index, job.namespace, job.id),
            |token| {
                let mut parts = token.splitn(3, '.');
                Some((parts.next()?.parse().ok()?, SharedStr::from(parts.next()?), SharedStr::from(parts.next()?)))
            },
            |paging, job| paging.matches_filter(&***job, Job::FIELDS),
            |job| NamespacedKey::new(&job.namespace, &job.id),
        )
    }
}

/// A job's sort key.
fn sort_key(job: &Job) -> (u64, &str, &str) {
    (job.modify_index, job.namespace.as_str(), job.id.as_str())
}

/// The highest index of the data shown for a job.
fn last_modify_index(state: &State, key: &NamespacedKey) -> u64 {
    let job = state.job(&key.namespace, &key.id).map(|job| job.modify_index);
    let deployment = state.latest_deployment(&key.namespace, &key.id).map(|deployment| deployment.modify_index);
    let allocations = state.allocations_by_job(&key.namespace, &key.id).map(|allocation| allocation.modify_index);
    allocations.chain(job).chain(deployment).max().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use axum::body::Body;
    use axum::http::{HeaderMap, Method, Uri};
    use nomadd_model::{
        AllocationId, AllocationStop, ClientStatus, DesiredStatus, Node, NodeId, NodeStatus, Placement, PlacementBatch,
        Plan, TaskGroup, Time,
    };
    use nomadd_state::{Command, EvaluationDelete, JobDeregister, JobRegister, NodeRegister, PlanResults};

    use super::*;

    const ALLOCATION: AllocationId = AllocationId([1; 16]);

    fn selector(query: &str) -> Selector {
        let req = ApiRequest {
            method: Method::GET,
            uri: Uri::default(),
            parameters: crate::request::parse_query(query).unwrap(),
            headers: HeaderMap::new(),
            body: Mutex::new(Body::empty()),
            upgrade: None,
            park_handle: None,
            authorization: crate::authorize::UNRESTRICTED.clone(),
            required_access: crate::route::Access::Management,
        };
        Selector::from_request(&req, JobStatusesRequest::default()).unwrap()
    }

    /// A state with a node at index 1 and these jobs, registered in order from index 2.
    fn state_with_jobs(ids: &[&str]) -> State {
        let mut state = State::new();
        let node = Node { id: NodeId([1; 16]), name: "n".into(), status: NodeStatus::Ready, ..Node::default() };
        let register = NodeRegister { node: Arc::new(node), ..NodeRegister::default() };
        state.apply(1, Time(1), Command::NodeRegister(register));
        (2..).zip(ids).for_each(|(index, id)| register_job(&mut state, index, id));
        state
    }

    fn register_job(state: &mut State, index: u64, id: &str) {
        let group = TaskGroup { name: "g".into(), count: 1, ..TaskGroup::default() };
        let job = Job { id: id.into(), namespace: "default".into(), task_groups: vec![group], ..Job::default() };
        let register = JobRegister { job: Arc::new(job), ..JobRegister::default() };
        state.apply(index, Time(1), Command::JobRegister(register));
    }

    fn purge(state: &mut State, index: u64, id: &str) {
        let purge =
            JobDeregister { namespace: "default".into(), id: id.into(), purge: true, ..JobDeregister::default() };
        state.apply(index, Time(1), Command::JobDeregister(purge));
    }

    /// Commits a plan for the first job, `web`.
    fn apply_plan(state: &mut State, index: u64, plan: Plan) {
        let plan = Plan { namespace: "default".into(), job_id: "web".into(), job_create_index: 2, ..plan };
        state.apply(index, Time(1), Command::PlanResults(PlanResults { plans: vec![plan], evaluations: vec![] }));
    }

    fn place_one(state: &mut State, index: u64) {
        let resources = Some(Arc::default());
        let placement = Placement { id: ALLOCATION, node_id: NodeId([1; 16]), resources, ..Placement::default() };
        let batch = PlacementBatch { task_group: "g".into(), placements: vec![placement], ..PlacementBatch::default() };
        apply_plan(state, index, Plan { placements: vec![batch], ..Plan::default() });
        assert_eq!(state.allocation_count(), 1);
    }

    #[test]
    fn only_changes_on_the_page_raise_its_index() {
        let (mut state, selector) = (state_with_jobs(&["web"]), selector("filter=ID+%3D%3D+web"));
        let first = selector.compute_page(&state, None).unwrap();
        assert_eq!((first.jobs.len(), first.index), (1, 2));
        register_job(&mut state, 3, "other");
        let after_unrelated_change = selector.compute_page(&state, Some(&first)).unwrap();
        assert_eq!(after_unrelated_change.index, 2);
        place_one(&mut state, 4);
        let placed = selector.compute_page(&state, Some(&after_unrelated_change)).unwrap();
        assert_eq!(placed.index, 4);
        let (desired_status, client_status) = (DesiredStatus::Stop, Some(ClientStatus::Lost));
        let lost = AllocationStop { id: ALLOCATION, desired_status, client_status, ..AllocationStop::default() };
        apply_plan(&mut state, 5, Plan { stops: vec![lost], ..Plan::default() });
        let collect = EvaluationDelete { allocations: vec![ALLOCATION], ..EvaluationDelete::default() };
        state.apply(6, Time(1), Command::EvaluationDelete(collect));
        let collected = selector.compute_page(&state, Some(&placed)).unwrap();
        assert_eq!((collected.allocation_count, collected.index), (0, 6));
        purge(&mut state, 7, "web");
        let purged = selector.compute_page(&state, Some(&collected)).unwrap();
        assert_eq!((purged.jobs.len(), purged.index), (0, 7));
    }

    #[test]
    fn purging_a_job_shifts_the_page() {
        let (mut state, selector) = (state_with_jobs(&["a", "b", "c"]), selector("per_page=2"));
        let ids = |page: &JobStatusPage| page.jobs.iter().map(|key| key.id.as_str()).collect::<Vec<_>>().join(" ");
        let first = selector.compute_page(&state, None).unwrap();
        assert_eq!((ids(&first).as_str(), first.next_token.as_deref()), ("c b", Some("2.default.a")));
        purge(&mut state, 9, "c");
        let shifted = selector.compute_page(&state, Some(&first)).unwrap();
        assert_eq!((ids(&shifted).as_str(), shifted.index), ("b a", 9));
    }

    #[test]
    fn an_older_state_never_reports_a_newer_index() {
        let (older, selector) = (state_with_jobs(&["web"]), selector("filter=ID+%3D%3D+web"));
        let mut newer = older.clone();
        register_job(&mut newer, 3, "other");
        let page = selector.compute_page(&newer, None).unwrap();
        assert_eq!(page.index, 3);
        assert_eq!(selector.compute_page(&older, Some(&page)).unwrap().index, 2);
    }

    #[test]
    fn a_stopping_allocation_is_shown_while_it_exists() {
        let mut state = state_with_jobs(&["web"]);
        place_one(&mut state, 3);
        let stop = AllocationStop { id: ALLOCATION, desired_status: DesiredStatus::Stop, ..AllocationStop::default() };
        apply_plan(&mut state, 4, Plan { stops: vec![stop], ..Plan::default() });
        assert_eq!(state.allocation(ALLOCATION).unwrap().desired_status, DesiredStatus::Stop);
        let statuses = view::job_statuses_entry(&state, state.job("default", "web").unwrap());
        assert_eq!(statuses["Allocs"].as_array().map(Vec::len), Some(1), "{statuses}");
    }
}
