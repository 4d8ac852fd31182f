//! The local HTTP listener for the OIDC redirect.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::future::select_all;
use futures_util::stream::FuturesUnordered;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

use crate::failure::Failure;
use crate::input;

pub const PATH: &str = "/oidc/callback";

const LOGIN_TIMEOUT: Duration = Duration::from_secs(600);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// The limit is high, because browsers send the cookies of every service that has run on localhost.
const MAX_REQUEST_BYTES: u64 = 256 << 10;
const MAX_CONNECTIONS: usize = 32;

/// Listens on every address that the host name resolves to, since a browser may resolve `localhost` to IPv4 or IPv6.
pub struct Listener(Vec<TcpListener>);

/// The browser's redirect request, which has not received a response yet.
pub struct Redirect {
    pub parameters: BTreeMap<String, String>,
    stream: TcpStream,
}

/// The decoded query of a URL.
pub fn query_parameters(url: &str) -> BTreeMap<String, String> {
    let decode =
        |text: &str| percent_encoding::percent_decode_str(&text.replace('+', " ")).decode_utf8_lossy().into_owned();
    let query = url.split_once('?').map_or("", |(_, query)| query);
    query
        .split('&')
        .filter_map(|pair| pair.split_once('='))
        .map(|(name, value)| (decode(name), decode(value)))
        .collect()
}

impl Listener {
    pub async fn bind(address: &str) -> Result<Self, Failure> {
        let to_failure = |error: std::io::Error| {
            let reason = input::format_io_error(&error);
            Failure::new(format!(
                "Error listening on {address}: {reason}; choose another address with -oidc-callback-addr"
            ))
        };
        let addresses: std::collections::BTreeSet<_> =
            tokio::net::lookup_host(address).await.map_err(to_failure)?.collect();
        let (mut listeners, mut last_error) = (Vec::new(), std::io::ErrorKind::AddrNotAvailable.into());
        for address in addresses {
            match TcpListener::bind(address).await {
                Ok(listener) => listeners.push(listener),
                // Fail, because the process that holds the port would receive the authorization code.
                Err(error) if error.kind() == std::io::ErrorKind::AddrInUse => return Err(to_failure(error)),
                Err(error) => last_error = error,
            }
        }
        if listeners.is_empty() { Err(to_failure(last_error)) } else { Ok(Self(listeners)) }
    }

    /// Waits for the request that carries this login's `state`. Other requests are rejected and do not end the wait.
    pub async fn wait_for_redirect(&self, state: &str) -> Result<Redirect, Failure> {
        // Browsers open connections ahead of time and leave them idle, so several are read at once.
        let mut requests = FuturesUnordered::new();
        let accept_loop = async {
            loop {
                let accepting = select_all(self.0.iter().map(|listener| Box::pin(listener.accept())));
                tokio::select! {
                    (accepted, ..) = accepting, if requests.len() < MAX_CONNECTIONS => {
                        requests.push(timeout(REQUEST_TIMEOUT, receive(accepted?.0, state)));
                    }
                    Some(received) = requests.next() => {
                        if let Ok(Some(redirect)) = received {
                            return Ok::<_, std::io::Error>(redirect);
                        }
                    }
                }
            }
        };
        match timeout(LOGIN_TIMEOUT, accept_loop).await {
            Ok(result) => result
                .map_err(|error| Failure::new(format!("Error performing login: {}", input::format_io_error(&error)))),
            Err(_) => {
                Err(Failure::new("Error performing login: the browser was not redirected back within 10 minutes"))
            }
        }
    }
}

impl Redirect {
    /// Shows the outcome in the browser.
    pub async fn respond_with_outcome(self, succeeded: bool) {
        match succeeded {
            true => {
                respond(self.stream, "200 OK", "You are signed in. Close this window and return to the terminal.").await
            }
            false => respond(self.stream, "403 Forbidden", "The sign-in failed. The terminal shows why.").await,
        }
    }
}

async fn receive(mut stream: TcpStream, state: &str) -> Option<Redirect> {
    let mut lines = BufReader::new((&mut stream).take(MAX_REQUEST_BYTES)).lines();
    let request = lines.next_line().await.ok()??;
    while !lines.next_line().await.ok()??.is_empty() {}
    let target = request.strip_prefix("GET ")?.split(' ').next()?;
    let parameters = query_parameters(target);
    if target.split('?').next() == Some(PATH) && parameters.get("state").is_some_and(|received| received == state) {
        return Some(Redirect { parameters, stream });
    }
    respond(stream, "404 Not Found", "This request does not belong to the sign-in in progress.").await;
    None
}

async fn respond(mut stream: TcpStream, status: &str, text: &str) {
    let response = format!(
        "HTTP/1.1 {status}\r\nContent-Type: text/plain; charset=utf-8\r\nContent-Length: {}\r\n\
         Cache-Control: no-store\r\nConnection: close\r\n\r\n{text}\n",
        text.len() + 1
    );
    // The login does not depend on the browser still being there.
    let _best_effort = timeout(REQUEST_TIMEOUT, stream.write_all(response.as_bytes())).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn accepts_only_the_redirect_with_the_matching_state() {
        let listener = Listener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.0[0].local_addr().unwrap();
        let browser = async {
            let _idle = TcpStream::connect(address).await.unwrap();
            let mut statuses = Vec::new();
            for target in ["/favicon.ico", "/oidc/callback?state=old&code=1", "/oidc/callback?state=a%2Bb&code=x+y"] {
                let mut stream = TcpStream::connect(address).await.unwrap();
                stream.write_all(format!("GET {target} HTTP/1.1\r\nHost: x\r\n\r\n").as_bytes()).await.unwrap();
                let mut response = String::new();
                stream.read_to_string(&mut response).await.unwrap();
                statuses.push(response[9..12].to_owned());
            }
            statuses
        };
        let login = async {
            let redirect = listener.wait_for_redirect("a+b").await.unwrap();
            assert_eq!(redirect.parameters["code"], "x y");
            redirect.respond_with_outcome(true).await;
        };
        assert_eq!(tokio::join!(browser, login).0, ["404", "404", "200"]);
    }
}
