//! The error type that all backup operations return.

use std::fmt::Display;

use holdfast_base_net::client::ClientError;
use serde::{Deserialize, Serialize};

/// Why a backup, a verification or a restore failed. The text is for the operator and contains no secrets.
#[derive(Clone, Debug, thiserror::Error, Serialize, Deserialize)]
pub enum BackupError {
    /// The operation failed, but a retry may soon succeed, for example once a failover has finished.
    #[error("{0}")]
    Transient(String),
    /// The operation failed, and must not be retried.
    #[error("{0}")]
    Failed(String),
    /// The operation was stopped on request.
    #[error("the job was aborted")]
    Aborted,
}

pub type Result<T> = std::result::Result<T, BackupError>;

impl BackupError {
    /// Prefixes the message with the file or node that it is about.
    pub(crate) fn about(self, subject: impl Display) -> Self {
        match self {
            Self::Transient(text) => Self::Transient(format!("{subject}: {text}")),
            Self::Failed(text) => Self::Failed(format!("{subject}: {text}")),
            Self::Aborted => Self::Aborted,
        }
    }
}

impl From<std::io::Error> for BackupError {
    fn from(error: std::io::Error) -> Self {
        // `Read` and `Write` wrap a `BackupError` in an `io::Error`. Unwrap it, because its variant determines whether
        // the operation is retried.
        error.downcast::<Self>().unwrap_or_else(failed)
    }
}

impl From<ClientError> for BackupError {
    fn from(error: ClientError) -> Self {
        let advice = match error {
            ClientError::Resolve(_) | ClientError::Connect(_) => {
                "Check --host and --port, and that the server runs. If it requires TLS, name its tls-port and add --tls"
            }
            ClientError::Tls(_) => {
                "Check that this is a TLS port, and check --cacert, --sni, --cert and --key"
            }
            ClientError::Io(_) | ClientError::Closed => {
                "If the server still runs, it may need --tls, or --cert and --key with a certificate that it trusts"
            }
            ClientError::Timeout => "Check the server, or raise --timeout",
            ClientError::Invalid(_) => {
                return failed(format!("{error}. Check --port, and whether it needs --tls"));
            }
            ClientError::TooLarge => return failed(error),
            ClientError::Refused(reply) => return refused(&reply),
        };
        transient(format!("{error}. {advice}"))
    }
}

/// Turns a server's error reply into the error of a tool.
pub fn refused(reply: &str) -> BackupError {
    if reply.starts_with("NOAUTH") || reply.starts_with("WRONGPASS") {
        return failed(format!(
            "{reply} Use --password-file, or set REDISCLI_AUTH, with the password of --user."
        ));
    }
    failed(reply)
}

pub fn failed(reason: impl Display) -> BackupError {
    BackupError::Failed(reason.to_string())
}

pub fn transient(reason: impl Display) -> BackupError {
    BackupError::Transient(reason.to_string())
}

/// The reason why a tool that has keys refuses a plain file.
pub const NOT_ENCRYPTED: &str =
    "it is not encrypted, so it may be forged. If encryption was off at that time, add --allow-unencrypted";

#[cfg(test)]
mod tests {
    use super::{BackupError, transient};

    #[test]
    fn a_transient_error_stays_transient_inside_an_io_error() {
        let wrapped = std::io::Error::other(transient("cancelled"));
        assert!(matches!(BackupError::from(wrapped), BackupError::Transient(_)));
        let plain = std::io::Error::other("disk full");
        assert!(matches!(BackupError::from(plain), BackupError::Failed(_)));
    }
}
