//! `fork-cluster`: turns copies of a cluster's nodes into a cluster of their own.
//!
//! Must not know: the server, how the copies find each other.

use std::io::Write;

use holdfast_cluster_consensus::engine;

use crate::cli::ForkCluster;
use crate::recover_cluster::{StoppedNode, keep_original};

/// Rewrites the files. A file that already belongs to the fork stays as it is, so the command can be repeated.
///
/// # Errors
/// Returns an error if a file is in use or cannot be read or written.
pub fn run(options: &ForkCluster, out: &mut dyn Write) -> Result<bool, String> {
    let name = &options.name;
    let mut say = |text: String| writeln!(out, "{text}").map_err(|error| error.to_string());
    // Open all files first, so that nothing changes if a pattern also matches a running node.
    let nodes = options
        .files
        .iter()
        .map(|file| StoppedNode::open(file, options.key_file.as_deref()));
    for (file, mut node) in options.files.iter().zip(nodes.collect::<Result<Vec<_>, _>>()?) {
        let (shown, state) = (file.display(), &node.summary.state);
        if state.fork.as_ref().is_some_and(|fork| fork.name == *name) {
            say(format!("{shown}: already belongs to the fork {name}"))?;
            continue;
        }
        let forked = engine::fork(node.restored, name).map_err(|error| format!("{shown}: {error}"))?;
        let original = keep_original(file, &format!(".before-fork-{name}"))?;
        node.store
            .replace(forked)
            .map_err(|error| format!("{shown}: {error}"))?;
        say(format!(
            "{shown}: is now one of the {} nodes of the fork {name}. The original file is kept as {}",
            state.nodes.len(),
            original.display()
        ))?;
    }
    say(format!(
        "Do the same for any copies on other machines, and start all copies. They have forgotten all addresses, so \
         name the copies in cluster-seeds, or introduce them with CLUSTER MEET. Their backups go to the folder \
         fork-{name} of their backup-destination."
    ))?;
    Ok(true)
}
