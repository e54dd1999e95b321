//! Warns at startup about settings that have no effect, or that will cause a failure later.

use holdfast_base_memory::reserve::Reserve;
use holdfast_config::{Config, LogLevel, Param, Status};
use holdfast_engine::memory;
use nix::errno::Errno;
use nix::unistd::{AccessFlags, Uid, access};

/// Directives that have an effect only together with another setting.
struct Dependency {
    /// The beginnings of the directives' names.
    prefixes: &'static [&'static str],
    /// The other setting, as the warning names it.
    needs: &'static str,
    is_met: fn(&Config) -> bool,
}

const DEPENDENCIES: &[Dependency] = &[
    Dependency {
        prefixes: &["cluster-", "min-in-sync-replicas", "replication-acks"],
        needs: "cluster-enabled yes",
        is_met: |config| config.cluster_enabled(),
    },
    Dependency {
        prefixes: &["admin-bind", "admin-hosts"],
        needs: "admin-port",
        is_met: |config| config.admin_port() != 0,
    },
    Dependency {
        prefixes: &["backup-"],
        needs: "backup-destination",
        is_met: |config| !config.backup_destination().is_empty(),
    },
    Dependency {
        prefixes: &["masteruser"],
        needs: "masterauth",
        is_met: |config| !config.masterauth().is_empty(),
    },
    Dependency {
        prefixes: &["sentinel-"],
        needs: "sentinel-port",
        is_met: Config::has_sentinel_port,
    },
    Dependency {
        prefixes: &["standalone-"],
        needs: "standalone-port",
        is_met: Config::has_standalone_port,
    },
    Dependency {
        prefixes: &["tier-"],
        needs: "tier-dir",
        is_met: |config| config.tier_dir().is_some(),
    },
];

/// Logs all warnings about the configuration.
pub fn log(config: &Config) {
    report_ignored(config);
    report_small_reserve(config);
    for warning in unmet_dependencies(config)
        .chain(unusable_backup_directory(config))
        .chain(missing_masterauth(config))
    {
        tracing::warn!("{warning}");
    }
}

fn unmet_dependencies(config: &Config) -> impl Iterator<Item = String> {
    let unmet = DEPENDENCIES.iter().filter(|row| !(row.is_met)(config));
    unmet.filter_map(|Dependency { prefixes, needs, .. }| {
        let names: Vec<_> = Param::ALL
            .iter()
            .filter(|param| param.row().status == Status::Used && !config.is_default(**param))
            .map(|param| param.name())
            .filter(|name| prefixes.iter().any(|prefix| name.starts_with(prefix)))
            .collect();
        let list = names.join(", ");
        (!names.is_empty()).then(|| format!("These directives have no effect without '{needs}': {list}"))
    })
}

/// The server starts anyway, because a shared directory may be mounted later.
fn unusable_backup_directory(config: &Config) -> Option<String> {
    let path = Some(config.backup_destination()).filter(|path| path.starts_with('/'))?;
    // The final slash makes the check fail for a file.
    let error = access(format!("{path}/").as_str(), AccessFlags::W_OK | AccessFlags::X_OK).err();
    error.map(Errno::desc).map(|reason| {
        format!(
            "Backups will fail, because backup-destination {path} cannot be used: {reason}. It must be a \
             directory that user ID {} may write to",
            Uid::current()
        )
    })
}

fn missing_masterauth(config: &Config) -> Option<String> {
    let has_password = !config.is_default(Param::Requirepass);
    (config.cluster_enabled() && has_password && config.masterauth().is_empty()).then(|| {
        "requirepass is set, but masterauth is not. Replication and slot migration between nodes will \
         fail with NOAUTH. Set masterauth to the same password"
            .to_owned()
    })
}

/// Logs the configured directives that Holdfast never uses.
fn report_ignored(config: &Config) {
    let defaults = config.ignored_defaults().join(", ");
    if !defaults.is_empty() {
        tracing::info!("These obsolete or default settings have no effect in Holdfast: {defaults}");
    }
    let of_modules = config.ignored_module_directives().join(", ");
    if !of_modules.is_empty() {
        tracing::warn!(
            "These directives of modules have no effect in Holdfast and are ignored: {of_modules}"
        );
    }
    let ignored = config.ignored();
    if !ignored.is_empty() {
        let list: Vec<String> = ignored
            .iter()
            .map(|(name, why)| format!("{name} ({why})"))
            .collect();
        let warning = format!(
            "These directives have no effect in Holdfast and are ignored: {}",
            list.join(", ")
        );
        tracing::warn!("{warning}");
        // Print the warning even if logging is off, because ignoring a directive such as `tls-ciphers` affects
        // security.
        if config.loglevel() == LogLevel::Nothing {
            eprintln!("{warning}");
        }
    }
}

/// Warns if `maxmemory` leaves too little for everything that is not data.
fn report_small_reserve(config: &Config) {
    let (process_limit, maxmemory) = (memory::process_limit(), config.maxmemory());
    let highest = Reserve {
        process_limit,
        maxmemory,
    }
    .highest_maxmemory()
    .saturating_sub(config.repl_backlog_size() as u64);
    if maxmemory > highest {
        tracing::warn!(
            "maxmemory leaves too little of the {process_limit} bytes of this machine or container for buffers and \
             repl-backlog-size, so the kernel may kill the server. Set it to at most {highest}"
        );
    }
}
