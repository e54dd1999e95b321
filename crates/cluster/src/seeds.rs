//! Parses the directive `cluster-seeds`.

use holdfast_cluster_state::BusAddress;
use holdfast_config::Config;

/// Parses `cluster-seeds`.
///
/// # Errors
/// Returns a message for the operator.
pub fn seeds(config: &Config) -> Result<Vec<BusAddress>, String> {
    let text = config.cluster_seeds();
    text.split([',', ' '])
        .filter(|word| !word.is_empty())
        .map(|word| {
            let (host, port) = word
                .rsplit_once(':')
                .ok_or_else(|| format!("cluster-seeds: '{word}' is not host:port"))?;
            let port: u16 = port
                .parse()
                .map_err(|_| format!("cluster-seeds: '{word}' has no port"))?;
            let port = port
                .checked_add(holdfast_engine::routing::BUS_PORT_OFFSET)
                .ok_or_else(|| format!("cluster-seeds: the bus port of '{word}' would be above 65535"))?;
            Ok(BusAddress {
                host: host.trim_matches(['[', ']']).to_owned(),
                port,
            })
        })
        .collect()
}
