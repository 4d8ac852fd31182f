//! The HTTP probe: one connection per request, redirects followed, and only the start of the body read.

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use hyper::header::{self, HeaderValue};
use hyper::{Request, Response, StatusCode, Uri};
use nomadd_http1::{Options, ResponseBody};
use nomadd_model::{CheckState, Provider};

use crate::checks::connect::{self, ProbeError};
use crate::checks::spec::{CheckResult, Endpoint, HttpProbe, MAX_OUTPUT_BYTES};

const MAX_REDIRECTS: usize = 10;
/// Bounds the headers of a response, and what is buffered of its body.
const MAX_BUFFER_BYTES: usize = 64 << 10;

/// Sends the request, and evaluates the final response by the rules of the service's `provider`, Nomad or Consul.
pub async fn probe(initial: &HttpProbe, provider: Provider) -> Result<CheckResult, ProbeError> {
    let mut redirected = None;
    for _ in 0..=MAX_REDIRECTS {
        let probe = redirected.as_ref().unwrap_or(initial);
        let response = send_request(probe).await?;
        let status = response.status();
        match response.headers().get(header::LOCATION).filter(|_| status.is_redirection()) {
            Some(location) => redirected = Some(follow_redirect(probe, status, location)?),
            None => return Ok(evaluate_response(status, response.body(), provider)),
        }
    }
    Err(ProbeError::Redirect("there are more than 10"))
}

fn evaluate_response(status: StatusCode, body: &[u8], provider: Provider) -> CheckResult {
    let state = match (provider, status.as_u16()) {
        (Provider::Nomad, ..400) | (Provider::Consul, 200..300) => CheckState::Passing,
        (Provider::Consul, 429) => CheckState::Warning,
        _ => CheckState::Critical,
    };
    let body = String::from_utf8_lossy(body);
    let output = match provider {
        _ if status == StatusCode::OK => "nomad: http ok".to_owned(),
        Provider::Nomad if !body.is_empty() => body.into_owned(),
        _ => format!("HTTP {status} {body}").trim_end().to_owned(),
    };
    CheckResult { status_code: status.as_u16(), ..CheckResult::new(state, &output) }
}

async fn send_request(probe: &HttpProbe) -> Result<Response<Vec<u8>>, ProbeError> {
    let request = build_request(probe)?;
    let stream = connect::open_stream(&probe.endpoint, probe.https.then_some(&probe.tls), b"http/1.1").await?;
    let options = Options { max_buffer: Some(MAX_BUFFER_BYTES), ..Options::default() };
    let (head, body) = nomadd_http1::send(stream, request, options).await?.into_parts();
    Ok(Response::from_parts(head, read_body_prefix(body).await))
}

/// Reads the start of the body. The status decides the check, so a read error only truncates the output.
async fn read_body_prefix(mut body: ResponseBody) -> Vec<u8> {
    let mut prefix = Vec::new();
    while prefix.len() < MAX_OUTPUT_BYTES
        && let Some(Ok(frame)) = body.frame().await
    {
        let data = frame.into_data().unwrap_or_default();
        prefix.extend_from_slice(&data[..data.len().min(MAX_OUTPUT_BYTES - prefix.len())]);
    }
    prefix
}

fn build_request(probe: &HttpProbe) -> Result<Request<Full<Bytes>>, ProbeError> {
    let slash = if probe.path.starts_with('/') { "" } else { "/" };
    let path = format!("{slash}{}", probe.path.replace(' ', "%20"));
    let mut request = Request::builder().method(probe.method.to_ascii_uppercase().as_str()).uri(path);
    for (name, value) in &probe.headers {
        request = request.header(name, value);
    }
    let host = probe.endpoint.to_string();
    for (name, value) in [("host", host.as_str()), ("user-agent", "nomadd"), ("accept", "*/*"), ("connection", "close")]
    {
        if !probe.headers.iter().any(|(configured, _)| configured.eq_ignore_ascii_case(name)) {
            request = request.header(name, value);
        }
    }
    Ok(request.body(Full::new(Bytes::copy_from_slice(probe.body.as_bytes())))?)
}

/// The request that follows a redirect. Another host gets none of the check's headers, which may hold credentials.
fn follow_redirect(probe: &HttpProbe, status: StatusCode, location: &HeaderValue) -> Result<HttpProbe, ProbeError> {
    let invalid = || ProbeError::Redirect("its Location is not an http or https URL");
    let location = location.to_str().map_err(|_| invalid())?.split('#').next().unwrap_or_default();
    let mut next = probe.clone();
    if !matches!(status.as_u16(), 307 | 308) && !next.method.eq_ignore_ascii_case("HEAD") {
        (next.method, next.body) = ("GET".to_owned(), String::new());
    }
    let has_scheme = location.split(['/', '?']).next().is_some_and(|first| first.ends_with(':'));
    if !has_scheme && !location.starts_with("//") {
        let path = probe.path.split('?').next().unwrap_or_default();
        next.path = match location.chars().next() {
            Some('/') => location.to_owned(),
            Some('?') | None => format!("{path}{location}"),
            Some(_) => format!("{}/{location}", path.rsplit_once('/').map_or("", |(directory, _)| directory)),
        };
        return Ok(next);
    }
    let scheme = match (has_scheme, probe.https) {
        (true, _) => "",
        (false, true) => "https:",
        (false, false) => "http:",
    };
    let uri: Uri = format!("{scheme}{location}").parse().map_err(|_| invalid())?;
    let default_port;
    (next.https, default_port) = match uri.scheme_str() {
        Some("http") => (false, 80),
        Some("https") => (true, 443),
        _ => return Err(invalid()),
    };
    let host = uri.host().ok_or_else(invalid)?.trim_matches(['[', ']']).to_owned();
    if host != probe.endpoint.host {
        next.headers.clear();
        next.tls.server_name.clear();
    }
    next.endpoint = Endpoint { host, port: uri.port_u16().unwrap_or(default_port) };
    uri.path_and_query().map_or("/", |path| path.as_str()).clone_into(&mut next.path);
    Ok(next)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    use super::*;
    use crate::checks::spec::Tls;

    fn http_get_probe(port: u16, path: &str) -> HttpProbe {
        HttpProbe {
            endpoint: Endpoint { host: "127.0.0.1".into(), port },
            https: false,
            tls: Tls::default(),
            method: "GET".into(),
            path: path.into(),
            headers: vec![("Host".into(), "web.test".into())],
            body: String::new(),
        }
    }

    async fn respond(mut stream: nomadd_rpc::Tunnel) -> std::io::Result<()> {
        let mut request = vec![0; 4096];
        let length = stream.read(&mut request).await?;
        let request = String::from_utf8_lossy(&request[..length]).into_owned();
        let path = request.split(' ').nth(1).unwrap_or_default();
        let status = match path {
            _ if !request.contains("host: web.test") => "421 Misdirected Request",
            "/old/page" => "302 Found\r\nLocation: 200",
            "/loop" => "302 Found\r\nLocation: /loop",
            "/flood" => "500 Internal Server Error",
            path => path.rsplit('/').next().unwrap_or_default(),
        };
        stream.write_all(format!("HTTP/1.1 {status}\r\n\r\nbody").as_bytes()).await?;
        if path == "/flood" {
            loop {
                stream.write_all(&[b'x'; 4096]).await?;
            }
        }
        stream.shutdown().await
    }

    async fn serve(tls: Option<tokio_rustls::TlsAcceptor>) -> u16 {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                match &tls {
                    None => drop(respond(Box::new(stream)).await),
                    Some(tls) => {
                        let Ok(stream) = tls.accept(stream).await else { continue };
                        drop(respond(Box::new(stream)).await);
                    }
                }
            }
        });
        port
    }

    #[tokio::test]
    async fn each_provider_evaluates_the_final_status_by_its_own_rules() {
        use CheckState::{Critical, Passing, Warning};
        let port = serve(None).await;
        for (path, nomad, consul) in [
            ("/200", Passing, Passing),
            ("/old/page", Passing, Passing),
            ("/304", Passing, Critical),
            ("/429", Critical, Warning),
            ("/503", Critical, Critical),
        ] {
            assert_eq!(probe(&http_get_probe(port, path), Provider::Nomad).await.unwrap().state, nomad, "{path}");
            assert_eq!(probe(&http_get_probe(port, path), Provider::Consul).await.unwrap().state, consul, "{path}");
        }
    }

    #[tokio::test]
    async fn endless_body_is_truncated_and_redirect_loop_fails() {
        let port = serve(None).await;
        let flooded = probe(&http_get_probe(port, "/flood"), Provider::Nomad).await.unwrap();
        assert_eq!((flooded.status_code, flooded.output.len()), (500, MAX_OUTPUT_BYTES));
        assert!(matches!(probe(&http_get_probe(port, "/loop"), Provider::Nomad).await, Err(ProbeError::Redirect(_))));
    }

    #[tokio::test]
    async fn a_self_signed_certificate_is_accepted_only_with_tls_skip_verify() {
        let certified = rcgen::generate_simple_self_signed(["web.test".to_owned()]).unwrap();
        let key = rustls::pki_types::PrivateKeyDer::Pkcs8(certified.signing_key.serialize_der().into());
        let builder = rustls::ServerConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()));
        let builder = builder.with_safe_default_protocol_versions().unwrap().with_no_client_auth();
        let config = builder.with_single_cert(vec![certified.cert.der().clone()], key).unwrap();
        let mut check = HttpProbe { https: true, ..http_get_probe(serve(Some(Arc::new(config).into())).await, "/200") };
        assert!(matches!(probe(&check, Provider::Consul).await, Err(ProbeError::Tls(..))));
        check.tls.skip_verify = true;
        assert_eq!(probe(&check, Provider::Consul).await.unwrap().state, CheckState::Passing);
    }

    #[test]
    fn redirect_to_another_host_drops_headers() {
        let location = HeaderValue::from_static("https://[::1]/health?full=1");
        let next = follow_redirect(&http_get_probe(80, "/"), StatusCode::FOUND, &location).unwrap();
        assert_eq!((next.endpoint.to_string().as_str(), next.https), ("[::1]:443", true));
        assert_eq!((next.path.as_str(), next.headers.len()), ("/health?full=1", 0));
    }
}
