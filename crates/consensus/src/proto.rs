//! Message types generated from proto/cluster.proto.
//!
//! Must not know: what the messages mean.

#![allow(missing_docs, clippy::all)]

tonic::include_proto!("holdfast.cluster.v1");
