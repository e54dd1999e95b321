//! Message types generated from proto/cluster.proto. The generated file is checked in, so that a build of the server
//! does not compile the generator. `tests/generated.rs` checks and updates the file.
//!
//! Must not know: what the messages mean.

#![allow(missing_docs, clippy::all)]

include!("../generated/holdfast.cluster.v1.rs");
