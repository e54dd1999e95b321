//! Reads request bodies, and builds responses and errors.

use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::body::{Body, Incoming};
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::{HeaderMap, Response, StatusCode};
use serde::de::DeserializeOwned;

/// Timeout that applies separately to three steps: the TLS handshake, reading the headers, and reading the body.
pub const READ_TIMEOUT: Duration = Duration::from_secs(10);
pub const JSON: &str = "application/json";

pub type HttpResponse = Response<Full<Bytes>>;
pub type HttpResult<T = HttpResponse> = Result<T, HttpError>;

/// A failed request.
#[derive(Debug)]
pub struct HttpError {
    pub status: StatusCode,
    pub message: String,
}

impl HttpError {
    pub fn new(status: StatusCode, message: impl Into<String>) -> Self {
        Self {
            status,
            message: message.into(),
        }
    }

    pub fn bad_request(message: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, message)
    }

    pub fn unauthorized(message: impl Into<String>) -> Self {
        Self::new(StatusCode::UNAUTHORIZED, message)
    }

    pub fn forbidden(message: impl Into<String>) -> Self {
        Self::new(StatusCode::FORBIDDEN, message)
    }

    pub fn unavailable(message: impl Into<String>) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, message)
    }

    pub fn not_found() -> Self {
        Self::new(
            StatusCode::NOT_FOUND,
            "Unknown path or method. Try GET /, /metrics, /livez or /readyz.",
        )
    }
}

/// Returns a response with status 200.
pub fn respond(content_type: &'static str, body: impl Into<Bytes>) -> HttpResponse {
    let mut response = Response::new(Full::new(body.into()));
    response
        .headers_mut()
        .insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}

/// Returns a response with one line of text.
pub fn respond_text(line: &str) -> HttpResponse {
    respond("text/plain; charset=utf-8", format!("{line}\n"))
}

/// Returns a response with a JSON document.
pub fn respond_json(value: &serde_json::Value) -> HttpResponse {
    respond(JSON, value.to_string())
}

/// Returns the value of a header. A value that is not ASCII is returned as an empty string.
pub fn header<'h>(headers: &'h HeaderMap, name: &str) -> Option<&'h str> {
    headers.get(name).map(|value| value.to_str().unwrap_or_default())
}

/// Reads and parses a JSON body of at most `max_bytes`.
pub async fn read_json<T: DeserializeOwned>(body: Incoming, max_bytes: usize) -> HttpResult<T> {
    let bytes = tokio::time::timeout(READ_TIMEOUT, read_body(body, max_bytes))
        .await
        .map_err(|_| {
            HttpError::new(
                StatusCode::REQUEST_TIMEOUT,
                "The request body did not arrive in time.",
            )
        })??;
    serde_json::from_slice(&bytes)
        .map_err(|error| HttpError::bad_request(format!("Invalid request: {error}")))
}

/// Reads a request body into one buffer, copying each chunk as it arrives. `BodyExt::collect` is avoided because it
/// stores the chunks themselves. Even a one-byte chunk prevents a whole read buffer from being freed.
async fn read_body(
    mut body: impl Body<Data = Bytes, Error = hyper::Error> + Unpin,
    max_bytes: usize,
) -> HttpResult<Vec<u8>> {
    let mut bytes = Vec::new();
    while let Some(frame) = body.frame().await {
        let frame =
            frame.map_err(|error| HttpError::bad_request(format!("Cannot read the request: {error}")))?;
        let part = frame.into_data().unwrap_or_default();
        if bytes.len() + part.len() > max_bytes {
            return Err(HttpError::new(
                StatusCode::PAYLOAD_TOO_LARGE,
                format!("The request is larger than {max_bytes} bytes."),
            ));
        }
        bytes.extend_from_slice(&part);
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use std::pin::Pin;
    use std::task::{Context, Poll};

    use hyper::body::Frame;

    use super::*;

    /// An HTTP body that never ends. Each chunk is a one-byte slice of the same buffer.
    struct EndlessBody(Bytes);

    impl Body for EndlessBody {
        type Data = Bytes;
        type Error = hyper::Error;

        fn poll_frame(
            self: Pin<&mut Self>,
            _: &mut Context<'_>,
        ) -> Poll<Option<hyper::Result<Frame<Bytes>>>> {
            assert!(self.0.is_unique(), "an earlier part still holds the buffer");
            Poll::Ready(Some(Ok(Frame::data(self.0.slice(..1)))))
        }
    }

    #[test]
    fn a_body_in_small_parts_holds_no_read_buffers() {
        let runtime = holdfast_base_threads::runtime().build().unwrap();
        let body = EndlessBody(Bytes::from(vec![0_u8; 64]));
        let error = runtime.block_on(read_body(body, 10)).unwrap_err();
        assert_eq!(error.status, StatusCode::PAYLOAD_TOO_LARGE);
    }
}
