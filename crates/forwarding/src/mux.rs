//! Many byte streams, the *channels*, over one connection, the *link*.
//!
//! ```text
//! frame:  [ kind: 1 byte | channel: 4 bytes | length: 4 bytes | content ]      integers are little-endian
//! ```
//!
//! A channel may send only as many bytes as its receiver has granted. The link therefore never waits for a reader, and a
//! stalled channel delays no other. The channels' tasks append to one buffer, which the link's task sends at once.
//!
//! A *notice* overtakes the data of its channel, and replaces a notice that has not been taken.
//!
//! Only one side opens channels. Both sides send their clock regularly, which also shows that they are alive. The
//! other side also ends each write with a *stamp*, which describes its state at that moment.
//!
//! Each side has a *flag*. Once it is set, the link sets the peer's flag too, before it delivers any later frame.
//!
//! Must not know: what the channels carry, how the connection was made.

use std::collections::HashMap;
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, MissedTickBehavior};

const HEADER_BYTES: usize = 9;
const MAX_CONTENT_BYTES: usize = 16 << 10;
const READ_BUFFER_BYTES: usize = 2 * (HEADER_BYTES + MAX_CONTENT_BYTES);
/// Maximum number of bytes that a channel has sent and its receiver has not read.
const WINDOW_BYTES: usize = 256 << 10;
/// Channels wait while the link has this many bytes to send.
const OUTPUT_HIGH_BYTES: usize = 1 << 20;
/// A link fails if it has this many bytes to send. Only frames without data can exceed [`OUTPUT_HIGH_BYTES`].
const MAX_OUTPUT_BYTES: usize = 64 << 20;
/// An empty buffer of a channel is freed if it is larger than this, in bytes.
const MAX_KEPT_BUFFER_BYTES: usize = 4 << 10;
/// Maximum number of reads before the link's task yields to the tasks of its channels.
const MAX_READS_PER_POLL: usize = 8;
const CLOCK_INTERVAL: Duration = Duration::from_millis(500);
/// A link fails if the peer has been silent for this long.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(5);

/// Opens a channel. The content is passed to the acceptor.
const OPEN: u8 = 1;
const DATA: u8 = 2;
/// Grants more bytes. The content is their number.
const CREDIT: u8 = 3;
/// Ends a channel. The content is the reason, which may be empty.
const CLOSE: u8 = 4;
/// The content is the sender's monotonic clock, in ms.
const CLOCK: u8 = 5;
/// The next part of a notice. An empty one ends it.
const NOTICE: u8 = 6;
/// The content is the sender's [`Stamp`].
const STAMP: u8 = 7;
/// The sender's flag is set. There is no content.
const FLAG: u8 = 8;

/// Numbers that only their sender can interpret.
pub(crate) type Stamp = [u64; 3];

/// The state that a link's task shares with its channels.
#[derive(Debug)]
pub(crate) struct Link(Mutex<LinkState>);

#[derive(Debug, Default)]
struct LinkState {
    output: Vec<u8>,
    channels: HashMap<u32, ChannelState, foldhash::fast::RandomState>,
    last_id: u32,
    /// The link's task, while it has nothing to send.
    task: Option<Waker>,
    /// The tasks that wait for room in `output`.
    writers: Vec<Waker>,
    peer_clock: PeerClock,
    peer_stamp: Stamp,
    flag: Arc<AtomicBool>,
    has_sent_flag: bool,
    is_closed: bool,
    has_failed: bool,
}

#[derive(Debug, Default)]
struct ChannelState {
    input: Vec<u8>,
    /// Bytes that have been read, and not granted again yet.
    read_bytes: usize,
    /// Bytes that have been sent, and not granted again yet.
    sent_bytes: usize,
    task: Option<Waker>,
    /// The parts so far of the next notice.
    notice_parts: Vec<u8>,
    notice: Option<Vec<u8>>,
    /// The peer's reason, once it has closed the channel.
    close_reason: Option<Vec<u8>>,
}

/// The last reading of the peer's monotonic clock, in ms.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct PeerClock {
    /// What the peer's clock showed.
    pub peer_ms: i64,
    /// When that reading arrived, on this node's clock.
    pub local_ms: i64,
}

/// One end of a channel. Dropping it closes the channel.
#[derive(Debug)]
pub(crate) struct Channel {
    link: Arc<Link>,
    id: u32,
}

/// A channel as a socket, for the side that has accepted it. Input that is unread when the channel closes is discarded,
/// because the opener may send it again elsewhere.
#[derive(Debug)]
pub(crate) struct ChannelStream(pub Arc<Channel>);

/// Bytes that are consumed from the front.
#[derive(Debug, Default)]
pub(crate) struct Buffer {
    pub bytes: Vec<u8>,
    start: usize,
}

impl From<Vec<u8>> for Buffer {
    fn from(bytes: Vec<u8>) -> Self {
        Self { bytes, start: 0 }
    }
}

impl Buffer {
    pub(crate) fn unread(&self) -> &[u8] {
        &self.bytes[self.start..]
    }

    pub(crate) fn consume(&mut self, bytes: usize) {
        self.start += bytes;
        if self.start == self.bytes.len() && self.bytes.capacity() > MAX_KEPT_BUFFER_BYTES {
            *self = Self::default();
        } else if self.start >= self.bytes.len() / 2 {
            self.bytes.drain(..std::mem::take(&mut self.start));
        }
    }
}

impl PeerClock {
    /// Converts a time on this node's clock. The result may be too early, but never too late.
    pub(crate) fn lower_bound(self, local_ms: i64) -> i64 {
        self.peer_ms.saturating_sub((self.local_ms - local_ms).max(0))
    }
}

impl LinkState {
    fn send(&mut self, kind: u8, id: u32, content: &[u8]) {
        if self.is_closed {
            return;
        }
        if !self.has_sent_flag && self.flag.load(Ordering::Acquire) {
            self.has_sent_flag = true;
            write_frame(&mut self.output, FLAG, 0, &[]);
        }
        write_frame(&mut self.output, kind, id, content);
        wake(&mut self.task);
    }

    /// Returns a channel's state, or `None` if it is closed and has nothing left to read.
    fn channel(&mut self, id: u32) -> Option<&mut ChannelState> {
        self.channels.get_mut(&id)
    }

    fn is_open(&self, id: u32) -> bool {
        !self.is_closed
            && self
                .channels
                .get(&id)
                .is_some_and(|channel| channel.close_reason.is_none())
    }
}

impl Link {
    /// Creates a link. `peer_clock` is from the handshake. Several links may share `flag`.
    pub(crate) fn new(peer_clock: PeerClock, flag: Arc<AtomicBool>) -> Arc<Self> {
        Arc::new(Self(Mutex::new(LinkState {
            peer_clock,
            flag,
            ..LinkState::default()
        })))
    }

    /// Opens a channel. The peer's acceptor receives `opening`.
    pub(crate) fn open(self: &Arc<Self>, opening: &[u8]) -> Channel {
        let mut state = self.0.lock();
        let mut id = state.last_id.wrapping_add(1);
        while state.channels.contains_key(&id) {
            id = id.wrapping_add(1);
        }
        state.last_id = id;
        state.channels.insert(id, ChannelState::default());
        state.send(OPEN, id, opening);
        Channel {
            link: Arc::clone(self),
            id,
        }
    }

    /// Closes the link and all its channels. No further frame is delivered.
    pub(crate) fn close(&self) {
        let state = &mut *self.0.lock();
        (state.is_closed, state.output) = (true, Vec::new());
        state
            .channels
            .values_mut()
            .for_each(|channel| wake(&mut channel.task));
        state.writers.drain(..).for_each(Waker::wake);
        wake(&mut state.task);
    }

    /// Returns `true` if [`Self::run`] has failed before this side closed the link.
    pub(crate) fn has_failed(&self) -> bool {
        self.0.lock().has_failed
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.0.lock().is_closed
    }

    /// Sends and receives until the link is closed. `clock` returns this node's monotonic time in ms, `stamp`
    /// returns its stamp if it sends any, and `accept` receives each channel that the peer opens. The caller must
    /// [close](Self::close) the link afterwards.
    ///
    /// # Errors
    /// Fails if the connection fails, or the peer is silent or violates the protocol.
    pub(crate) async fn run(
        self: &Arc<Self>,
        mut stream: impl AsyncRead + AsyncWrite + Unpin,
        clock: impl Fn() -> i64,
        stamp: impl Fn() -> Option<Stamp>,
        mut accept: impl FnMut(Channel, &[u8]),
    ) -> io::Result<()> {
        let mut ticks = tokio::time::interval(CLOCK_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let (mut input, mut filled) = (vec![0; READ_BUFFER_BYTES], 0);
        let (mut output, mut sent) = (Vec::new(), 0);
        let (mut heard_at, mut has_heard) = (Instant::now(), false);
        poll_fn(|cx| {
            for reads in 1.. {
                let mut buf = ReadBuf::new(&mut input[filled..]);
                if Pin::new(&mut stream).poll_read(cx, &mut buf)?.is_pending() {
                    break;
                }
                if buf.filled().is_empty() {
                    return Poll::Ready(Err(io::Error::other("the peer has closed the connection")));
                }
                filled += buf.filled().len();
                let used = self.receive(&input[..filled], &clock, &mut accept)?;
                input.copy_within(used..filled, 0);
                (filled, has_heard) = (filled - used, true);
                if reads == MAX_READS_PER_POLL {
                    cx.waker().wake_by_ref();
                    break;
                }
            }
            while ticks.poll_tick(cx).is_ready() {
                if std::mem::take(&mut has_heard) {
                    heard_at = Instant::now();
                } else if heard_at.elapsed() > SILENCE_TIMEOUT {
                    return Poll::Ready(Err(io::Error::other("the peer is silent")));
                }
                let mut state = self.0.lock();
                state.output.shrink_to(MAX_KEPT_BUFFER_BYTES);
                output.shrink_to(MAX_KEPT_BUFFER_BYTES);
                state.send(CLOCK, 0, &clock().to_le_bytes());
            }
            self.poll_send(cx, &mut stream, &mut output, &mut sent, &stamp)
        })
        .await
        .inspect_err(|_| {
            let mut state = self.0.lock();
            state.has_failed = !state.is_closed;
        })
    }

    /// Sends `output` from position `sent` on, and then the channels' frames. Returns `Ready` when the link ends.
    fn poll_send(
        &self,
        cx: &mut Context<'_>,
        stream: &mut (impl AsyncWrite + Unpin),
        output: &mut Vec<u8>,
        sent: &mut usize,
        stamp: &impl Fn() -> Option<Stamp>,
    ) -> Poll<io::Result<()>> {
        loop {
            let mut state = self.0.lock();
            if state.is_closed {
                return Poll::Ready(Ok(()));
            }
            if state.output.len() > MAX_OUTPUT_BYTES {
                return Poll::Ready(Err(io::Error::other("the peer does not read")));
            }
            let is_new_write = *sent == output.len();
            if is_new_write {
                output.clear();
                *sent = 0;
                std::mem::swap(output, &mut state.output);
                state.writers.drain(..).for_each(Waker::wake);
            }
            state.task.get_or_insert_with(|| cx.waker().clone());
            drop(state);
            if output.is_empty() {
                ready!(Pin::new(&mut *stream).poll_flush(cx))?;
                return Poll::Pending;
            }
            if is_new_write && let Some(stamp) = stamp() {
                write_frame(output, STAMP, 0, stamp.map(u64::to_le_bytes).as_flattened());
            }
            match ready!(Pin::new(&mut *stream).poll_write(cx, &output[*sent..]))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                bytes => *sent += bytes,
            }
        }
    }

    /// Handles the complete frames in `input`. Returns their size.
    fn receive(
        self: &Arc<Self>,
        input: &[u8],
        clock: &impl Fn() -> i64,
        accept: &mut impl FnMut(Channel, &[u8]),
    ) -> io::Result<usize> {
        let invalid = || io::Error::other("the peer has sent an invalid frame");
        let mut rest = input;
        while let Some((&[kind, a, b, c, d, e, f, g, h], after)) = rest.split_first_chunk::<HEADER_BYTES>() {
            let (id, len) = (
                u32::from_le_bytes([a, b, c, d]),
                u32::from_le_bytes([e, f, g, h]) as usize,
            );
            if len > MAX_CONTENT_BYTES {
                return Err(invalid());
            }
            let Some((content, after)) = after.split_at_checked(len) else {
                break;
            };
            rest = after;
            let number = || content.try_into().map(i64::from_le_bytes).map_err(|_| invalid());
            let mut state = self.0.lock();
            if state.is_closed {
                return Ok(input.len());
            }
            match (kind, state.channel(id)) {
                (OPEN, None) => {
                    state.channels.insert(id, ChannelState::default());
                    drop(state);
                    accept(
                        Channel {
                            link: Arc::clone(self),
                            id,
                        },
                        content,
                    );
                }
                (CLOCK, _) => {
                    state.peer_clock = PeerClock {
                        peer_ms: number()?,
                        local_ms: clock(),
                    }
                }
                (STAMP, _) => {
                    let numbers: [_; 3] = content.as_chunks().0.try_into().map_err(|_| invalid())?;
                    state.peer_stamp = numbers.map(u64::from_le_bytes);
                }
                (FLAG, _) => state.flag.store(true, Ordering::Release),
                (DATA, Some(channel)) if channel.input.len() + len <= WINDOW_BYTES => {
                    channel.input.extend_from_slice(content);
                    wake(&mut channel.task);
                }
                (CREDIT, Some(channel)) => {
                    channel.sent_bytes = channel.sent_bytes.saturating_sub(number()? as usize);
                    wake(&mut channel.task);
                }
                (NOTICE, Some(channel)) if content.is_empty() => {
                    channel.notice = Some(std::mem::take(&mut channel.notice_parts));
                    wake(&mut channel.task);
                }
                (NOTICE, Some(channel)) if channel.notice_parts.len() < MAX_OUTPUT_BYTES => {
                    channel.notice_parts.extend_from_slice(content);
                }
                (CLOSE, Some(channel)) => {
                    channel.close_reason = Some(content.to_vec());
                    wake(&mut channel.task);
                }
                (DATA | CREDIT | NOTICE | CLOSE, None) => {} // this side has closed the channel
                _ => return Err(invalid()),
            }
        }
        Ok(input.len() - rest.len())
    }
}

impl Channel {
    /// Passes the received bytes to `take`, which returns how many it has used. Returns that number, or 0 at the end of
    /// the stream.
    pub(crate) fn poll_read(&self, cx: &mut Context<'_>, take: impl FnOnce(&[u8]) -> usize) -> Poll<usize> {
        let mut state = self.link.0.lock();
        let is_open = state.is_open(self.id);
        let Some(channel) = state.channel(self.id) else {
            return Poll::Ready(0);
        };
        if channel.input.is_empty() {
            channel.task.get_or_insert_with(|| cx.waker().clone());
            return if is_open { Poll::Pending } else { Poll::Ready(0) };
        }
        let bytes = take(&channel.input);
        channel.input.drain(..bytes);
        if channel.input.is_empty() && channel.input.capacity() > MAX_KEPT_BUFFER_BYTES {
            channel.input = Vec::new();
        }
        channel.read_bytes += bytes;
        if channel.read_bytes >= WINDOW_BYTES / 2 {
            let granted = std::mem::take(&mut channel.read_bytes) as u64;
            state.send(CREDIT, self.id, &granted.to_le_bytes());
        }
        Poll::Ready(bytes)
    }

    /// Sends a part of `bytes`. Returns its length, or 0 if the channel is closed.
    pub(crate) fn poll_write(&self, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<usize> {
        let mut state = self.link.0.lock();
        if !state.is_open(self.id) {
            return Poll::Ready(0);
        }
        let is_congested = state.output.len() >= OUTPUT_HIGH_BYTES;
        let channel = state.channel(self.id).expect("the channel is open");
        let len = bytes.len().min(WINDOW_BYTES - channel.sent_bytes);
        if len == 0 || is_congested {
            channel.task.get_or_insert_with(|| cx.waker().clone());
            if is_congested {
                state.writers.push(cx.waker().clone());
            }
            return Poll::Pending;
        }
        channel.sent_bytes += len;
        bytes[..len]
            .chunks(MAX_CONTENT_BYTES)
            .for_each(|chunk| state.send(DATA, self.id, chunk));
        Poll::Ready(len)
    }

    /// Sends a notice.
    pub(crate) fn notify(&self, notice: &[u8]) {
        let mut state = self.link.0.lock();
        for part in notice.chunks(MAX_CONTENT_BYTES).chain([&[][..]]) {
            state.send(NOTICE, self.id, part);
        }
    }

    /// Takes the peer's latest notice. This also works after the link has closed.
    pub(crate) fn take_notice(&self) -> Option<Vec<u8>> {
        self.link.0.lock().channel(self.id)?.notice.take()
    }

    /// Returns `Ready` once the channel is closed, even if it has unread input. Otherwise any frame for it wakes the task.
    pub(crate) fn poll_closed(&self, cx: &mut Context<'_>) -> Poll<()> {
        let mut state = self.link.0.lock();
        let is_open = state.is_open(self.id);
        let Some(channel) = state.channel(self.id).filter(|_| is_open) else {
            return Poll::Ready(());
        };
        channel.task.get_or_insert_with(|| cx.waker().clone());
        Poll::Pending
    }

    /// Returns the number of received bytes that have not been read.
    pub(crate) fn unread_bytes(&self) -> usize {
        self.link
            .0
            .lock()
            .channel(self.id)
            .map_or(0, |channel| channel.input.len())
    }

    /// Closes the channel, unless it is closed already. The peer can read `reason`.
    pub(crate) fn close(&self, reason: &[u8]) {
        let mut state = self.link.0.lock();
        if state.channels.remove(&self.id).is_some() {
            state.send(CLOSE, self.id, reason);
        }
    }

    /// Returns `false` once either side has closed the channel or the link.
    pub(crate) fn is_open(&self) -> bool {
        self.link.0.lock().is_open(self.id)
    }

    /// Returns the reason with which the peer has closed the channel. It is empty if there is none.
    pub(crate) fn close_reason(&self) -> Vec<u8> {
        let mut state = self.link.0.lock();
        state
            .channel(self.id)
            .and_then(|channel| channel.close_reason.clone())
            .unwrap_or_default()
    }

    pub(crate) fn peer_clock(&self) -> PeerClock {
        self.link.0.lock().peer_clock
    }

    /// Returns the last stamp that has arrived, or zeros.
    pub(crate) fn peer_stamp(&self) -> Stamp {
        self.link.0.lock().peer_stamp
    }

    pub(crate) fn link(&self) -> &Link {
        &self.link
    }
}

impl Drop for Channel {
    fn drop(&mut self) {
        self.close(&[]);
    }
}

impl AsyncRead for ChannelStream {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if self.0.is_open() {
            ready!(self.0.poll_read(cx, |input| {
                let len = input.len().min(buf.remaining());
                buf.put_slice(&input[..len]);
                len
            }));
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for ChannelStream {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.0.poll_write(cx, bytes).map(Ok)
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.0.close(&[]);
        Poll::Ready(Ok(()))
    }
}

fn write_frame(out: &mut Vec<u8>, kind: u8, id: u32, content: &[u8]) {
    out.push(kind);
    out.extend(id.to_le_bytes());
    out.extend((content.len() as u32).to_le_bytes());
    out.extend_from_slice(content);
}

fn wake(task: &mut Option<Waker>) {
    if let Some(task) = task.take() {
        task.wake();
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::sync::mpsc;

    use super::*;

    /// Returns the opening side of a link, and the channels that the other side accepts.
    fn connect() -> (Arc<Link>, mpsc::UnboundedReceiver<ChannelStream>) {
        let (near, far) = tokio::io::duplex(1000);
        let [opener, acceptor] = [(); 2].map(|()| Link::new(PeerClock::default(), Arc::default()));
        let (accepted, channels) = mpsc::unbounded_channel();
        let link = Arc::clone(&opener);
        tokio::spawn(async move { link.run(near, || 0, || None, |_, _| {}).await });
        tokio::spawn(async move {
            let accept = |channel, _: &[u8]| drop(accepted.send(ChannelStream(Arc::new(channel))));
            let _ended = acceptor.run(far, || 0, || None, accept).await;
            acceptor.close();
        });
        (opener, channels)
    }

    #[tokio::test]
    async fn a_channel_that_is_not_read_delays_no_other() {
        let (link, mut accepted) = connect();
        let [mut large, mut small] = [(); 2].map(|()| ChannelStream(Arc::new(link.open(b""))));
        let data: Vec<u8> = (0..4 * WINDOW_BYTES).map(|at| (at % 251) as u8).collect();
        assert_eq!(large.write(&data).await.unwrap(), WINDOW_BYTES);
        small.write_all(b"x").await.unwrap();
        let mut far_large = accepted.recv().await.unwrap();
        assert_eq!(accepted.recv().await.unwrap().read_u8().await.unwrap(), b'x');
        assert_eq!(far_large.0.unread_bytes(), WINDOW_BYTES);
        let mut received = vec![0; data.len()];
        tokio::try_join!(
            large.write_all(&data[WINDOW_BYTES..]),
            far_large.read_exact(&mut received)
        )
        .unwrap();
        assert!(received == data);
    }

    #[tokio::test]
    async fn only_the_opener_reads_what_was_sent_before_a_close() {
        let (link, mut accepted) = connect();
        let mut abandoned = ChannelStream(Arc::new(link.open(b"")));
        abandoned.write_all(b"stale").await.unwrap();
        drop(abandoned);
        let channel = link.open(b"");
        let (mut far_abandoned, mut far) = (accepted.recv().await.unwrap(), accepted.recv().await.unwrap());
        assert_eq!(far_abandoned.read(&mut [0; 8]).await.unwrap(), 0);
        far.write_all(b"last").await.unwrap();
        far.0.close(b"why");
        for expected in [4, 0] {
            assert_eq!(poll_fn(|cx| channel.poll_read(cx, <[u8]>::len)).await, expected);
        }
        assert_eq!(channel.close_reason(), b"why");
    }

    #[test]
    fn invalid_frames_are_errors() {
        let frame = |kind: u8, len: usize| {
            [
                &[kind, 1, 0, 0, 0][..],
                &(len as u32).to_le_bytes(),
                &vec![0; len],
            ]
            .concat()
        };
        let beyond_the_window = frame(DATA, MAX_CONTENT_BYTES).repeat(WINDOW_BYTES / MAX_CONTENT_BYTES + 1);
        for input in [
            frame(9, 0),
            frame(OPEN, 0),
            frame(CREDIT, 3),
            frame(DATA, MAX_CONTENT_BYTES + 1),
            beyond_the_window,
        ] {
            let link = Link::new(PeerClock::default(), Arc::default());
            let _channel = link.open(b"");
            assert!(link.receive(&input, &|| 0, &mut |_, _| {}).is_err());
        }
    }
}
