//! Reads settings from environment variables. This lets an operator pass secrets without putting them on the command
//! line, where every local user could read them.

use std::env;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use super::file::{ConfigError, Settings, read_limited};
use super::{Config, Param, words};

/// The environment variables that hold secrets, each with the directives that it sets. Each variable also has a `_FILE`
/// form, such as `HOLDFAST_PASSWORD_FILE`, whose value is the path of a file with the secret.
const SECRETS: [(&str, &[Param]); 2] = [
    ("HOLDFAST_PASSWORD", &[Param::Requirepass, Param::Masterauth]),
    ("HOLDFAST_BUS_SECRET", &[Param::ClusterBusSecret]),
];

impl Config {
    /// Returns `true` if the directive still has the secret that an environment variable gave it. CONFIG REWRITE does
    /// not write such a secret to the file.
    pub fn is_from_environment(&self, param: Param) -> bool {
        let mut secrets = self.environment.iter();
        secrets.any(|(known, secret)| *known == param && *self.text(param) == **secret)
    }
}

/// Reads configuration lines from the environment variable `HOLDFAST_DEFAULTS`. Call this before reading any other
/// configuration, because later settings override earlier ones.
pub(super) fn read_defaults(settings: &mut Settings) -> Result<(), ConfigError> {
    let text = env::var_os("HOLDFAST_DEFAULTS").unwrap_or_default();
    settings.read_text("variable HOLDFAST_DEFAULTS", text.as_bytes())
}

/// Reads the variables in [`SECRETS`]. An empty variable counts as unset, unless that would leave no password: it may come
/// from an unset variable of the shell, and the operator would take an open server for protected.
pub(super) fn read_secrets(settings: &mut Settings) -> Result<(), ConfigError> {
    let variable = |name: &str| env::var_os(name).filter(|value| !value.is_empty());
    for (name, params) in SECRETS {
        let file_variable = format!("{name}_FILE");
        let secret = match (variable(&file_variable), variable(name)) {
            (Some(path), _) => read_secret_file(Path::new(&path)).map_err(|reason| ConfigError::Secret {
                variable: file_variable,
                path: path.into(),
                reason,
            })?,
            (None, Some(value)) => value.as_bytes().to_vec(),
            (None, None) => {
                let mut empty = [name, &file_variable]
                    .into_iter()
                    .filter(|name| env::var_os(name).is_some());
                match empty.next().filter(|_| params.contains(&Param::Requirepass)) {
                    Some(variable) => return Err(ConfigError::EmptyPassword(variable.to_owned())),
                    None => continue,
                }
            }
        };
        for param in params {
            let mut line = format!("{} ", param.name()).into_bytes();
            line.extend(words::quote(&secret));
            settings.read_text(&format!("variable {name}"), &line)?;
            settings.environment.push((*param, secret.clone()));
        }
    }
    Ok(())
}

/// Reads a secret from a file and removes trailing line breaks. Fails if the file is empty, because an empty secret
/// would disable authentication.
fn read_secret_file(path: &Path) -> Result<Vec<u8>, String> {
    let mut file = std::fs::File::open(path).map_err(|error| error.to_string())?;
    let mut secret = read_limited(&mut file)?;
    while secret.pop_if(|byte| matches!(*byte, b'\n' | b'\r')).is_some() {}
    if secret.is_empty() {
        return Err("the file is empty".to_owned());
    }
    Ok(secret)
}
