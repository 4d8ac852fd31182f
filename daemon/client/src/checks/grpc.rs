//! The gRPC probe: one call of `grpc.health.v1.Health/Check`.

use bytes::{BufMut as _, Bytes};
use http_body_util::{BodyExt as _, Full};
use hyper::Request;
use hyper_util::rt::{TokioExecutor, TokioIo};
use nomadd_model::CheckState;
use prost::Message;

use crate::checks::connect::{self, ProbeError};
use crate::checks::spec::{CheckResult, Endpoint, MAX_OUTPUT_BYTES, Tls};

/// The length of a gRPC message's prefix: a compression flag and the message length.
const PREFIX_LENGTH: usize = 5;
const SERVING: i32 = 1;

#[derive(Message)]
struct HealthCheckRequest {
    #[prost(string, tag = "1")]
    service: String,
}

#[derive(Message)]
struct HealthCheckResponse {
    #[prost(int32, tag = "1")]
    status: i32,
}

/// Passes only if the server reports the service as `SERVING`.
pub async fn probe(endpoint: &Endpoint, tls: Option<&Tls>, service: &str) -> Result<CheckResult, ProbeError> {
    let scheme = if tls.is_some() { "https" } else { "http" };
    let request = Request::post(format!("{scheme}://{endpoint}/grpc.health.v1.Health/Check"))
        .header("content-type", "application/grpc")
        .header("te", "trailers")
        .body(Full::new(encode_frame(&HealthCheckRequest { service: service.to_owned() })))?;
    let stream = connect::open_stream(endpoint, tls, b"h2").await?;
    let (mut sender, connection) =
        hyper::client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await?;
    let failure = |reason: String| CheckResult::new(CheckState::Critical, &format!("nomad: {reason}"));
    connect::drive_connection(connection, async {
        let (head, mut body) = sender.send_request(request).await?.into_parts();
        // A call that fails at once has its status in the headers.
        let (mut data, mut trailers) = (Vec::new(), head.headers);
        while let Some(frame) = body.frame().await {
            match frame?.into_data() {
                Ok(chunk) => data.extend(chunk),
                Err(frame) => trailers.extend(frame.into_trailers().unwrap_or_default()),
            }
            if data.len() > MAX_OUTPUT_BYTES {
                return Ok(failure("the response is too long for a HealthCheckResponse".to_owned()));
            }
        }
        let trailer = |name: &str| trailers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default();
        match trailer("grpc-status") {
            "0" => {}
            "" => return Ok(failure(format!("the response is not gRPC: HTTP {}", head.status))),
            code => return Ok(failure(format!("gRPC status {code}: {}", trailer("grpc-message")))),
        }
        Ok(match data.get(PREFIX_LENGTH..).and_then(|message| HealthCheckResponse::decode(message).ok()) {
            Some(HealthCheckResponse { status: SERVING }) => CheckResult::new(CheckState::Passing, "nomad: grpc ok"),
            Some(HealthCheckResponse { status }) => failure(format!("the service is not serving (status {status})")),
            None => failure("the response is not a HealthCheckResponse".to_owned()),
        })
    })
    .await
}

fn encode_frame(message: &impl Message) -> Bytes {
    let (mut frame, message) = (vec![0], message.encode_to_vec());
    frame.put_u32(u32::try_from(message.len()).unwrap_or(u32::MAX));
    frame.extend(message);
    frame.into()
}

#[cfg(test)]
mod tests {
    use hyper::body::Incoming;
    use hyper::{HeaderMap, Response};

    use super::*;

    #[tokio::test]
    async fn only_a_serving_service_passes() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoint = Endpoint { host: "127.0.0.1".into(), port: listener.local_addr().unwrap().port() };
        let health = hyper::service::service_fn(|request: Request<Incoming>| async {
            assert_eq!(request.uri().path(), "/grpc.health.v1.Health/Check");
            let (status, code) = match &request.into_body().collect().await?.to_bytes()[..] {
                b"\0\0\0\0\x04\x0a\x02up" => (1, "0"),
                b"\0\0\0\0\x06\x0a\x04down" => (2, "0"),
                _ => (1, "5"),
            };
            let trailers = HeaderMap::from_iter([("grpc-status".parse().unwrap(), code.parse().unwrap())]);
            let body = Full::new(Bytes::from(vec![0, 0, 0, 0, 2, 8, status]));
            Ok::<_, hyper::Error>(Response::new(body.with_trailers(std::future::ready(Some(Ok(trailers))))))
        });
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let server = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
                tokio::spawn(server.serve_connection(TokioIo::new(stream), health));
            }
        });
        for (service, state) in
            [("up", CheckState::Passing), ("down", CheckState::Critical), ("unknown", CheckState::Critical)]
        {
            assert_eq!(probe(&endpoint, None, service).await.unwrap().state, state, "{service}");
        }
    }
}
