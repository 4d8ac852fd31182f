//! Socket traits, so that tests can replace TCP with a simulated network. `Tunnel` is any boxed duplex byte stream.

use std::io;
use std::net::SocketAddr;

use async_trait::async_trait;
use tokio::net::{TcpListener, TcpStream, lookup_host};

use crate::tunnel::Tunnel;

/// Resolves addresses and opens connections.
#[async_trait]
pub trait Sockets: Send + Sync + std::fmt::Debug {
    /// The addresses of `HOST:PORT`, best first.
    async fn resolve(&self, address: &str) -> io::Result<Vec<SocketAddr>>;
    /// Connects. The caller applies the timeout.
    async fn connect(&self, address: SocketAddr) -> io::Result<Tunnel>;
}

/// A listening socket.
#[async_trait]
pub trait Accept: Send + Sync + std::fmt::Debug {
    /// The next connection.
    async fn accept(&self) -> io::Result<(Tunnel, SocketAddr)>;
    /// The local address.
    fn address(&self) -> SocketAddr;
}

/// Real TCP sockets.
#[derive(Clone, Copy, Debug)]
pub struct TcpSockets;

#[async_trait]
impl Sockets for TcpSockets {
    async fn resolve(&self, address: &str) -> io::Result<Vec<SocketAddr>> {
        Ok(lookup_host(address).await?.collect())
    }
    async fn connect(&self, address: SocketAddr) -> io::Result<Tunnel> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        Ok(Box::new(stream))
    }
}

/// A real TCP listener.
#[derive(Debug)]
pub struct TcpAcceptor(TcpListener, SocketAddr);

impl TcpAcceptor {
    /// Binds the address.
    pub async fn bind(address: SocketAddr) -> io::Result<Self> {
        let listener = nomadd_runtime::listen::bind(address).await?;
        let address = listener.local_addr()?;
        Ok(Self(listener, address))
    }
}

#[async_trait]
impl Accept for TcpAcceptor {
    async fn accept(&self) -> io::Result<(Tunnel, SocketAddr)> {
        let (stream, from) = self.0.accept().await?;
        stream.set_nodelay(true)?;
        // Report IPv4 peers by their IPv4 address, even on a dual-stack socket.
        Ok((Box::new(stream), SocketAddr::new(from.ip().to_canonical(), from.port())))
    }
    fn address(&self) -> SocketAddr {
        self.1
    }
}
