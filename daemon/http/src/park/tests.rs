//! Tests that parking is invisible to the client. A parked blocking query has its handler dropped while it waits, and
//! is replayed from the start afterwards.

use std::sync::atomic::AtomicUsize;

use hyper_util::rt::TokioTimer;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream};
use tokio::sync::Semaphore;
use tokio::task::JoinHandle;
use tokio::time::Duration;

use super::*;

/// A connection to a server whose queries each wait for a permit and report how often they were started.
struct TestConnection {
    socket: DuplexStream,
    permits: Arc<Semaphore>,
    handler_calls: Arc<AtomicUsize>,
    server_task: JoinHandle<()>,
}

impl TestConnection {
    fn new(buffer_size: usize) -> Self {
        let (socket, server_end) = tokio::io::duplex(buffer_size);
        let (permits, handler_calls) = (Arc::new(Semaphore::new(0)), Arc::new(AtomicUsize::new(0)));
        let (shared_permits, count) = (Arc::clone(&permits), Arc::clone(&handler_calls));
        let handler = move |request: Request<Incoming>, park_handle: Option<ParkHandle>| {
            let (permits, count) = (Arc::clone(&shared_permits), Arc::clone(&count));
            async move {
                let attempt = count.fetch_add(1, Ordering::Relaxed) + 1;
                let is_replay = park_handle.as_ref().is_some_and(|park_handle| park_handle.deadline.is_some());
                let wait = async move { permits.acquire().await.unwrap().forget() };
                if let Some(park_handle) = park_handle.filter(|_| !is_replay) {
                    park_handle.wait_or_park(Instant::now(), Box::pin(wait)).await;
                }
                let user_agent = request.headers().get("User-Agent").map_or("", |value| value.to_str().unwrap());
                Ok(Response::new(Body::from(format!("{attempt} {} {user_agent}{}", request.uri(), "x".repeat(1000)))))
            }
        };
        let mut http = http1::Builder::new();
        http.timer(TokioTimer::new()).header_read_timeout(Duration::from_secs(30));
        let server_task = tokio::spawn(serve(server_end, http, handler));
        Self { socket, permits, handler_calls, server_task }
    }
    async fn send(&mut self, text: &str) {
        self.socket.write_all(text.as_bytes()).await.unwrap();
    }
    /// The body of the next response, without its padding.
    async fn read_response(&mut self) -> String {
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") {
            head.push(self.socket.read_u8().await.unwrap());
        }
        let head = String::from_utf8(head).unwrap();
        let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")).unwrap();
        let mut body = vec![0; length.parse().unwrap()];
        self.socket.read_exact(&mut body).await.unwrap();
        String::from_utf8(body).unwrap().trim_end_matches('x').to_owned()
    }
    /// Lets the server run until it is idle.
    async fn run_until_idle(&self) {
        for _ in 0..100 {
            tokio::task::yield_now().await;
        }
    }
}

const QUERY: &str = "GET /v1/job/a?index=7&wait=9s HTTP/1.1\r\nHost: h\r\nUser-Agent: me\r\n\r\n";

#[tokio::test]
async fn a_parked_query_is_replayed_and_the_connection_stays_usable() {
    let mut connection = TestConnection::new(64 << 10);
    for round in 1..4 {
        connection.send(QUERY).await;
        connection.run_until_idle().await;
        assert_eq!(connection.handler_calls.load(Ordering::Relaxed), 2 * round - 1, "the query must still be parked");
        connection.permits.add_permits(1);
        assert_eq!(connection.read_response().await, format!("{} /v1/job/a?index=7&wait=9s me", 2 * round));
    }
}

#[tokio::test]
async fn pipelined_responses_arrive_in_order() {
    let mut connection = TestConnection::new(64 << 10);
    connection
        .send(&format!("GET /first HTTP/1.1\r\nHost: h\r\n\r\n{QUERY}GET /third HTTP/1.1\r\nHost: h\r\n\r\nGET /fou"))
        .await;
    assert_eq!(connection.read_response().await, "1 /first ");
    connection.run_until_idle().await;
    connection.send("rth HTTP/1.1\r\nHost: h\r\n\r\n").await;
    connection.run_until_idle().await;
    connection.permits.add_permits(1);
    assert!(connection.read_response().await.ends_with("/v1/job/a?index=7&wait=9s me"));
    assert!(connection.read_response().await.ends_with("/third "));
    assert!(connection.read_response().await.ends_with("/fourth "));
}

#[tokio::test]
async fn an_unflushed_response_survives_parking_of_the_next_request() {
    let connection = TestConnection::new(256);
    let (mut reader, mut writer) = tokio::io::split(connection.socket);
    let requests = format!("GET /first HTTP/1.1\r\nHost: h\r\n\r\n{QUERY}");
    tokio::spawn(async move {
        writer.write_all(requests.as_bytes()).await.unwrap();
        std::future::pending::<()>().await;
    });
    for _ in 0..100 {
        tokio::task::yield_now().await;
    }
    connection.permits.add_permits(1);
    let mut received = Vec::new();
    while received.iter().filter(|byte| **byte == b'x').count() < 2000 {
        received.push(reader.read_u8().await.unwrap());
    }
    let text = String::from_utf8(received).unwrap();
    assert!(text.contains("1 /first ") && text.contains("/v1/job/a?index=7&wait=9s me"), "{text}");
    connection.server_task.abort();
}

#[tokio::test]
async fn a_disconnect_cancels_the_parked_request() {
    let mut connection = TestConnection::new(64 << 10);
    connection.send(QUERY).await;
    connection.run_until_idle().await;
    drop(connection.socket);
    connection.server_task.await.unwrap();
    assert_eq!(Arc::strong_count(&connection.permits), 1, "the parked future must be dropped");
}

#[tokio::test]
async fn requests_with_a_body_or_without_an_index_are_not_parked() {
    let mut connection = TestConnection::new(64 << 10);
    for head in [
        "GET /v1/jobs?index=0 HTTP/1.1\r\nHost: h\r\n\r\n",
        "GET /v1/jobs HTTP/1.1\r\nHost: h\r\n\r\n",
        "PUT /v1/jobs?index=7 HTTP/1.1\r\nHost: h\r\nContent-Length: 0\r\n\r\n",
        "GET /v1/jobs?index=7 HTTP/1.1\r\nHost: h\r\nContent-Length: 2\r\n\r\nab",
    ] {
        connection.send(head).await;
        connection.read_response().await;
    }
    assert_eq!(connection.handler_calls.load(Ordering::Relaxed), 4);
}
