//! The form of a sketch in the keyspace and in an RDB.

use std::fmt::Debug;
use std::io::{self, Write};
use std::sync::Arc;

use holdfast_rdb::extension::ExtensionCodec;
use holdfast_rdb::input::RdbInput;
use holdfast_rdb::module::{self, ModuleReader, ModuleWriter};
use holdfast_rdb::write::RdbWriter;
use holdfast_rdb::{RdbError, Type};
use holdfast_storage::data::ExtensionCollection;
use holdfast_storage::digest::ValueDigest;
use holdfast_storage::encoding::size_class::round_up;
use holdfast_storage::types::extension::{Extension, ExtensionValue};
use holdfast_storage::value::{ExtensionKind, Kind};

use crate::Table;

/// The encoding version of all sketches.
const VERSION: u16 = 1;
/// For the cost estimate, this many bytes count as one element, as for a string.
const BYTES_PER_ELEMENT: usize = 256;
/// The size of the blocks in which an encoding is added to a digest, in bytes.
const DIGEST_BLOCK_BYTES: usize = 64 << 10;

/// A value type whose key exists even while it has no items.
pub trait Sketch: Clone + Debug + Send + Sync + 'static {
    /// The value type.
    const KIND: ExtensionKind;
    /// The module type in an RDB. It differs from Redis's, because the encoding does.
    const MODULE_TYPE: &[u8; 9];
    /// The error for a missing key.
    const MISSING: &str;
    /// The error for creating a key that exists.
    const EXISTS: &str;

    /// Returns the bytes on the heap that hold content. The result must be the same after a reload.
    fn content_bytes(&self) -> usize;
    /// Returns the bytes on the heap that are reserved for more content.
    fn spare_bytes(&self) -> usize {
        0
    }
    /// Returns the tables. The rest of a sketch is copied by each transaction that changes it.
    fn tables(&mut self) -> &mut [Table] {
        &mut []
    }
    /// Decodes untrusted fields, without the end opcode. Returns `None` if their values are invalid.
    fn read(fields: &mut ModuleReader<'_>) -> Result<Option<Self>, RdbError>;
    /// Encodes the whole state, without the end opcode.
    fn write(&self, fields: &mut ModuleWriter<'_, '_>) -> io::Result<()>;

    /// Returns the memory usage in bytes.
    fn memory_bytes(&self) -> usize {
        size_of::<Self>() + self.content_bytes() + self.spare_bytes()
    }
}

/// A sketch that a snapshot can share copy-on-write. It is `None` only while its key is being created.
#[derive(Clone, Debug)]
pub(crate) struct Stored<T>(Option<Arc<T>>);

/// Returns the RDB encoding of a sketch type.
pub const fn codec<T: Sketch>() -> ExtensionCodec {
    ExtensionCodec {
        kind: T::KIND,
        rdb_type: Type::Module2,
        module_id: Some(module::type_id(T::MODULE_TYPE, VERSION)),
        rdb_version: 10,
        read: read::<T>,
        write: write::<T>,
    }
}

fn read<T: Sketch>(input: &mut dyn RdbInput, version: u16) -> Result<Extension, RdbError> {
    let invalid =
        |what| RdbError::ModuleValue(format!("{what} of the type {}", Kind::Extension(T::KIND).name()));
    if version != VERSION {
        return Err(invalid("unknown encoding version"));
    }
    let mut fields = ModuleReader(input);
    let sketch = T::read(&mut fields)?.ok_or_else(|| invalid("damaged value"))?;
    fields.end()?;
    Ok(Extension::new(Stored::new(sketch)))
}

fn write<T: Sketch>(out: &mut RdbWriter<&mut dyn Write>, value: &Extension) -> io::Result<()> {
    let stored: &Stored<T> = value
        .downcast_ref()
        .expect("the codec is chosen by the value's type");
    let mut fields = ModuleWriter(out);
    stored.get().write(&mut fields)?;
    fields.end()
}

impl<T: Sketch> Stored<T> {
    pub(crate) fn new(sketch: T) -> Self {
        Self(Some(Arc::new(sketch)))
    }

    pub(crate) fn get(&self) -> &T {
        self.0.as_ref().expect("the key has been created")
    }

    pub(crate) fn get_mut(&mut self) -> &mut T {
        Arc::make_mut(self.0.as_mut().expect("the key has been created"))
    }
}

impl<T> Default for Stored<T> {
    fn default() -> Self {
        Self(None)
    }
}

impl<T: Sketch> ExtensionCollection for Stored<T> {
    const KIND: ExtensionKind = T::KIND;
}

impl<T: Sketch> ExtensionValue for Stored<T> {
    fn kind(&self) -> ExtensionKind {
        T::KIND
    }

    fn encoding(&self) -> &'static str {
        "raw"
    }

    /// Measures the size instead of counting items, because a count of 0 would delete the key of an empty sketch.
    fn elements(&self) -> usize {
        self.0
            .as_ref()
            .map_or(0, |sketch| 1 + sketch.content_bytes() / BYTES_PER_ELEMENT)
    }

    fn deep_copy(&self) -> Extension {
        let mut copy = self.get().clone();
        copy.tables().iter_mut().for_each(|table| _ = table.unshare());
        Extension::new(Self::new(copy))
    }

    fn duplicate(&self) -> Extension {
        Extension::new(self.clone())
    }

    fn fork(&mut self) -> Extension {
        if let Some(sketch) = self.0.as_mut().and_then(Arc::get_mut) {
            sketch.tables().iter_mut().for_each(Table::settle);
        }
        self.duplicate()
    }

    fn memory_usage(&self) -> usize {
        // The sketch shares its allocation with two reference counts.
        let own_bytes = round_up(size_of::<([usize; 2], T)>());
        let allocated = |sketch: &T| own_bytes + round_up(sketch.content_bytes() + sketch.spare_bytes());
        size_of::<Self>() + self.0.as_deref().map_or(0, allocated)
    }

    /// Counts pages, because freeing a large allocation takes time too.
    fn free_effort(&self) -> usize {
        1 + self.memory_usage() / 4096
    }

    fn digest(&self, digest: &mut ValueDigest) {
        digest.item(T::MODULE_TYPE);
        let mut out = DigestWriter(digest, Vec::new());
        let written = self.get().write(&mut ModuleWriter(&mut RdbWriter::new(
            &mut out as &mut dyn Write,
            false,
        )));
        written.expect("writing to a digest cannot fail");
        out.0.item(&out.1);
    }
}

/// Adds the encoding of a sketch to a digest, in blocks, so that the sizes of the writes do not matter. Holds the last block.
struct DigestWriter<'a>(&'a mut ValueDigest, Vec<u8>);

impl Write for DigestWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let Self(digest, block) = self;
        if block.len() == DIGEST_BLOCK_BYTES {
            digest.item(block);
            block.clear();
        }
        let len = bytes.len().min(DIGEST_BLOCK_BYTES - block.len());
        block.extend_from_slice(&bytes[..len]);
        Ok(len)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
