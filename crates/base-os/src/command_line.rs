//! Removes secrets from the command line, which every user of the machine can read with `ps`.
//!
//! Must not know: what the secrets protect.

use std::fs;
use std::io;
use std::os::unix::fs::FileExt;

use holdfast_config::{DirectiveKind, Param};

/// Position of `arg_start` in `/proc/self/stat`, counted from the field after the process name. See proc_pid_stat(5).
const ARG_START_FIELD: usize = 45;

/// Overwrites the values of options such as `--requirepass` with asterisks. Logs a warning if that is not possible.
pub fn hide_secrets() {
    let Ok(line) = fs::read("/proc/self/cmdline") else {
        return; // `ps` cannot read it either
    };
    let masked = masked(&line);
    if masked != line
        && let Err(error) = overwrite(&masked)
    {
        tracing::warn!(
            "Other users can read the secrets on the command line ({error}). Use the configuration file or \
             HOLDFAST_PASSWORD instead"
        );
    }
}

/// Returns a command line of the same length without secrets. Each argument ends with a NUL byte.
fn masked(line: &[u8]) -> Vec<u8> {
    let mut masked = line.to_vec();
    let (mut is_secret, mut is_value_due) = (false, false);
    for argument in masked.split_mut(|byte| *byte == 0) {
        let mut value_at = 0;
        // The first value of an option may start with two dashes.
        if argument.starts_with(b"--") && !(is_secret && is_value_due) {
            let name_end = argument.iter().position(|byte| b" \t=".contains(byte));
            let name = &argument[2..name_end.unwrap_or(argument.len())];
            is_secret = Param::find(name).is_some_and(|param| {
                param == Param::User || matches!(param.row().kind, DirectiveKind::Secret)
            });
            value_at = name_end.map_or(argument.len(), |end| end + 1);
            is_value_due = name_end.is_none();
        } else {
            is_value_due = false;
        }
        if is_secret {
            argument[value_at..].fill(b'*');
        }
    }
    masked
}

/// Replaces the arguments in this process's memory. Writing through `/proc` needs no `unsafe` code.
fn overwrite(line: &[u8]) -> io::Result<()> {
    let stat = fs::read_to_string("/proc/self/stat")?;
    let fields = stat.rsplit_once(')').map_or("", |(_, fields)| fields);
    let start = fields.split_whitespace().nth(ARG_START_FIELD);
    let start = start
        .and_then(|start| start.parse().ok())
        .filter(|start| *start > 0);
    let start = start.ok_or_else(|| io::Error::other("the kernel does not report their address"))?;
    let memory = fs::OpenOptions::new().write(true).open("/proc/self/mem")?;
    memory.write_all_at(line, start)
}

#[cfg(test)]
mod tests {
    use super::masked;

    #[test]
    fn only_secret_values_are_masked() {
        let line = "holdfast|a.conf|--requirepass|--pw|--port|1|--masterauth pw|--user|u|>pw|--hz|5|";
        let expected = "holdfast|a.conf|--requirepass|****|--port|1|--masterauth **|--user|*|***|--hz|5|";
        let bytes = |text: &str| text.replace('|', "\0").into_bytes();
        assert_eq!(masked(&bytes(line)), bytes(expected));
    }
}
