//! Checks that the generated message types match proto/cluster.proto. Regenerate them with `UPDATE=1 cargo test -p
//! holdfast-cluster-consensus --test generated`. `protox` parses the file, so protoc is not needed.

use std::error::Error;
use std::path::Path;

const FILE_NAME: &str = "holdfast.cluster.v1.rs";

#[test]
fn generated_code_is_current() -> Result<(), Box<dyn Error>> {
    let package = Path::new(env!("CARGO_MANIFEST_DIR"));
    let output = tempfile::tempdir()?;
    let files = protox::compile(["cluster.proto"], [package.join("../../proto")])?;
    tonic_prost_build::configure()
        .bytes(".")
        .out_dir(output.path())
        .compile_fds(files)?;
    let generated = std::fs::read_to_string(output.path().join(FILE_NAME))?;
    let path = package.join("generated").join(FILE_NAME);
    if std::env::var_os("UPDATE").is_some() {
        std::fs::write(&path, &generated)?;
    }
    assert!(
        std::fs::read_to_string(&path)? == generated,
        "generated/{FILE_NAME} is out of date: run this test with UPDATE=1"
    );
    Ok(())
}
