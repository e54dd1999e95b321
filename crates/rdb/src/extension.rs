//! Reads and writes the value types that other crates define, such as arrays and vector sets (ADR 0033). The program
//! installs one codec for each type at startup.
//!
//! Must not know: the structure of any such type.

use std::io::{self, Write};
use std::sync::OnceLock;

use holdfast_storage::types::extension::Extension;
use holdfast_storage::value::ExtensionKind;

use crate::error::RdbError;
use crate::input::RdbInput;
use crate::module;
use crate::types::Type;
use crate::write::RdbWriter;

/// The RDB encoding of one extension type.
#[derive(Debug)]
pub struct ExtensionCodec {
    /// The value type.
    pub kind: ExtensionKind,
    /// The RDB type.
    pub rdb_type: Type,
    /// The module type ID if `rdb_type` is [`Type::Module2`], otherwise `None`.
    pub module_id: Option<u64>,
    /// The lowest RDB version that can hold the type.
    pub rdb_version: u16,
    /// Decodes a value from the untrusted bytes that follow the type byte and module type ID. The `u16` is the module's
    /// encoding version, or 0 for a non-module type.
    pub read: fn(&mut dyn RdbInput, u16) -> Result<Extension, RdbError>,
    /// Encodes a value. The caller has already written the type byte and any module type ID.
    pub write: fn(&mut RdbWriter<&mut dyn Write>, &Extension) -> io::Result<()>,
}

/// The low bits of a module type ID, which hold the encoding version.
const MODULE_VERSION_MASK: u64 = 0x3ff;

static CODECS: OnceLock<&[&ExtensionCodec]> = OnceLock::new();

/// Installs the codecs for this process. Only the first call has an effect.
pub fn install(codecs: &'static [&'static ExtensionCodec]) {
    CODECS.get_or_init(|| codecs);
}

/// Reads a value. `id` is the module type ID, if `ty` has one.
pub(crate) fn read(input: &mut impl RdbInput, ty: Type, id: Option<u64>) -> Result<Extension, RdbError> {
    match (codec_for_input(ty, id), id) {
        (Some(codec), _) => (codec.read)(input, (id.unwrap_or(0) & MODULE_VERSION_MASK) as u16),
        (None, Some(id)) => Err(RdbError::Module(module::type_name(id))),
        (None, None) => Err(RdbError::Type(ty.code())),
    }
}

pub(crate) fn write<W: Write>(w: &mut RdbWriter<W>, value: &Extension) -> io::Result<()> {
    let codec = codec_of(value.kind());
    if let Some(id) = codec.module_id {
        w.len(id)?;
    }
    w.with_dyn(|w| (codec.write)(w, value))
}

pub(crate) fn codec_of(kind: ExtensionKind) -> &'static ExtensionCodec {
    find(|codec| codec.kind == kind).expect("a codec is installed together with the commands of its type")
}

/// Returns the codec for the RDB type `ty` and the module type `id`. The encoding version in `id` is ignored.
pub(crate) fn codec_for_input(ty: Type, id: Option<u64>) -> Option<&'static ExtensionCodec> {
    let name = |id: Option<u64>| id.map(|id| id & !MODULE_VERSION_MASK);
    find(|codec| codec.rdb_type == ty && name(codec.module_id) == name(id))
}

fn find(matches: impl Fn(&ExtensionCodec) -> bool) -> Option<&'static ExtensionCodec> {
    CODECS.get()?.iter().copied().find(|codec| matches(codec))
}
