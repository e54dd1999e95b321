//! Splits the request and the response of a call into chunks. The bus shares its thread with Raft, so encoding a large
//! message in one step would stall Raft.
//!
//! Must not know: the content of calls.

use std::pin::Pin;

use bytes::Bytes;
use tokio_stream::Stream;
use tonic::{Status, Streaming};

use crate::proto::CallChunk;

/// Maximum size of a request or a response, in bytes.
pub const MAX_CALL_BYTES: usize = 256 << 20;
const CHUNK_BYTES: usize = 64 << 10;

/// The chunks of a response.
pub(super) type Chunks = Pin<Box<dyn Stream<Item = Result<CallChunk, Status>> + Send>>;

/// Splits `data` into chunks without copying it. There is always at least one chunk. The first chunk takes its header
/// fields from `first`.
pub(super) fn split(first: CallChunk, mut data: Bytes) -> impl Iterator<Item = CallChunk> {
    let mut first = Some(first);
    std::iter::from_fn(move || {
        let chunk = first
            .take()
            .or_else(|| (!data.is_empty()).then(CallChunk::default))?;
        let data = data.split_to(data.len().min(CHUNK_BYTES));
        Some(CallChunk { data, ..chunk })
    })
}

/// Passes the data of the remaining chunks of `stream` to `append`.
pub(super) async fn join<E: From<Status>>(
    stream: &mut Streaming<CallChunk>,
    mut append: impl FnMut(&[u8]) -> Result<(), E>,
) -> Result<(), E> {
    let mut bytes = 0;
    while let Some(chunk) = stream.message().await? {
        bytes += chunk.data.len();
        check_size(bytes)?;
        append(&chunk.data)?;
    }
    Ok(())
}

/// Fails if a request or a response of this size is not allowed.
pub(super) fn check_size(bytes: usize) -> Result<(), Status> {
    if bytes > MAX_CALL_BYTES {
        return Err(Status::out_of_range("the message is too large"));
    }
    Ok(())
}
