//! Function libraries, kept in one set shared by all threads. Each change creates a new set. Threads detect the new
//! version and load the libraries into their own Lua states.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use holdfast_base_memory::data::DataBytes;
use holdfast_scripting::ScriptFlags;
use parking_lot::{Mutex, MutexGuard};

use super::Learned;

/// A function that a library has registered.
#[derive(Debug)]
pub struct Function {
    /// The function name.
    pub name: Vec<u8>,
    /// The description given at registration.
    pub description: Option<Vec<u8>>,
    /// The flags that the function declares.
    pub flags: ScriptFlags,
    /// Records whether the function is known to use only its declared keys. If so, a call locks only their stripes.
    pub learned: Learned,
}

/// A function library: its source code and the functions that it registered.
#[derive(Debug)]
pub struct Library {
    /// The library name.
    pub name: Vec<u8>,
    /// The source as loaded, including the header line.
    pub code: Vec<u8>,
    /// The functions, in registration order.
    pub functions: Vec<Arc<Function>>,
    /// What the library takes in each thread's Lua state.
    pub(super) lua_bytes: usize,
    /// The source is saved, so it counts as data.
    pub(super) _counted: DataBytes,
}

/// A snapshot of all libraries.
#[derive(Clone, Debug, Default)]
pub struct LibrarySet {
    /// A unique version number for this set.
    pub version: u64,
    libraries: BTreeMap<Vec<u8>, Arc<Library>>,
    functions: HashMap<Vec<u8>, Arc<Function>>,
}

/// Why a library could not be added. The messages match Redis's, without the error code.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AddError {
    /// A library with this name already exists.
    Library(Vec<u8>),
    /// A function with this name already exists.
    Function(Vec<u8>),
}

impl std::fmt::Display for AddError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Library(name) => write!(f, "Library '{}' already exists", String::from_utf8_lossy(name)),
            Self::Function(name) => write!(f, "Function {} already exists", String::from_utf8_lossy(name)),
        }
    }
}

impl LibrarySet {
    /// Returns the libraries, sorted by name.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<Library>> {
        self.libraries.values()
    }

    /// Returns the numbers of libraries and functions.
    pub fn counts(&self) -> (usize, usize) {
        (self.libraries.len(), self.functions.len())
    }

    /// Returns the total size of the libraries' sources, in bytes.
    pub fn source_bytes(&self) -> usize {
        self.iter().map(|library| library.code.len()).sum()
    }

    /// Returns the library with this name.
    pub fn library(&self, name: &[u8]) -> Option<&Arc<Library>> {
        self.libraries.get(name)
    }

    /// Returns the function with this name, ignoring case.
    pub fn function(&self, name: &[u8]) -> Option<&Arc<Function>> {
        self.functions.get(&name.to_ascii_lowercase())
    }

    /// Adds a library. If `replace` is set, it replaces any library of the same name.
    ///
    /// # Errors
    /// See [`AddError`]. The set must be discarded after an error.
    pub fn add(&mut self, library: Library, replace: bool) -> Result<(), AddError> {
        if self.libraries.contains_key(&library.name) {
            if !replace {
                return Err(AddError::Library(library.name));
            }
            self.remove(&library.name);
        }
        for function in &library.functions {
            let name = function.name.to_ascii_lowercase();
            if self.functions.insert(name, Arc::clone(function)).is_some() {
                return Err(AddError::Function(function.name.clone()));
            }
        }
        self.libraries.insert(library.name.clone(), Arc::new(library));
        Ok(())
    }

    /// Returns a function name that is defined both by `library` and by another library, or `None` if there is no
    /// conflict.
    pub fn collision(&self, library: &Library) -> Option<Vec<u8>> {
        let own = self.libraries.get(&library.name);
        let is_own = |function: &Arc<Function>| {
            own.is_some_and(|own| own.functions.iter().any(|known| Arc::ptr_eq(known, function)))
        };
        let mut functions = library.functions.iter();
        let taken = functions.find(|f| self.function(&f.name).is_some_and(|known| !is_own(known)));
        taken.map(|function| function.name.clone())
    }

    /// Removes a library. Returns `false` if it does not exist.
    pub fn remove(&mut self, name: &[u8]) -> bool {
        let Some(library) = self.libraries.remove(name) else {
            return false;
        };
        for function in &library.functions {
            self.functions.remove(&function.name.to_ascii_lowercase());
        }
        true
    }

    /// Removes all libraries.
    pub fn clear(&mut self) {
        self.libraries.clear();
        self.functions.clear();
    }
}

/// The current library set, shared by all threads.
#[derive(Debug, Default)]
pub struct Libraries {
    current: Mutex<Arc<LibrarySet>>,
    version: AtomicU64,
}

/// The next version number for a library set. The counter is global because tests run several servers in one process,
/// and their sets must not share a version.
static NEXT_VERSION: AtomicU64 = AtomicU64::new(1);

impl Libraries {
    /// Returns the current library set.
    pub fn get(&self) -> Arc<LibrarySet> {
        Arc::clone(&self.current.lock())
    }

    /// Returns the version of the set that [`Libraries::get`] would return.
    pub fn version(&self) -> u64 {
        self.version.load(Ordering::Acquire)
    }

    /// Starts a change to the libraries. Other changes must wait until the returned `Change` is committed or dropped.
    pub fn change(&self) -> Change<'_> {
        let current = self.current.lock();
        Change {
            set: LibrarySet::clone(&current),
            current,
            version: &self.version,
        }
    }
}

/// A pending change to the libraries. Dropping it discards the change.
#[derive(Debug)]
pub struct Change<'l> {
    /// The set that will be installed on commit.
    pub set: LibrarySet,
    current: MutexGuard<'l, Arc<LibrarySet>>,
    version: &'l AtomicU64,
}

impl Change<'_> {
    /// Installs the new library set, then calls `notify`. The libraries stay locked until `notify` returns.
    pub(super) fn install(mut self, notify: impl FnOnce()) {
        self.set.version = NEXT_VERSION.fetch_add(1, Ordering::Relaxed);
        let version = self.set.version;
        *self.current = Arc::new(self.set);
        self.version.store(version, Ordering::Release);
        notify();
    }
}
