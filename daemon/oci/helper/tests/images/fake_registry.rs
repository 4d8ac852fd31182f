//! A fake registry with scripted responses that records its requests.

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};

use nomadd_oci::Digest;

use crate::build::BuiltImage;

/// The scripted response for one path.
#[derive(Clone)]
pub enum Response {
    /// Sends these bytes.
    Bytes(Vec<u8>),
    /// Sends a status and a body.
    Status(u16, &'static str),
    /// Drops the connection after `after_bytes` bytes for the first `times` requests.
    Disconnecting { bytes: Vec<u8>, after_bytes: usize, times: usize },
    /// Announces this many bytes and then hangs.
    Hanging(usize),
    /// Redirects to this URL.
    Redirect(String),
    /// Sends an endless body.
    Endless,
    /// Sends the bytes only to requests with this header, and a challenge to others.
    RequiresAuth { header: String, challenge: String, bytes: Vec<u8> },
}

pub struct FakeRegistry {
    pub address: SocketAddr,
    state: Arc<Mutex<FakeState>>,
}

#[derive(Default)]
struct FakeState {
    responses: BTreeMap<String, Response>,
    requests: Vec<(String, Vec<String>)>,
}

impl FakeRegistry {
    pub fn new() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let (address, state) = (listener.local_addr().unwrap(), Arc::<Mutex<FakeState>>::default());
        state.lock().unwrap().responses.insert("/v2/".to_owned(), Response::Bytes(b"{}".to_vec()));
        let server_state = Arc::clone(&state);
        std::thread::spawn(move || {
            for stream in listener.incoming() {
                let state = Arc::clone(&server_state);
                // Broken connections are expected in these tests.
                std::thread::spawn(move || drop(serve(stream.unwrap(), &state)));
            }
        });
        Self { address, state }
    }

    pub fn set_response(&self, path: &str, response: Response) {
        self.state.lock().unwrap().responses.insert(path.to_owned(), response);
    }

    /// Serves an image and returns its name.
    pub fn add_image(&self, repository: &str, image: &BuiltImage) -> String {
        for bytes in image.layers.iter().chain([&image.config]) {
            self.set_response(&blob_path(repository, bytes), Response::Bytes(bytes.clone()));
        }
        for name in ["1".to_owned(), Digest::compute(&image.manifest).to_string()] {
            self.set_response(&format!("/v2/{repository}/manifests/{name}"), Response::Bytes(image.manifest.clone()));
        }
        format!("{}/{repository}:1", self.address)
    }

    /// Returns the number of requests for a path.
    pub fn request_count(&self, path: &str) -> usize {
        self.state.lock().unwrap().requests.iter().filter(|(requested, _)| requested == path).count()
    }

    /// Returns all headers received so far.
    pub fn headers(&self) -> Vec<String> {
        self.state.lock().unwrap().requests.iter().flat_map(|(_, headers)| headers.clone()).collect()
    }
}

/// Returns a blob's URL path.
pub fn blob_path(repository: &str, bytes: &[u8]) -> String {
    format!("/v2/{repository}/blobs/{}", Digest::compute(bytes))
}

fn serve(stream: TcpStream, state: &Mutex<FakeState>) -> std::io::Result<()> {
    let mut reader = BufReader::new(stream.try_clone()?);
    let mut writer = stream;
    loop {
        let mut line = String::new();
        // A TLS handshake is not a request line, so the connection closes as with any HTTP server.
        if reader.by_ref().take(4096).read_line(&mut line)? == 0 {
            return Ok(());
        }
        let path = line.split(' ').nth(1).unwrap_or_default().to_owned();
        let is_head = line.starts_with("HEAD ");
        let mut headers = Vec::new();
        loop {
            let mut line = String::new();
            reader.read_line(&mut line)?;
            match line.trim() {
                "" => break,
                header => headers.push(header.to_owned()),
            }
        }
        let offset = headers.iter().find_map(|header| {
            let value = header.to_ascii_lowercase();
            value.strip_prefix("range: bytes=")?.strip_suffix('-')?.parse::<usize>().ok()
        });
        let response = {
            let mut state = state.lock().unwrap();
            let requested = if is_head { format!("HEAD {path}") } else { path.clone() };
            state.requests.push((requested, headers.clone()));
            let response = state.responses.get(&path).cloned().unwrap_or(Response::Status(404, "{}"));
            if let Some(Response::Disconnecting { times, .. }) = state.responses.get_mut(&path) {
                *times = times.saturating_sub(1);
            }
            response
        };
        if is_head && let Response::Bytes(bytes) = &response {
            write!(writer, "HTTP/1.1 200 OK\r\nDocker-Content-Digest: {}\r\n\r\n", Digest::compute(bytes))?;
            continue;
        }
        let response_head =
            |status: &str, length: usize| format!("HTTP/1.1 {status}\r\nContent-Length: {length}\r\n\r\n");
        match response {
            Response::Bytes(bytes) => send_range(&mut writer, &bytes, offset)?,
            Response::Status(status, text) => {
                write!(writer, "{}{text}", response_head(&format!("{status} no"), text.len()))?
            }
            Response::Disconnecting { bytes, times: 0, .. } => send_range(&mut writer, &bytes, offset)?,
            Response::Disconnecting { bytes, after_bytes, .. } => {
                writer.write_all(response_head("200 OK", bytes.len()).as_bytes())?;
                writer.write_all(&bytes[..after_bytes])?;
                return Ok(());
            }
            Response::Hanging(length) => {
                writer.write_all(response_head("200 OK", length).as_bytes())?;
                // Hang until the client disconnects.
                reader.read_to_end(&mut Vec::new())?;
            }
            Response::Redirect(location) => {
                write!(writer, "HTTP/1.1 307 there\r\nLocation: {location}\r\nContent-Length: 0\r\n\r\n")?;
            }
            Response::Endless => {
                writer.write_all(b"HTTP/1.1 200 OK\r\n\r\n")?;
                loop {
                    writer.write_all(&[b' '; 1 << 16])?;
                }
            }
            Response::RequiresAuth { header, challenge, bytes } => match headers
                .iter()
                .any(|sent| sent.eq_ignore_ascii_case(&header))
            {
                true => send_range(&mut writer, &bytes, offset)?,
                false => {
                    write!(writer, "HTTP/1.1 401 no\r\nWWW-Authenticate: {challenge}\r\nContent-Length: 0\r\n\r\n")?;
                }
            },
        }
    }
}

/// Sends the requested range.
fn send_range(writer: &mut TcpStream, bytes: &[u8], offset: Option<usize>) -> std::io::Result<()> {
    match offset.filter(|offset| *offset < bytes.len()) {
        Some(offset) => {
            let (total, rest) = (bytes.len(), &bytes[offset..]);
            let range = format!("Content-Range: bytes {offset}-{}/{total}", total - 1);
            write!(writer, "HTTP/1.1 206 part\r\n{range}\r\nContent-Length: {}\r\n\r\n", rest.len())?;
            writer.write_all(rest)
        }
        None => {
            write!(writer, "HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n", bytes.len())?;
            writer.write_all(bytes)
        }
    }
}
