//! Lists the files in `console/`, so that `src/assets.rs` can embed them.

use std::{env, fs, io, path::Path};

fn main() -> io::Result<()> {
    println!("cargo::rerun-if-changed=console");
    let mut entries = Vec::new();
    for file in fs::read_dir("console")? {
        let name = file?.file_name().to_string_lossy().into_owned();
        entries.push(format!(
            r#"({name:?}, include_bytes!(concat!(env!("CARGO_MANIFEST_DIR"), "/console/", {name:?})))"#
        ));
    }
    entries.sort();
    let out_dir = env::var("OUT_DIR").map_err(io::Error::other)?;
    fs::write(
        Path::new(&out_dir).join("console.rs"),
        format!("&[{}]", entries.join(",\n")),
    )
}
