//! Lets snapshots save and load the definitions of search indexes. They are stored as the commands that create them.
//! The graphs of vector fields are stored too, because they take long to build (ADR 0065).
//!
//! Must not know: the meaning of these commands and graphs; files.

use std::any::Any;
use std::fmt::Debug;
use std::sync::{Arc, OnceLock};

/// The name of the RDB aux field that holds the definitions. Redis and Valkey skip aux fields that they do not know.
pub const DEFINITIONS_AUX_FIELD: &str = "holdfast-search";

/// The name of the RDB aux fields that each hold one chunk of a graph.
pub const GRAPH_AUX_FIELD: &str = "holdfast-search-graph";

/// The chunks of all graphs. Each is read from its index when it is requested.
pub type GraphChunks = Box<dyn Iterator<Item = Vec<u8>> + Send>;

/// The component that owns the definitions. The `search` crate implements this trait.
pub trait DefinitionKeeper: Any + Debug + Send + Sync {
    /// Returns the RESP commands that create the current definitions. If the caller holds all stripe locks, the result
    /// is consistent with the current position in the replication log.
    fn save(&self) -> Vec<u8>;

    /// Returns a number that changes after the result of [`Self::save`] has changed.
    fn version(&self) -> u64;

    /// Returns the graphs of the current indexes. The chunks may be requested at any later time, with or without stripe
    /// locks, because a graph need not match the keys exactly.
    fn save_graphs(&self) -> GraphChunks;

    /// Returns `true` if the prefix of an index matches the key. The caller may hold stripe locks.
    fn covers(&self, db: u32, key: &[u8]) -> bool;

    /// Installs definitions that [`Self::save`] returned. Must be called after every load of keys, even if `commands`
    /// is empty, because change listeners are not told about loaded keys. Does not lock stripes.
    ///
    /// `graphs` holds chunks from [`Self::save_graphs`]. They only speed up the builds, so they never cause an error.
    ///
    /// # Errors
    /// Returns a message if the commands are invalid. The definitions are then unchanged.
    fn load(&self, commands: &[u8], graphs: Vec<Vec<u8>>, mode: DefinitionLoad) -> Result<(), String>;
}

/// What a load does with the definitions that already exist.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DefinitionLoad {
    /// All existing definitions are removed.
    Replace,
    /// An existing definition is kept unless a loaded definition has the same name.
    Merge,
}

/// The engine's reference to the [`DefinitionKeeper`]. Until a keeper is set, saving and loading do nothing.
#[derive(Debug, Default)]
pub struct SavedDefinitions(OnceLock<Arc<dyn DefinitionKeeper>>);

impl SavedDefinitions {
    /// Sets the keeper, which must not own the engine.
    ///
    /// # Panics
    /// Panics if there already is a keeper.
    pub fn set_keeper(&self, keeper: Arc<dyn DefinitionKeeper>) {
        self.0.set(keeper).expect("an engine has one keeper");
    }

    /// Returns the keeper, if it is a `T`.
    pub fn keeper<T: DefinitionKeeper>(&self) -> Option<&T> {
        (&**self.0.get()? as &dyn Any).downcast_ref()
    }

    /// Calls [`DefinitionKeeper::save`].
    pub fn save(&self) -> Vec<u8> {
        self.0.get().map(|keeper| keeper.save()).unwrap_or_default()
    }

    /// Calls [`DefinitionKeeper::version`].
    pub fn version(&self) -> u64 {
        self.0.get().map_or(0, |keeper| keeper.version())
    }

    /// Calls [`DefinitionKeeper::save_graphs`].
    pub fn save_graphs(&self) -> GraphChunks {
        match self.0.get() {
            Some(keeper) => keeper.save_graphs(),
            None => Box::new(std::iter::empty()),
        }
    }

    /// Calls [`DefinitionKeeper::covers`].
    pub fn covers(&self, db: u32, key: &[u8]) -> bool {
        self.0.get().is_some_and(|keeper| keeper.covers(db, key))
    }

    /// Calls [`DefinitionKeeper::load`].
    ///
    /// # Errors
    /// Returns a message if the commands are invalid.
    pub fn load(&self, commands: &[u8], graphs: Vec<Vec<u8>>, mode: DefinitionLoad) -> Result<(), String> {
        self.0
            .get()
            .map_or(Ok(()), |keeper| keeper.load(commands, graphs, mode))
    }
}
