//! The template functions that read the cluster, the environment and files. Both template engines, Go and tera, call
//! them.

mod consul;
mod kv;
mod nomad;
mod variables;
mod vault;

pub(crate) use vault::secret_values;

use crate::error::{CallError, CallResult, fail};
use crate::functions::{Call, Function, between, exact};
use crate::value::Value;

pub(crate) static FUNCTIONS: &[Function] = &[
    exact("env", 1, |c| Ok(env(c)?.unwrap_or_default().into())),
    exact("envOrDefault", 2, |c| Ok(env(c)?.unwrap_or(c.str(1)?).into())),
    exact("mustEnv", 1, |c| match env(c)? {
        Some(value) if !value.is_empty() => Ok(value.into()),
        _ => fail!("required environment variable {:?} is empty", c.str(0)?),
    }),
    exact("file", 1, |c| Ok(Value::from_bytes(c.pass.read_file(c.str(0)?)?.to_vec()))),
    exact("sockaddr", 1, |c| match c.pass.sockaddr {
        Some(expand) => Ok(expand(&format!("{{{{ {} }}}}", c.str(0)?)).map_err(CallError)?.into()),
        None => fail!("the interfaces of a node are only known when a task is rendered on it"),
    }),
    between("service", 1, 2, consul::service),
    between("services", 0, 1, consul::services),
    between("node", 0, 1, consul::node),
    between("nodes", 0, 1, consul::nodes),
    between("datacenters", 0, 1, consul::datacenters),
    between("nomadService", 1, 3, nomad::service),
    between("nomadServices", 0, 1, nomad::services),
    exact("nomadVar", 1, variables::items),
    exact("nomadVarExists", 1, variables::exists),
    between("nomadVarList", 0, 1, |c| variables::list(c, WhenEmpty::Return)),
    between("nomadVarListSafe", 0, 1, |c| variables::list(c, WhenEmpty::Wait)),
    exact("key", 1, kv::key),
    exact("keyExists", 1, kv::exists),
    exact("keyOrDefault", 2, kv::key_or_default),
    exact("ls", 1, |c| kv::list(c, kv::Depth::Children, WhenEmpty::Return)),
    exact("safeLs", 1, |c| kv::list(c, kv::Depth::Children, WhenEmpty::Wait)),
    exact("tree", 1, |c| kv::list(c, kv::Depth::All, WhenEmpty::Return)),
    exact("safeTree", 1, |c| kv::list(c, kv::Depth::All, WhenEmpty::Wait)),
    between("secret", 1, usize::MAX, vault::secret),
    exact("secrets", 1, vault::secrets),
    between("pkiCert", 1, usize::MAX, vault::pki_cert),
];

/// Whether a list function returns an empty list or blocks when nothing matches.
#[derive(Clone, Copy, PartialEq)]
enum WhenEmpty {
    Return,
    Wait,
}

fn env<'a>(call: &Call<'a>) -> CallResult<Option<&'a str>> {
    Ok(call.pass.request.env.get(call.str(0)?).map(String::as_str))
}

/// Splits `text` at the first `separator`; the second part is empty if there is none.
fn cut(text: &str, separator: char) -> (&str, &str) {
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
    let local_region = &call.pass.request.region;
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
fn service_names(value: Option<&nomadd_model::DataValue>) -> Value {
    let mut services: Vec<_> = value.iter().flat_map(|value| &value.services).collect();
    services.sort_by_key(|service| &service.service_name);
    Value::list(services.into_iter().map(|service| {
        let tags = sorted_tags(service.tags.iter().map(String::as_str));
        Value::record("CatalogSnippet", vec![("Name", (&service.service_name).into()), ("Tags", tags)])
    }))
}
