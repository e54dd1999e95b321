//! A connection's byte stream, independent of the transport.

use std::io;
use std::os::fd::{AsFd, AsRawFd, RawFd};
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::BufMut;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpStream, UnixStream};
use tokio_rustls::server::TlsStream;
use tokio_util::io::poll_read_buf;

/// A stream of bytes to a client.
#[derive(Debug)]
pub enum ClientStream {
    /// Over TCP.
    Tcp(TcpStream),
    /// Over TLS.
    Tls(Box<TlsStream<TcpStream>>),
    /// Over a unix socket.
    Unix(UnixStream),
    /// Over a link from the node that the client is connected to.
    Forwarded(Box<dyn ByteStream>),
}

/// A stream of bytes in both directions.
pub trait ByteStream: AsyncRead + AsyncWrite + std::fmt::Debug + Send + Sync + Unpin {}

impl<T: AsyncRead + AsyncWrite + std::fmt::Debug + Send + Sync + Unpin> ByteStream for T {}

impl ClientStream {
    /// Forwards to [`AsyncRead::poll_read`].
    pub fn poll_read(&mut self, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        match self {
            Self::Tcp(s) => Pin::new(s).poll_read(cx, buf),
            Self::Tls(s) => Pin::new(s).poll_read(cx, buf),
            Self::Unix(s) => Pin::new(s).poll_read(cx, buf),
            Self::Forwarded(s) => Pin::new(s).poll_read(cx, buf),
        }
    }

    /// Reads and appends to `buf`.
    pub fn poll_read_buf(&mut self, cx: &mut Context<'_>, buf: &mut impl BufMut) -> Poll<io::Result<usize>> {
        match self {
            Self::Tcp(s) => poll_read_buf(Pin::new(s), cx, buf),
            Self::Tls(s) => poll_read_buf(Pin::new(s), cx, buf),
            Self::Unix(s) => poll_read_buf(Pin::new(s), cx, buf),
            Self::Forwarded(s) => poll_read_buf(Pin::new(s), cx, buf),
        }
    }

    /// Forwards to [`AsyncWrite::poll_write`]. With TLS, data may stay buffered until [`Self::poll_flush`].
    pub fn poll_write(&mut self, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        match self {
            Self::Tcp(s) => Pin::new(s).poll_write(cx, buf),
            Self::Tls(s) => Pin::new(s).poll_write(cx, buf),
            Self::Unix(s) => Pin::new(s).poll_write(cx, buf),
            Self::Forwarded(s) => Pin::new(s).poll_write(cx, buf),
        }
    }

    /// Forwards to [`AsyncWrite::poll_write_vectored`].
    pub fn poll_write_vectored(
        &mut self,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match self {
            Self::Tcp(s) => Pin::new(s).poll_write_vectored(cx, bufs),
            Self::Tls(s) => Pin::new(s).poll_write_vectored(cx, bufs),
            Self::Unix(s) => Pin::new(s).poll_write_vectored(cx, bufs),
            Self::Forwarded(s) => Pin::new(s).poll_write_vectored(cx, bufs),
        }
    }

    /// Makes the caller's runtime wait for the socket. Returns the socket's new descriptor, and the caller must then poll the
    /// stream again. Returns `None` if there is no socket, or no free descriptor. The stream then works as before.
    pub fn move_to_this_runtime(&mut self) -> Option<RawFd> {
        let tcp = match self {
            Self::Tcp(s) => s,
            Self::Tls(s) => s.get_mut().0,
            Self::Unix(s) => {
                *s = UnixStream::from_std(s.as_fd().try_clone_to_owned().ok()?.into()).ok()?;
                return Some(s.as_raw_fd());
            }
            Self::Forwarded(_) => return None,
        };
        *tcp = TcpStream::from_std(tcp.as_fd().try_clone_to_owned().ok()?.into()).ok()?;
        Some(tcp.as_raw_fd())
    }

    /// Sets `TCP_NODELAY`. Does nothing on other transports than TCP.
    ///
    /// # Errors
    /// Returns the operating system's error.
    pub fn set_nodelay(&self, on: bool) -> io::Result<()> {
        match self {
            Self::Tcp(s) => s.set_nodelay(on),
            Self::Tls(s) => s.get_ref().0.set_nodelay(on),
            Self::Unix(_) | Self::Forwarded(_) => Ok(()),
        }
    }

    /// Flushes buffered data. Only TLS streams have a buffer.
    pub fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self {
            Self::Tcp(_) | Self::Unix(_) | Self::Forwarded(_) => Poll::Ready(Ok(())),
            Self::Tls(s) => Pin::new(s).poll_flush(cx),
        }
    }
}
