//! `operator api`: sends a raw request to the HTTP API, with curl-like flags.

use std::fs::File;
use std::io::Seek as _;
use std::os::fd::AsFd as _;
use std::os::unix::fs::FileTypeExt as _;

use http_body_util::BodyExt as _;
use nomadd_api::{Address, BasicAuth, Request, TlsSettings};

use crate::command::alloc::stream::{self, Destination};
use crate::command::arguments;
use crate::context::Context;
use crate::failure::{CommandResult, Failure, format_error_chain};
use crate::input::MAX_UPLOAD_BYTES;

/// Arguments of `operator api`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Path, such as /v1/jobs?prefix=web, or a full URL
    path: Vec<String>,
    /// HTTP method [default: GET, or POST with a body]; without -d, POST, PUT and PATCH read standard input
    #[arg(short = 'X', value_name = "METHOD")]
    method: Option<String>,
    /// Request header; can be repeated
    #[arg(short = 'H', value_name = "NAME: VALUE")]
    header: Vec<String>,
    /// Request body: text, @FILE, or - for standard input; a redirected file (< job.json) is read without this flag
    #[arg(short = 'd', visible_alias = "data", long, value_name = "BODY")]
    body: Option<String>,
    /// Filter a list with an expression
    #[arg(long, value_name = "EXPRESSION", default_value = "", hide_default_value = true)]
    filter: String,
    /// Print an equivalent curl command instead of sending the request
    #[arg(long)]
    dryrun: bool,
    /// Print the request line and response headers to standard error
    #[arg(long, short = 'v')]
    verbose: bool,
}

/// Sends the request and prints the response body unchanged, whatever its status.
pub async fn run(args: Args, context: Context) -> CommandResult {
    let (agent, path) = split_url(arguments::exactly_one(&args.path, "<path>", "operator api")?);
    let context = match agent {
        Some(agent) => switch_agent(agent, context)?,
        None => context,
    };
    let body = match args.body.as_deref() {
        Some(body) => Some(read_body(body)?),
        None => body_from_stdin(args.method.as_deref())?,
    };
    let method = args.method.clone().unwrap_or_else(|| if body.is_some() { "POST" } else { "GET" }.to_owned());
    let invalid_method = || Failure::new(format!("Error parsing request: {method:?} is not an HTTP method"));
    if args.dryrun {
        let body = args.body.as_deref().or(body.is_some().then_some("-"));
        println!("{}", curl_command(&method, &path, body, &args.header, &args.filter, &context));
        return Ok(0);
    }
    let mut request = Request::with_method(&method, &path).ok_or_else(invalid_method)?.query("filter", &args.filter);
    for header in &args.header {
        let Some((name, value)) = header.split_once(':') else {
            return Err(Failure::new(format!("Error parsing header {header:?}: expected NAME: VALUE")));
        };
        request = request.header(name.trim(), value.trim());
    }
    if let Some(body) = body {
        request = request.bytes(body);
    }
    if args.verbose {
        eprintln!("> {method} {path} HTTP/1.1\n>\n* Sending request and receiving response...");
    }
    let to_failure = |text: String| Failure::new(format!("Error performing request: {text}"));
    let response =
        context.client.send_any_status(request).await.map_err(|error| to_failure(format_error_chain(&error)))?;
    if args.verbose {
        eprintln!("< {:?} {}", response.version(), response.status());
        for (name, value) in response.headers() {
            eprintln!("< {}: {}", capitalize_header_name(name.as_str()), String::from_utf8_lossy(value.as_bytes()));
        }
    }
    let status = response.status();
    let (mut response_body, mut is_empty) = (response.into_body(), true);
    while let Some(frame) = response_body.frame().await {
        let frame = frame.map_err(|error| to_failure(format_error_chain(&error)))?;
        if let Ok(data) = frame.into_data() {
            is_empty &= data.is_empty();
            stream::write_output(Destination::Stdout, &data)?;
        }
    }
    if is_empty && !status.is_success() && !args.verbose {
        eprintln!("The agent responded with {status} and an empty body.");
    }
    if args.body.is_none() && args.method.is_none() && has_unread_input() {
        eprintln!("The piped input was not read: add -d - to send it.");
    }
    Ok(0)
}

/// Splits a URL into an optional agent address and a path. A relative path is resolved below `/v1/`.
fn split_url(text: &str) -> (Option<&str>, String) {
    if text.starts_with('/') {
        return (None, text.to_owned());
    }
    let scheme_len = ["http://", "https://"].into_iter().find(|scheme| text.starts_with(scheme)).map_or(0, str::len);
    let end = text[scheme_len..].find(['/', '?']).map_or(text.len(), |index| scheme_len + index);
    let (agent, path) = text.split_at(end);
    if scheme_len == 0 && !agent.contains([':', '.']) {
        return (None, format!("/v1/{text}"));
    }
    (Some(agent), if path.starts_with('/') { path.to_owned() } else { format!("/{path}") })
}

/// Switches to another agent. Without a scheme, it uses HTTPS if TLS is configured.
fn switch_agent(agent: &str, context: Context) -> Result<Context, Failure> {
    let uses_tls = matches!(context.client.address, Address::Tls { .. }) || context.tls != TlsSettings::default();
    match (agent.contains("://"), uses_tls) {
        (true, _) => context.with_address(agent),
        (false, true) => context.with_address(&format!("https://{agent}")),
        (false, false) => context.with_address(&format!("http://{agent}")),
    }
}

/// Standard input as a file.
fn stdin_file() -> std::io::Result<File> {
    Ok(File::from(std::io::stdin().as_fd().try_clone_to_owned()?))
}

/// Reads the body from standard input if it is meant for this request. Empty input means no body. Without `-X`, only an
/// unread regular file counts: a pipe may never close, or may hold the input of an enclosing shell loop.
fn body_from_stdin(method: Option<&str>) -> Result<Option<Vec<u8>>, Failure> {
    let to_failure = |error: std::io::Error| Failure::new(format!("Error reading stdin: {error}"));
    let mut input = stdin_file().map_err(to_failure)?;
    let kind = input.metadata().map_err(to_failure)?.file_type();
    let is_body = match method {
        // A terminal and /dev/null are not read.
        Some("POST" | "PUT" | "PATCH") => !kind.is_char_device(),
        Some(_) => false,
        None => kind.is_file() && input.stream_position().map_err(to_failure)? == 0,
    };
    if !is_body {
        return Ok(None);
    }
    let bytes = crate::input::read_stream(input, MAX_UPLOAD_BYTES)
        .map_err(|error| Failure::new(format!("Error reading stdin: {error}")))?;
    Ok(Some(bytes).filter(|bytes| !bytes.is_empty()))
}

/// Whether standard input is a pipe with unread data. Never blocks.
fn has_unread_input() -> bool {
    let is_pipe = |input: &File| input.metadata().is_ok_and(|metadata| metadata.file_type().is_fifo());
    stdin_file().is_ok_and(|input| is_pipe(&input) && rustix::io::ioctl_fionread(&input).is_ok_and(|bytes| bytes > 0))
}

fn read_body(body: &str) -> Result<Vec<u8>, Failure> {
    let Some(path) = crate::input::path_from_argument(body) else { return Ok(body.as_bytes().to_vec()) };
    let name = if path == "-" { "standard input" } else { path };
    crate::input::read_bytes(path, MAX_UPLOAD_BYTES)
        .map_err(|error| Failure::new(format!("Error reading body from {name}: {error}")))
}

/// Formats the request as a curl command. The token and password appear only as variable references or placeholders.
fn curl_command(
    method: &str,
    path: &str,
    body: Option<&str>,
    headers: &[String],
    filter: &str,
    context: &Context,
) -> String {
    let shell_quote = |text: &str| format!("'{}'", text.replace('\'', "'\\''"));
    let mut curl_args = vec!["curl".to_owned(), "-X".to_owned(), method.to_owned()];
    if let Some(body) = body {
        curl_args.extend(["--data-binary".to_owned(), shell_quote(if body == "-" { "@-" } else { body })]);
    }
    for header in headers {
        curl_args.extend(["-H".to_owned(), shell_quote(header)]);
    }
    if !context.client.token.is_empty() {
        curl_args.extend(["-H".to_owned(), "\"X-Nomad-Token: ${NOMAD_TOKEN}\"".to_owned()]);
    }
    if let Some(basic_auth) = &context.client.basic {
        let is_from_env =
            std::env::var("NOMAD_HTTP_AUTH").is_ok_and(|text| BasicAuth::from_credentials(&text) == *basic_auth);
        let credentials = if is_from_env { "\"${NOMAD_HTTP_AUTH}\"" } else { "USER:PASSWORD" };
        curl_args.extend(["-u".to_owned(), credentials.to_owned()]);
    }
    let mut url = format!("{}{path}", context.client.address);
    let (namespace, region) = (context.client.namespace.as_str(), context.client.region.as_str());
    let pairs = [("filter", filter), ("namespace", namespace), ("region", region)];
    for (name, value) in pairs.into_iter().filter(|(_, value)| !value.is_empty()) {
        let separator = if url.contains('?') { '&' } else { '?' };
        url.push_str(&format!("{separator}{name}={}", nomadd_api::encode_path_segment(value)));
    }
    let tls = &context.tls;
    if matches!(context.client.address, Address::Tls { .. }) {
        let files = [
            ("--cacert", &tls.ca_cert),
            ("--capath", &tls.ca_path),
            ("--cert", &tls.client_cert),
            ("--key", &tls.client_key),
        ];
        for (flag, file) in files {
            curl_args.extend(file.iter().flat_map(|file| [flag.to_owned(), shell_quote(&file.display().to_string())]));
        }
        if tls.verification == nomadd_api::Verification::Skipped {
            curl_args.push("--insecure".to_owned());
        }
    }
    curl_args.push(shell_quote(&url));
    curl_args.join(" ")
}

/// Capitalises each word of a header name.
fn capitalize_header_name(name: &str) -> String {
    let capitalize = |word: &str| {
        let mut letters = word.chars();
        letters.next().map(|first| first.to_ascii_uppercase()).into_iter().chain(letters).collect::<String>()
    };
    name.split('-').map(capitalize).collect::<Vec<_>>().join("-")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn header_names_are_capitalized() {
        assert_eq!(capitalize_header_name("x-nomad-index"), "X-Nomad-Index");
    }

    #[test]
    fn splits_a_url_into_agent_address_and_path() {
        for (text, agent, path) in [
            ("/v1/jobs", None, "/v1/jobs"),
            ("jobs?filter=Status.x", None, "/v1/jobs?filter=Status.x"),
            ("job/a.b/versions", None, "/v1/job/a.b/versions"),
            ("https://node-1/v1/jobs?prefix=a", Some("https://node-1"), "/v1/jobs?prefix=a"),
            ("localhost:4646/v1/jobs", Some("localhost:4646"), "/v1/jobs"),
            ("http://[::1]:4646", Some("http://[::1]:4646"), "/"),
        ] {
            assert_eq!(split_url(text), (agent, path.to_owned()), "{text}");
        }
    }
}
