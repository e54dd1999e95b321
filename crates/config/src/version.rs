//! The versions that Holdfast reports to clients and tools. See ADR 0036.

use std::path::Path;

/// The Redis version that Holdfast reports by default.
pub const REDIS_VERSION: &str = "8.8.0";
/// The Valkey version that `valkey-server --version` prints.
const VALKEY_VERSION: &str = "9.1.0";
/// The abbreviated commit of this build. It is all zeros unless `deploy/build-binary` built the binary.
pub const GIT_SHA: &str = match option_env!("HOLDFAST_GIT_SHA") {
    Some(sha) => sha,
    None => "00000000",
};
/// A hash of the commit and the compiler version. It is all zeros unless `deploy/build-binary` built the binary.
pub const BUILD_ID: &str = match option_env!("HOLDFAST_BUILD_ID") {
    Some(id) => id,
    None => "0000000000000000",
};

/// Returns the `--version` line. Imitates Redis or Valkey if `program` is `redis-server` or `valkey-server`.
pub fn version_line(program: &Path) -> String {
    let own = env!("CARGO_PKG_VERSION");
    let build = format!(
        "sha={GIT_SHA}:0 malloc=jemalloc bits={} build={BUILD_ID}",
        usize::BITS
    );
    if program.ends_with("redis-server") {
        format!("Redis server v={REDIS_VERSION} {build} holdfast={own}")
    } else if program.ends_with("valkey-server") {
        format!("Valkey server v={VALKEY_VERSION} {build} holdfast={own}")
    } else {
        format!("Holdfast server v={own} {build}")
    }
}

/// Checks that `value` has the form major.minor.patch, such as `7.4.0`. Many clients cannot parse other version
/// formats.
pub(super) fn version_number(value: &[u8]) -> Result<(), &'static str> {
    let parts: Vec<_> = value.split(|byte| *byte == b'.').collect();
    let is_number = |part: &&[u8]| (1..=3).contains(&part.len()) && part.iter().all(u8::is_ascii_digit);
    if parts.len() == 3 && parts.iter().all(is_number) {
        Ok(())
    } else {
        Err("argument must have the form major.minor.patch")
    }
}
