//! Generates the bus message types from proto/cluster.proto. `protox` parses the file, so protoc is not needed.

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo:rerun-if-changed=../../proto/cluster.proto");
    let files = protox::compile(["cluster.proto"], ["../../proto"])?;
    tonic_prost_build::configure().bytes(".").compile_fds(files)?;
    Ok(())
}
