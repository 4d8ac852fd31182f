//! The template functions that read the cluster, the environment and files. Both template engines, Go and tera, call
//! them.

mod consul;
mod kv;
mod nomad;
mod variables;
mod vault;

pub(crate) use vault::secret_values;

use crate::error::{CallError, CallResult, fail};
use crate::functions::{Call, Function, arity_range, fixed_arity};
use crate::value::Value;

pub(crate) static FUNCTIONS: &[Function] = &[
    fixed_arity("env", 1, |c| Ok(env(c)?.unwrap_or_default().into())),
    fixed_arity("envOrDefault", 2, |c| Ok(env(c)?.unwrap_or(c.str(1)?).into())),
    fixed_arity("mustEnv", 1, |c| match env(c)? {
        Some(value) if !value.is_empty() => Ok(value.into()),
        _ => fail!("required environment variable {:?} is empty", c.str(0)?),
    }),
    fixed_arity("file", 1, |c| Ok(Value::from_bytes(c.render_pass.read_file(c.str(0)?)?.to_vec()))),
    fixed_arity("sockaddr", 1, |c| match c.render_pass.expand_sockaddr {
        Some(expand) => Ok(expand(&format!("{{{{ {} }}}}", c.str(0)?)).map_err(CallError)?.into()),
        None => fail!("the interfaces of a node are only known when a task is rendered on it"),
    }),
    arity_range("service", 1, 2, consul::service),
    arity_range("services", 0, 1, consul::services),
    arity_range("node", 0, 1, consul::node),
    arity_range("nodes", 0, 1, consul::nodes),
    arity_range("datacenters", 0, 1, consul::datacenters),
    arity_range("nomadService", 1, 3, nomad::service),
    arity_range("nomadServices", 0, 1, nomad::services),
    fixed_arity("nomadVar", 1, variables::items),
    fixed_arity("nomadVarExists", 1, variables::exists),
    arity_range("nomadVarList", 0, 1, |c| variables::list(c, WhenEmpty::Return)),
    arity_range("nomadVarListSafe", 0, 1, |c| variables::list(c, WhenEmpty::Wait)),
    fixed_arity("key", 1, kv::key),
    fixed_arity("keyExists", 1, kv::exists),
    fixed_arity("keyOrDefault", 2, kv::key_or_default),
    fixed_arity("ls", 1, |c| kv::list(c, kv::Depth::Children, WhenEmpty::Return)),
    fixed_arity("safeLs", 1, |c| kv::list(c, kv::Depth::Children, WhenEmpty::Wait)),
    fixed_arity("tree", 1, |c| kv::list(c, kv::Depth::All, WhenEmpty::Return)),
    fixed_arity("safeTree", 1, |c| kv::list(c, kv::Depth::All, WhenEmpty::Wait)),
    arity_range("secret", 1, usize::MAX, vault::secret),
    fixed_arity("secrets", 1, vault::secrets),
    arity_range("pkiCert", 1, usize::MAX, vault::pki_cert),
];

/// Whether a list function returns an empty list or blocks when nothing matches.
#[derive(Clone, Copy, PartialEq)]
enum WhenEmpty {
    Return,
    Wait,
}

fn env<'a>(call: &Call<'a>) -> CallResult<Option<&'a str>> {
    Ok(call.render_pass.request.env.get(call.str(0)?).map(String::as_str))
}

/// Splits `text` at the first `separator`; the second part is empty if there is none.
fn split_at_first(text: &str, separator: char) -> (&str, &str) {
    text.split_once(separator).unwrap_or((text, ""))
}

/// Splits `[tag.]name`.
fn tag_and_name(query: &str) -> CallResult<(Option<&str>, &str)> {
    let (tag, name) = query.rsplit_once('.').map_or((None, query), |(tag, name)| (Some(tag), name));
    if name.is_empty() || name.len() > 256 || !name.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '-' | '_'))
    {
        fail!("invalid service {query:?}: write NAME or TAG.NAME, with letters, digits, - and _ in the name");
    }
    Ok((tag, name))
}

fn check_region(call: &Call<'_>, region: &str) -> CallResult<()> {
    let local_region = &call.render_pass.request.region;
    if !region.is_empty() && region != local_region {
        fail!("cannot read from region {region:?}: templates read only their own region, {local_region}");
    }
    Ok(())
}

fn sorted_tags<'a>(tags: impl Iterator<Item = &'a str>) -> Value {
    let mut tags: Vec<&str> = tags.collect();
    tags.sort_unstable();
    Value::list(tags)
}

/// The result of `services` and `nomadServices`.
fn service_list_value(value: Option<&nomadd_model::SubscriptionValue>) -> Value {
    let mut services: Vec<_> = value.iter().flat_map(|value| &value.services).collect();
    services.sort_by_key(|service| &service.service_name);
    Value::list(services.into_iter().map(|service| {
        let tags = sorted_tags(service.tags.iter().map(String::as_str));
        Value::record("CatalogSnippet", vec![("Name", (&service.service_name).into()), ("Tags", tags)])
    }))
}
