//! Settings from environment variables. They keep secrets out of the command line, which every local user can read.

use std::env;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use super::file::{ConfigError, Settings, read_all};
use super::{Param, words};

/// The variables that hold a secret, and the directives that each one sets. With the suffix `_FILE`, a variable names
/// a file that holds the secret.
const SECRETS: [(&str, &[Param]); 2] = [
    ("HOLDFAST_PASSWORD", &[Param::Requirepass, Param::Masterauth]),
    ("HOLDFAST_BUS_SECRET", &[Param::ClusterBusSecret]),
];

/// Reads the configuration lines in `HOLDFAST_DEFAULTS`. Call this first, so that all other sources override them.
pub(super) fn read_defaults(settings: &mut Settings) -> Result<(), ConfigError> {
    let text = env::var_os("HOLDFAST_DEFAULTS").unwrap_or_default();
    settings.read_text("variable HOLDFAST_DEFAULTS", text.as_bytes())
}

/// Reads the variables in [`SECRETS`]. An empty variable counts as unset.
pub(super) fn read_secrets(settings: &mut Settings) -> Result<(), ConfigError> {
    let variable = |name: &str| env::var_os(name).filter(|value| !value.is_empty());
    for (name, params) in SECRETS {
        let secret = match (variable(&format!("{name}_FILE")), variable(name)) {
            (Some(path), _) => read_secret_file(Path::new(&path))?,
            (None, Some(value)) => value.as_bytes().to_vec(),
            (None, None) => continue,
        };
        for param in params {
            let mut line = format!("{} ", param.name()).into_bytes();
            line.extend(words::quote(&secret));
            settings.read_text(&format!("variable {name}"), &line)?;
        }
    }
    Ok(())
}

/// Returns the file's contents without trailing line breaks. An empty file is an error, because it would disable
/// authentication.
fn read_secret_file(path: &Path) -> Result<Vec<u8>, ConfigError> {
    let unreadable = |reason: String| ConfigError::Unreadable {
        path: path.to_path_buf(),
        reason,
    };
    let mut file = std::fs::File::open(path).map_err(|error| unreadable(error.to_string()))?;
    let mut secret = read_all(&mut file, path)?;
    while secret.pop_if(|byte| matches!(*byte, b'\n' | b'\r')).is_some() {}
    if secret.is_empty() {
        return Err(unreadable(
            "the file is empty, but it must contain a secret".to_owned(),
        ));
    }
    Ok(secret)
}
