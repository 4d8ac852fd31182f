//! The TCP listener and the UDP socket of a gossip pool, which share one port.

use std::net::{SocketAddr, TcpListener, UdpSocket};

use crate::error::StartError;

/// How many ephemeral ports are tried: one that is free for TCP may be taken for UDP.
const MAX_ATTEMPTS: usize = 50;

/// A bound port. It stays bound while pools are started and stopped on it.
#[derive(Debug)]
pub struct Sockets {
    listener: TcpListener,
    socket: UdpSocket,
    address: SocketAddr,
}

impl Sockets {
    /// Binds TCP and UDP. Port 0 picks a free port.
    pub async fn bind(address: SocketAddr) -> Result<Self, StartError> {
        let bind_error = |protocol| move |source| StartError::Bind { address, protocol, source };
        let mut attempts = 0;
        loop {
            attempts += 1;
            let listener = nomadd_runtime::listen::bind(address).await.map_err(bind_error("TCP"))?;
            let bound = listener.local_addr().map_err(bind_error("TCP"))?;
            match UdpSocket::bind(bound) {
                Ok(socket) => {
                    socket.set_nonblocking(true).map_err(bind_error("UDP"))?;
                    return Ok(Self {
                        listener: listener.into_std().map_err(bind_error("TCP"))?,
                        socket,
                        address: bound,
                    });
                }
                Err(_) if address.port() == 0 && attempts < MAX_ATTEMPTS => {}
                Err(source) => return Err(bind_error("UDP")(source)),
            }
        }
    }

    /// The bound port.
    pub fn port(&self) -> u16 {
        self.address.port()
    }

    /// Duplicates the sockets for one pool.
    pub(crate) fn duplicate_for_pool(&self) -> Result<(tokio::net::TcpListener, tokio::net::UdpSocket), StartError> {
        let bind_error = |protocol| move |source| StartError::Bind { address: self.address, protocol, source };
        let listener =
            self.listener.try_clone().and_then(tokio::net::TcpListener::from_std).map_err(bind_error("TCP"))?;
        let socket = self.socket.try_clone().and_then(tokio::net::UdpSocket::from_std).map_err(bind_error("UDP"))?;
        Ok((listener, socket))
    }
}
