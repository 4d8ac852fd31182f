//! The template functions `nomadService` and `nomadServices`: the services with `provider = "nomad"` in the job's
//! namespace, whatever their health.

use nomadd_model::{ServiceInstance, SharedStr, SubscriptionKey};
use sha2::{Digest as _, Sha256};

use super::{check_region, service_list_value, sorted_tags, split_at_first, tag_and_name};
use crate::error::{CallResult, fail};
use crate::functions::Call;
use crate::value::Value;

/// `nomadService [count "key"] "[tag.]name[@region]"`. With a count, it selects that many instances by rendezvous
/// hashing on the key.
pub(super) fn service(call: &Call<'_>) -> CallResult {
    let (selection, query) = match call.arguments.len() {
        1 => (None, call.str(0)?),
        3 => (Some((call.argument_as_count(0)?, call.str(1)?)), call.str(2)?),
        _ => fail!("want a service, or a count, a key and a service"),
    };
    let (service, region) = split_at_first(query, '@');
    check_region(call, region)?;
    let (tag, name) = tag_and_name(service)?;
    let key = SubscriptionKey::NomadService {
        namespace: call.render_pass.request.namespace.as_str().into(),
        name: name.into(),
    };
    let value = call.render_pass.read(key, &format!("nomad.service({query})"));
    let mut instances: Vec<&ServiceInstance> = value.iter().flat_map(|value| &value.instances).map(|i| &**i).collect();
    instances.sort_by_key(|instance| &instance.id);
    if let Some((count, key)) = selection {
        instances.sort_by_cached_key(|instance| Sha256::digest(instance.choose_hash_input(key)));
        instances.truncate(count);
    }
    instances.retain(|instance| tag.is_none_or(|tag| instance.tags.iter().any(|candidate| candidate.as_str() == tag)));
    Ok(Value::list(instances.into_iter().map(service_record)))
}

pub(super) fn services(call: &Call<'_>) -> CallResult {
    check_region(call, call.str_or(0, "")?.trim_start_matches('@'))?;
    let key = SubscriptionKey::NomadServices { namespace: call.render_pass.request.namespace.as_str().into() };
    Ok(service_list_value(call.render_pass.read(key, "nomad.services")))
}

fn service_record(instance: &ServiceInstance) -> Value {
    let fields = vec![
        ("ID", instance.id.as_str().into()),
        ("Name", instance.name.as_str().into()),
        ("Node", instance.node_id.to_string().into()),
        ("Address", instance.address.as_str().into()),
        ("Port", instance.port.into()),
        ("Datacenter", instance.datacenter.as_str().into()),
        ("Tags", sorted_tags(instance.tags.iter().map(SharedStr::as_str))),
        ("JobID", instance.job_id.as_str().into()),
        ("AllocID", instance.alloc_id.to_string().into()),
    ];
    Value::record("NomadService", fields)
}
