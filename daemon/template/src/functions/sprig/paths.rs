//! The path and URL functions of sprig, a Go template library. They are purely lexical and never access the file
//! system.

use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, utf8_percent_encode};

use crate::error::CallResult;
use crate::functions::{Call, Function, fixed_arity};
use crate::value::{MapKind, Value};

const URL_ESCAPE_SET: &AsciiSet =
    &CONTROLS.add(b' ').add(b'"').add(b'#').add(b'%').add(b'<').add(b'>').add(b'?').add(b'\\');

pub(super) static FUNCTIONS: &[Function] = &[
    fixed_arity("sprig_base", 1, base),
    fixed_arity("sprig_osBase", 1, base),
    fixed_arity("sprig_dir", 1, directory),
    fixed_arity("sprig_osDir", 1, directory),
    fixed_arity("sprig_clean", 1, |c| Ok(clean(c.str(0)?))),
    fixed_arity("sprig_osClean", 1, |c| Ok(clean(c.str(0)?))),
    fixed_arity("sprig_ext", 1, extension),
    fixed_arity("sprig_osExt", 1, extension),
    fixed_arity("sprig_isAbs", 1, |c| Ok(c.str(0)?.starts_with('/').into())),
    fixed_arity("sprig_osIsAbs", 1, |c| Ok(c.str(0)?.starts_with('/').into())),
    fixed_arity("sprig_urlParse", 1, parse_url),
    fixed_arity("sprig_urlJoin", 1, join_url),
];

fn base(call: &Call<'_>) -> CallResult {
    let path = call.str(0)?;
    Ok(path.rsplit('/').find(|part| !part.is_empty()).unwrap_or(if path.is_empty() { "." } else { "/" }).into())
}

fn directory(call: &Call<'_>) -> CallResult {
    Ok(clean(call.str(0)?.trim_end_matches(|c| c != '/')))
}

fn extension(call: &Call<'_>) -> CallResult {
    let name = call.str(0)?.rsplit('/').next().unwrap_or_default();
    Ok(name.rfind('.').map_or("", |dot| &name[dot..]).into())
}

fn clean(path: &str) -> Value {
    let root = if path.starts_with('/') { "/" } else { "" };
    let mut parts = Vec::new();
    for part in path.split('/') {
        match part {
            "" | "." => {}
            ".." if !root.is_empty() || parts.last().is_some_and(|last| *last != "..") => _ = parts.pop(),
            _ => parts.push(part),
        }
    }
    if root.is_empty() && parts.is_empty() { ".".into() } else { format!("{root}{}", parts.join("/")).into() }
}

fn parse_url(call: &Call<'_>) -> CallResult {
    let url = call.str(0)?;
    let (url, fragment) = url.split_once('#').unwrap_or((url, ""));
    let (url, query) = url.split_once('?').unwrap_or((url, ""));
    let (scheme, rest) = url.split_once(':').filter(|(scheme, _)| !scheme.contains('/')).unwrap_or(("", url));
    let (authority, path, opaque) = match rest.strip_prefix("//").map(|r| r.split_at(r.find('/').unwrap_or(r.len()))) {
        Some((authority, path)) => (authority, path, ""),
        None if scheme.is_empty() || rest.starts_with('/') => ("", rest, ""),
        None => ("", "", rest),
    };
    let (userinfo, host) = authority.rsplit_once('@').unwrap_or(("", authority));
    let hostname = host.rsplit_once(':').filter(|(_, port)| !port.contains(']')).map_or(host, |(name, _)| name);
    let parts = [
        ("scheme", &*scheme.to_lowercase()),
        ("userinfo", userinfo),
        ("host", host),
        ("hostname", hostname.trim_matches(['[', ']'])),
        ("path", &percent_decode_str(path).decode_utf8_lossy()),
        ("opaque", opaque),
        ("query", query),
        ("fragment", &percent_decode_str(fragment).decode_utf8_lossy()),
    ];
    Ok(Value::map(MapKind::Any, parts))
}

fn join_url(call: &Call<'_>) -> CallResult {
    let map = call.map(0)?;
    let part = |name: &str| map.get(name).map(|value| value.to_string()).unwrap_or_default();
    let wrap_non_empty =
        |before: &str, text: String, after: &str| if text.is_empty() { text } else { format!("{before}{text}{after}") };
    let escaped = |name: &str| utf8_percent_encode(&part(name), URL_ESCAPE_SET).to_string();
    let (scheme, path) = (wrap_non_empty("", part("scheme"), ":"), escaped("path"));
    let authority = wrap_non_empty("", part("userinfo"), "@") + &part("host");
    let middle = match part("opaque") {
        opaque if !opaque.is_empty() => opaque,
        _ if authority.is_empty() && (scheme.is_empty() || path.is_empty()) => path,
        _ if path.is_empty() || path.starts_with('/') => format!("//{authority}{path}"),
        _ => format!("//{authority}/{path}"),
    };
    Ok([scheme, middle, wrap_non_empty("?", part("query"), ""), wrap_non_empty("#", escaped("fragment"), "")]
        .concat()
        .into())
}
