//! Splits the source of an artifact into getter (the download method), URL, subdirectory and query, and expands its
//! short forms.

use super::SourceError;

/// Hosts for which `HOST/OWNER/REPOSITORY` denotes a git repository.
const GIT_HOSTS: [&str; 3] = ["github.com", "gitlab.com", "bitbucket.org"];

/// How a source is fetched.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Getter {
    /// An HTTP GET request.
    Http,
    /// A git clone.
    Git,
    /// An object, or all objects below a prefix.
    S3,
}

pub(super) struct Location {
    pub(super) getter: Getter,
    pub(super) url: String,
    pub(super) subdirectory: Vec<String>,
    pub(super) query: String,
}

impl Location {
    pub(super) fn parse(source: &str) -> Result<Self, SourceError> {
        let source = source.trim();
        if source.is_empty() {
            return Err(SourceError::Missing);
        }
        if source.contains(char::is_control) {
            return Err(SourceError::Malformed);
        }
        let (forced_getter, rest) = split_getter(source);
        let rest = rest.split('#').next().unwrap_or_default();
        let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
        let (scheme, rest) = split_scheme(rest);
        let (rest, subdirectory) = rest.split_once("//").unwrap_or((rest, ""));
        let (scheme, rest, implied_subdirectory, detected_getter) = match scheme.to_ascii_lowercase().as_str() {
            "" => expand_short_form(rest)?,
            "s3" => ("https", rest.to_owned(), "", "s3"),
            "http" => ("http", rest.to_owned(), "", "http"),
            "https" => ("https", rest.to_owned(), "", "http"),
            "git" => ("git", rest.to_owned(), "", "git"),
            "ssh" => ("ssh", rest.to_owned(), "", "git"),
            other => return Err(unsupported_scheme(other)),
        };
        let getter = match forced_getter.unwrap_or(detected_getter) {
            "git" => Getter::Git,
            "http" | "https" | "s3" if detected_getter == "git" && scheme != "https" => {
                return Err(SourceError::Malformed);
            }
            "http" | "https" => Getter::Http,
            "s3" => Getter::S3,
            other => return Err(unsupported_scheme(other)),
        };
        // ssh would parse a host or user that starts with a dash as an option.
        let authority = rest.split('/').next().unwrap_or_default();
        let host = authority.rsplit('@').next().unwrap_or_default();
        if host.is_empty() || host.contains(' ') || host.starts_with('-') || (scheme == "ssh" && rest.starts_with('-'))
        {
            return Err(SourceError::Malformed);
        }
        let parts =
            implied_subdirectory.split('/').chain(subdirectory.split('/')).filter(|part| !matches!(*part, "" | "."));
        let subdirectory: Vec<String> = parts.map(str::to_owned).collect();
        if subdirectory.iter().any(|part| part == "..") {
            return Err(SourceError::Conflict("the subdirectory after '//' in the source must not contain '..'"));
        }
        Ok(Self { getter, url: format!("{scheme}://{rest}"), subdirectory, query: query.to_owned() })
    }
}

/// The path of a URL without a query, without its first slash.
pub(super) fn url_path(url: &str) -> &str {
    split_scheme(url).1.split_once('/').map_or("", |(_, path)| path)
}

/// Removes the parts of a source that may be secret: user information, query and fragment. Accepts malformed sources
/// too.
pub fn redact(source: &str) -> String {
    let source = source.trim();
    let (scheme, rest) = split_scheme(split_getter(source).1);
    let prefix = &source[..source.len() - rest.len()];
    let authority = rest.split('/').next().unwrap_or_default();
    // A slash in a password ends the authority early, so the password looks like a non-numeric port.
    let has_password = !authority.starts_with('[')
        && authority.split_once(':').is_some_and(|(user, port)| !user.contains('@') && port.parse::<u16>().is_err());
    let at_sign = match authority.rfind('@') {
        Some(at_sign) if has_password || !scheme.is_empty() => Some(at_sign),
        None if has_password => rest.rfind('@'),
        _ => None,
    };
    let rest = at_sign.map_or(rest, |at_sign| &rest[at_sign + 1..]).split(['?', '#']).next().unwrap_or_default();
    prefix.chars().chain(rest.chars()).filter(|character| !character.is_control()).take(500).collect()
}

fn is_scheme_name(text: &str) -> bool {
    (1..=20).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'+')
}

fn split_getter(source: &str) -> (Option<&str>, &str) {
    source
        .split_once("::")
        .filter(|(name, _)| is_scheme_name(name))
        .map_or((None, source), |(name, rest)| (Some(name), rest))
}

fn split_scheme(url: &str) -> (&str, &str) {
    url.split_once("://").filter(|(scheme, _)| is_scheme_name(scheme)).unwrap_or(("", url))
}

/// The scheme, the rest of the URL, a subdirectory and the getter of a source without a scheme.
fn expand_short_form(text: &str) -> Result<(&'static str, String, &str, &'static str), SourceError> {
    let (host, path) = text.split_once('/').unwrap_or((text, ""));
    if GIT_HOSTS.contains(&host) {
        let mut parts = path.splitn(3, '/');
        let (Some(owner), Some(name)) = (parts.next(), parts.next()) else { return Err(SourceError::Malformed) };
        let name = name.strip_suffix(".git").unwrap_or(name);
        return Ok(("https", format!("{host}/{owner}/{name}.git"), parts.next().unwrap_or_default(), "git"));
    }
    if host.ends_with(".amazonaws.com") {
        return Ok(("https", text.to_owned(), "", "s3"));
    }
    if host.ends_with(".googleapis.com") {
        return Err(unsupported_scheme("gcs"));
    }
    match text.split_once(':') {
        Some((login, path)) if login.contains('@') && !login.contains('/') => {
            Ok(("ssh", format!("{login}/{}", path.trim_start_matches('/')), "", "git"))
        }
        _ if matches!(host, "" | "." | "..") => Err(unsupported_scheme("file")),
        _ => Err(SourceError::Malformed),
    }
}

fn unsupported_scheme(scheme: &str) -> SourceError {
    let advice = match scheme {
        "file" => "use a host volume or a template for files of the node",
        "hg" => "download an archive of the repository over https",
        "gcs" => "use s3::https://storage.googleapis.com/BUCKET/KEY with an HMAC key, or a signed https URL",
        _ => "use http, https, git or s3",
    };
    SourceError::Scheme { scheme: scheme.to_owned(), advice }
}
