//! HTTP requests with tokens, for agents that have ACLs enabled.

use std::time::Duration;

use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;

use crate::load::http::{Connection, Response, encode_request_with_token};
use crate::{Agent, wait_until};

/// The agent configuration that enables ACLs.
pub const ACL_ENABLED: &str = "acl {\n  enabled = true\n}\n";

/// A token; the default is no token.
#[derive(Clone, Default)]
pub struct Token {
    /// Its secret ID.
    pub secret: String,
    /// Its accessor ID.
    pub accessor: String,
}

/// A response whose body has not been read.
pub struct ResponseStream {
    /// Its status.
    pub status: u16,
    /// Whether the body has no known length.
    pub is_chunked: bool,
    socket: BufReader<TcpStream>,
}

impl ResponseStream {
    /// Reads the rest of the body, with a timeout of one minute.
    pub async fn read_to_end(&mut self) -> String {
        let mut bytes = Vec::new();
        let read = tokio::time::timeout(Duration::from_secs(60), self.socket.read_to_end(&mut bytes)).await;
        // A connection reset also ends the body.
        drop(read.expect("the response ends"));
        String::from_utf8_lossy(&bytes).into_owned()
    }

    /// Reads until `text` appears, and returns everything read so far.
    pub async fn read_until(&mut self, text: &str) -> String {
        let mut received = String::new();
        while !received.contains(text) {
            let read_result = tokio::time::timeout(Duration::from_secs(60), self.socket.read_line(&mut received)).await;
            assert!(matches!(read_result, Ok(Ok(1..))), "no {text:?} in {received}");
        }
        received
    }
}

impl Token {
    /// Bootstraps the cluster's ACL system and returns its first management token.
    pub async fn bootstrap(agent: &Agent) -> Self {
        wait_until("the cluster is bootstrapped", || async {
            let reply = Self::default().send(agent, "PUT", "/v1/acl/bootstrap", &Value::Null).await;
            if reply.status == 200 { Ok(Self::from_json(&reply.json())) } else { Err(String::from_utf8(reply.body)) }
        })
        .await
    }

    fn from_json(token: &Value) -> Self {
        let text = |field: &str| token[field].as_str().expect("a token").to_owned();
        Self { secret: text("SecretID"), accessor: text("AccessorID") }
    }

    /// Stores each rule set as a policy `NAME-N`, and creates a token with all of them.
    pub async fn create(&self, agent: &Agent, name: &str, policies: &[&str]) -> Self {
        let mut names = Vec::new();
        for (number, rules) in policies.iter().enumerate() {
            let name = format!("{name}-{number}");
            self.put(agent, &format!("/v1/acl/policy/{name}"), &json!({"Name": name, "Rules": rules})).await;
            names.push(name);
        }
        Self::from_json(&self.put(agent, "/v1/acl/token", &json!({"Type": "client", "Policies": names})).await)
    }

    /// Sends one request; a `Null` body sends no body.
    pub async fn send(&self, agent: &Agent, method: &str, path: &str, body: &Value) -> Response {
        let body = if body.is_null() { String::new() } else { body.to_string() };
        let mut connection = Connection::open_at(&agent.host, agent.port).await.expect("a connection");
        connection
            .send(&encode_request_with_token(&self.secret, method, path, body.as_bytes()))
            .await
            .expect("a response")
    }

    /// Sends one request and reads only the response head, since the body may be a stream.
    pub async fn open_stream(
        &self,
        agent: &Agent,
        method: &str,
        path: &str,
        body: &str,
    ) -> std::io::Result<ResponseStream> {
        let mut socket = BufReader::new(TcpStream::connect((agent.host.as_str(), agent.port)).await?);
        let request = String::from_utf8_lossy(&encode_request_with_token(&self.secret, method, path, body.as_bytes()))
            .into_owned();
        socket.write_all(request.replacen("\r\n", "\r\nConnection: close\r\n", 1).as_bytes()).await?;
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") && socket.read_line(&mut head).await? > 0 {}
        let status = head.get(9..12).and_then(|code| code.parse().ok()).ok_or(std::io::ErrorKind::UnexpectedEof)?;
        Ok(ResponseStream { status, is_chunked: head.contains("chunked"), socket })
    }

    /// The JSON of a GET that must succeed.
    pub async fn get(&self, agent: &Agent, path: &str) -> Value {
        expect_json(path, &self.send(agent, "GET", path, &Value::Null).await)
    }

    /// The JSON of a PUT that must succeed.
    pub async fn put(&self, agent: &Agent, path: &str, body: &Value) -> Value {
        expect_json(path, &self.send(agent, "PUT", path, body).await)
    }
}

fn expect_json(path: &str, reply: &Response) -> Value {
    assert_eq!(reply.status, 200, "{path}: {}", String::from_utf8_lossy(&reply.body));
    reply.json()
}
