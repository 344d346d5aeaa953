//! Accepts clients.

use std::{fs, io, os::unix::fs::FileTypeExt as _, path::Path};

use tokio::net::{TcpListener, TcpSocket, UnixListener, UnixStream};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use crate::{
    Address, Error,
    limits::{ACCEPT_BACKOFF, BACKLOG},
    stream::{self, Stream},
};

enum Socket {
    Tcp(TcpListener),
    Unix(UnixListener),
}

pub(crate) struct Listener {
    socket: Socket,
    address: Address,
}

impl Listener {
    pub(crate) async fn bind(address: &Address) -> Result<Self, Error> {
        Self::try_bind(address)
            .await
            .map_err(|source| Error::Listen {
                address: address.clone(),
                source,
            })
    }

    async fn try_bind(address: &Address) -> io::Result<Self> {
        let (socket, address) = match address {
            Address::Tcp(address) => {
                let socket = if address.is_ipv4() {
                    TcpSocket::new_v4()
                } else {
                    TcpSocket::new_v6()
                }?;
                socket.set_reuseaddr(true)?;
                socket.bind(*address)?;
                let bound = Address::Tcp(socket.local_addr()?);
                (Socket::Tcp(socket.listen(BACKLOG)?), bound)
            }
            Address::Unix(path) => {
                if is_abandoned(path).await {
                    fs::remove_file(path)?;
                }
                (Socket::Unix(UnixListener::bind(path)?), address.clone())
            }
        };
        Ok(Self { socket, address })
    }

    pub(crate) fn address(&self) -> &Address {
        &self.address
    }

    async fn accept(&self) -> io::Result<Stream> {
        match &self.socket {
            Socket::Tcp(listener) => loop {
                // On macOS, this fails for a client that has already reset its connection. That is
                // no reason to make the next one wait.
                match stream::tcp(listener.accept().await?.0) {
                    Ok(client) => return Ok(client),
                    Err(error) => tracing::warn!(%error, "cannot set up a client's connection"),
                }
            },
            Socket::Unix(listener) => Ok(Box::new(listener.accept().await?.0)),
        }
    }

    /// Runs `serve` for each connection, until the proxy is stopping.
    pub(crate) async fn serve<F: Future<Output = ()> + Send + 'static>(
        self,
        stopping: CancellationToken,
        tasks: TaskTracker,
        serve: impl Fn(Stream) -> F,
    ) {
        while let Some(accepted) = stopping.run_until_cancelled(self.accept()).await {
            match accepted {
                Ok(client) => drop(tasks.spawn(serve(client))),
                Err(error) => {
                    tracing::warn!(%error, "cannot accept a client");
                    tokio::time::sleep(ACCEPT_BACKOFF).await;
                }
            }
        }
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        if let Address::Unix(path) = &self.address {
            // If the socket file cannot be removed now, the next start removes it.
            let _ = fs::remove_file(path);
        }
    }
}

/// Whether the path is a socket that a killed process left behind.
async fn is_abandoned(path: &Path) -> bool {
    let is_refused = |error: io::Error| error.kind() == io::ErrorKind::ConnectionRefused;
    fs::symlink_metadata(path).is_ok_and(|file| file.file_type().is_socket())
        && UnixStream::connect(path).await.is_err_and(is_refused)
}
