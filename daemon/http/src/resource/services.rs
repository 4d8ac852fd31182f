//! The service registry. Without a `provider` parameter, responses are Nomad's and cover only the `nomad` provider.

use std::collections::{BTreeMap, BTreeSet};

use axum::http::Method;
use nomadd_model::{
    AllocationId, NodeStatus, Provider, ServiceDetail, ServiceInstance, ServiceRegistration,
    ServiceRegistrationListStub, ServiceRegistrationStub, SharedStr,
};
use nomadd_state::{ServiceKey, State, Table, WatchKey};
use serde::Serialize;
use sha2::{Digest as _, Sha256};

use crate::app::App;
use crate::error::ApiError;
use crate::page::Paging;
use crate::request::ApiRequest;
use crate::resource::namespaces::empty_write_response;
use crate::response::{self, ApiResult};
use crate::{blocking, ids};

/// The providers that a request selects, and the form of the response.
#[derive(Clone, Copy)]
enum ProviderSelection {
    /// Only the `nomad` provider, in Nomad's response format.
    NomadFormat,
    /// These providers, with health.
    Detailed(&'static [Provider]),
}

#[derive(Serialize)]
#[serde(untagged)]
enum Entry {
    #[serde(rename = "Compatible")]
    NomadFormat(ServiceRegistration),
    Detailed(ServiceDetail),
}

impl ProviderSelection {
    fn from_request(req: &ApiRequest) -> Result<Self, ApiError> {
        match req.parameter_or_empty("provider") {
            "" => Ok(Self::NomadFormat),
            "nomad" => Ok(Self::Detailed(&[Provider::Nomad])),
            "consul" => Ok(Self::Detailed(&[Provider::Consul])),
            "all" => Ok(Self::Detailed(Provider::ALL)),
            other => Err(ApiError::bad_request(format!("invalid provider {other:?}: use nomad, consul or all"))),
        }
    }

    fn includes(self, provider: Provider) -> bool {
        match self {
            Self::NomadFormat => provider == Provider::Nomad,
            Self::Detailed(providers) => providers.contains(&provider),
        }
    }

    /// The tables that a response depends on. An instance's health includes that of its node.
    fn tables(self) -> &'static [Table] {
        match self {
            Self::NomadFormat => &[Table::Services],
            Self::Detailed(_) => &[Table::Services, Table::Nodes],
        }
    }

    fn fields(self) -> &'static [&'static str] {
        match self {
            Self::NomadFormat => ServiceRegistration::FIELDS,
            Self::Detailed(_) => ServiceDetail::FIELDS,
        }
    }

    fn entry(self, state: &State, instance: &ServiceInstance) -> Entry {
        let is_unreachable = |status| matches!(status, NodeStatus::Down | NodeStatus::Disconnected);
        match self {
            Self::NomadFormat => Entry::NomadFormat(instance.to_registration()),
            Self::Detailed(_) => Entry::Detailed(
                instance.to_detail(state.node(instance.node_id).is_some_and(|node| !is_unreachable(node.status))),
            ),
        }
    }
}

/// `GET /v1/services`: the names of the services with their tags, by namespace.
pub async fn list(app: &App, req: ApiRequest) -> ApiResult {
    req.require_get()?;
    let (selection, namespace_filter) = (ProviderSelection::from_request(&req)?, req.namespace_filter());
    blocking::list(app, &req, "services", &[Table::Services], |state| {
        let mut namespaces: BTreeMap<SharedStr, BTreeMap<SharedStr, BTreeSet<SharedStr>>> = BTreeMap::new();
        for instance in state.services() {
            if selection.includes(instance.provider) && namespace_filter.includes(&instance.namespace) {
                namespaces
                    .entry(instance.namespace)
                    .or_default()
                    .entry(instance.name)
                    .or_default()
                    .extend(instance.tags);
            }
        }
        let to_stub = |(name, tags): (SharedStr, BTreeSet<SharedStr>)| ServiceRegistrationStub {
            service_name: name.to_string(),
            tags: tags.iter().map(ToString::to_string).collect(),
        };
        let stubs = namespaces.into_iter().map(|(namespace, services)| ServiceRegistrationListStub {
            namespace: namespace.to_string(),
            services: services.into_iter().map(to_stub).collect(),
        });
        blocking::serialize_page(&req, (stubs.collect(), None))
    })
    .await
}

/// `GET /v1/service/NAME`: the instances, whatever their health.
pub async fn read(app: &App, req: ApiRequest, name: &str) -> ApiResult {
    req.require_get()?;
    if name.is_empty() {
        return Err(ApiError::bad_request("missing service name"));
    }
    let (selection, paging, choice) = (
        ProviderSelection::from_request(&req)?,
        Paging::from_request(&req)?,
        parse_choose(req.parameter_or_empty("choose"))?,
    );
    let namespace = req.namespace();
    let (mut meta, state) = blocking::wait_for_change(app, &req, selection.tables()).await?;
    let (mut instances, namespace_filter) =
        (instances_by_name(&state, selection, &namespace, name), req.namespace_filter());
    instances.retain(|instance| namespace_filter.includes(&instance.namespace));
    let (mut page, next_token) = paging.page(
        instances.iter(),
        |instance| (instance.namespace.clone(), instance.id.clone()),
        |instance| format!("{}.{}", instance.namespace, instance.id),
        super::parse_namespaced_token,
        |paging, instance| paging.matches_filter(&selection.entry(&state, instance), selection.fields()),
        |instance| *instance,
    )?;
    if let Some((count, key)) = choice {
        page.sort_by_cached_key(|instance| Sha256::digest(instance.choose_hash_input(key)));
        page.truncate(count);
    }
    meta.next_token = next_token;
    let entries: Vec<_> = page.into_iter().map(|instance| selection.entry(&state, instance)).collect();
    response::query_response(&req, &meta, &entries)
}

/// The instances of a service in one namespace or in all, by namespace and ID.
fn instances_by_name(state: &State, selection: ProviderSelection, namespace: &str, name: &str) -> Vec<ServiceInstance> {
    let mut keys = vec![ServiceKey::consul(name)];
    match namespace {
        "*" => keys.extend(state.namespaces().map(|namespace| ServiceKey::nomad(&namespace.name, name))),
        namespace => keys.push(ServiceKey::nomad(namespace, name)),
    }
    let selected = keys.iter().filter(|key| selection.includes(key.provider));
    let instances = selected.flat_map(|key| state.service_instances(key));
    let mut found: Vec<_> = instances.filter(|instance| namespace == "*" || instance.namespace == namespace).collect();
    found.sort_by(|a, b| (&a.namespace, &a.id).cmp(&(&b.namespace, &b.id)));
    found
}

/// Parses `choose=COUNT|KEY`.
fn parse_choose(text: &str) -> Result<Option<(usize, &str)>, ApiError> {
    if text.is_empty() {
        return Ok(None);
    }
    let parsed = text.split_once('|').and_then(|(count, key)| Some((count.parse().ok()?, key)));
    let malformed =
        || ApiError::bad_request("failed to choose services: Parameter for choose must be in form '<number>|<key>'");
    parsed.filter(|(_, key)| !key.is_empty()).map(Some).ok_or_else(malformed)
}

/// `DELETE /v1/service/NAME/ID`.
pub async fn delete(app: &App, req: ApiRequest, name: &str, id: &str) -> ApiResult {
    if req.method != Method::DELETE {
        return Err(ApiError::method_not_allowed());
    }
    if id.is_empty() {
        return Err(ApiError::bad_request("missing service id"));
    }
    Ok(empty_write_response(
        nomadd_server::services::delete(app.server()?, &app.caller(&req)?, &req.namespace(), name, id).await?,
    ))
}

/// `GET /v1/allocation/ID/services`.
pub async fn list_for_allocation(app: &App, req: ApiRequest, id: &str) -> ApiResult {
    let id: AllocationId = ids::parse(id, "alloc")?;
    list_for_owner(app, &req, "allocation not found", |state| {
        state.allocation(id).map(|_| state.services_by_allocation(id).collect())
    })
    .await
}

/// `GET /v1/job/ID/services`.
pub async fn list_for_job(app: &App, req: ApiRequest, id: &str) -> ApiResult {
    let namespace = req.namespace();
    list_for_owner(app, &req, "job not found", |state| {
        let allocations = state.allocations_by_job(&namespace, id);
        let instances = allocations.flat_map(|allocation| state.services_by_allocation(allocation.id));
        state.job(&namespace, id).map(|_| instances.collect())
    })
    .await
}

async fn list_for_owner(
    app: &App,
    req: &ApiRequest,
    not_found_message: &str,
    find: impl Fn(&State) -> Option<Vec<ServiceInstance>>,
) -> ApiResult {
    req.require_get()?;
    let selection = ProviderSelection::from_request(req)?;
    let keys: Vec<_> = selection.tables().iter().copied().map(WatchKey::Table).collect();
    let (meta, found) = blocking::query(app, req, &keys, |state| {
        let entries = find(state).map(|instances| {
            let selected = instances.iter().filter(|instance| selection.includes(instance.provider));
            selected.map(|instance| selection.entry(state, instance)).collect::<Vec<_>>()
        });
        Ok((blocking::max_index(state, selection.tables()), entries))
    })
    .await?;
    response::query_response(req, &meta, &found.ok_or_else(|| ApiError::not_found(not_found_message).with_meta(&meta))?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn choose_needs_a_count_and_a_key() {
        assert_eq!(parse_choose("").unwrap(), None);
        assert_eq!(parse_choose("2|a|b").unwrap(), Some((2, "a|b")));
        for malformed in ["2", "2|", "|a", "-1|a", "x|a"] {
            assert!(parse_choose(malformed).is_err(), "{malformed}");
        }
    }
}
