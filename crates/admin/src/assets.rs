//! Serves the console's files, which are embedded in the binary.

use crate::http::{HttpError, HttpResult, respond};

/// The name and content of each file in `console/`.
const FILES: &[(&str, &[u8])] = include!(concat!(env!("OUT_DIR"), "/console.rs"));

/// Responds with the file called `name`.
pub fn serve(name: &str) -> HttpResult {
    let (_, content) = FILES
        .iter()
        .find(|(file, _)| *file == name)
        .ok_or_else(HttpError::not_found)?;
    let content_type = match name.rsplit('.').next() {
        Some("html") => "text/html; charset=utf-8",
        Some("css") => "text/css; charset=utf-8",
        Some("js") => "text/javascript; charset=utf-8",
        Some("svg") => "image/svg+xml",
        _ => "application/octet-stream",
    };
    Ok(respond(content_type, *content))
}
