//! The socket interface of the simulated network: connecting, listening, and byte streams.

use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::pin::Pin;
use std::task::{Context, Poll};

use proto::env::{BoxFuture, Connection, Listener, Net};
use reqwest::{RequestBuilder, Response};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::{mpsc, oneshot};

use super::{Endpoint, HostId, Pipe, PipeEnding, SimNetwork, SimNetworkEvent, WINDOW};

pub(super) struct SimSockets {
    pub(super) network: SimNetwork,
    pub(super) host: HostId,
}

impl SimSockets {
    async fn connect_to(&self, to: Endpoint) -> io::Result<Connection> {
        let (answer, answered) = oneshot::channel();
        {
            let mut inner = self.network.lock();
            let at = inner.now + inner.latency();
            inner.schedule(at, SimNetworkEvent::Knock { from: self.host, to, answer });
        }
        // If there is no response, wait until the caller times out.
        match answered.await {
            Ok(result) => result,
            Err(_) => std::future::pending().await,
        }
    }

    fn listen_on(&self, endpoint: Endpoint) -> io::Result<Box<dyn Listener>> {
        let listeners = &mut self.network.lock().listeners;
        if listeners.get(&endpoint).is_some_and(|(_, door)| !door.is_closed()) {
            return Err(io::ErrorKind::AddrInUse.into());
        }
        let (door, arrivals) = mpsc::unbounded_channel();
        let address = endpoint.socket(self.host);
        listeners.insert(endpoint, (self.host, door));
        Ok(Box::new(SimTcpListener { address, arrivals }))
    }
}

impl Net for SimSockets {
    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Connection>> {
        Box::pin(async move { self.connect_to(Endpoint::parse(address)?).await })
    }

    fn listen<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        Box::pin(async move { self.listen_on(Endpoint::parse(address)?) })
    }

    fn connect_local<'a>(&'a self, path: &'a Path) -> BoxFuture<'a, io::Result<Connection>> {
        Box::pin(self.connect_to(Endpoint::Local(path.to_owned())))
    }

    fn listen_local(&self, path: &Path) -> io::Result<Box<dyn Listener>> {
        self.listen_on(Endpoint::Local(path.to_owned()))
    }

    fn send_http(
        &self,
        request: RequestBuilder,
    ) -> BoxFuture<'_, Result<Response, super::web::BoxError>> {
        Box::pin(super::web::send(self, request))
    }
}

struct SimTcpListener {
    address: Option<SocketAddr>,
    arrivals: mpsc::UnboundedReceiver<Connection>,
}

impl Listener for SimTcpListener {
    fn local_address(&self) -> io::Result<SocketAddr> {
        self.address.ok_or_else(|| io::ErrorKind::NotFound.into())
    }
    fn accept(&mut self) -> BoxFuture<'_, io::Result<Connection>> {
        Box::pin(async move {
            match self.arrivals.recv().await {
                Some(connection) => Ok(connection),
                None => std::future::pending().await,
            }
        })
    }
}

/// One end of a connection.
pub(super) struct SimTcpStream {
    pub(super) network: SimNetwork,
    pub(super) reads: u64,
    pub(super) writes: u64,
}

impl AsyncRead for SimTcpStream {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let mut inner = self.network.lock();
        let Some(pipe) = inner.pipes.get_mut(&self.reads) else {
            return Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()));
        };
        let before = buffer.filled().len();
        while let Some(chunk) = pipe.arrived.front_mut() {
            let length = chunk.len().min(buffer.remaining());
            buffer.put_slice(&chunk[..length]);
            if length < chunk.len() {
                chunk.drain(..length);
                break;
            }
            pipe.arrived.pop_front();
        }
        if buffer.filled().len() > before {
            return Poll::Ready(Ok(()));
        }
        match pipe.end {
            Some(PipeEnding::Finished) => Poll::Ready(Ok(())),
            Some(PipeEnding::Broken) => Poll::Ready(Err(io::ErrorKind::ConnectionReset.into())),
            None => {
                pipe.reader = Some(cx.waker().clone());
                Poll::Pending
            }
        }
    }
}

impl AsyncWrite for SimTcpStream {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let mut inner = self.network.lock();
        let is_broken =
            inner.pipes.get(&self.reads).is_some_and(|p| p.end == Some(PipeEnding::Broken));
        let Some(pipe) =
            inner.pipes.get_mut(&self.writes).filter(|p| p.end.is_none() && !is_broken)
        else {
            return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
        };
        if pipe.on_the_way >= WINDOW {
            pipe.writer = Some(cx.waker().clone());
            return Poll::Pending;
        }
        pipe.on_the_way += bytes.len();
        let event = SimNetworkEvent::Bytes { pipe: self.writes, bytes: bytes.to_vec() };
        inner.send(self.writes, event);
        Poll::Ready(Ok(bytes.len()))
    }
    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        let event = SimNetworkEvent::End { pipe: self.writes, end: PipeEnding::Finished };
        self.network.lock().send(self.writes, event);
        Poll::Ready(Ok(()))
    }
}

impl Drop for SimTcpStream {
    fn drop(&mut self) {
        let mut inner = self.network.lock();
        if let Some(pipe) = inner.pipes.get_mut(&self.reads) {
            pipe.is_unread = true;
        }
        if inner.pipes.get(&self.writes).is_some_and(|pipe| pipe.is_unread) {
            inner.pipes.remove(&self.reads);
            inner.pipes.remove(&self.writes);
            return;
        }
        let is_silent = |pipe: &Pipe| inner.silent.contains(&pipe.from);
        if !inner.pipes.get(&self.writes).is_none_or(is_silent) {
            inner.send(
                self.writes,
                SimNetworkEvent::End { pipe: self.writes, end: PipeEnding::Finished },
            );
        }
    }
}
