//! Compresses values one by one, with zstd and a dictionary. Small values do not shrink without one.
//!
//! The compressor trains the dictionary on the first values that it sees. It trains another when the ratio changes, and
//! now and then in any case, and keeps the better one.
//!
//! The *body* of a value is a zstd frame, or a zero byte and the plain bytes.
//!
//! Must not know: keys, files.

use std::cell::RefCell;
use std::sync::{Arc, Weak};

use holdfast_rdb::exact;
use holdfast_storage::cold::{ColdError, ColdForm};
use holdfast_storage::value::Value;
use zstd::zstd_safe::{self, CCtx, CParameter, DCtx, DDict};

use crate::stats::{TierCounters, add};

const LEVEL: i32 = 1;
/// The first byte of a body that is not compressed. A zstd frame starts with 0x28.
const PLAIN: u8 = 0;
/// The bytes of samples from which a dictionary is trained, and the most that one value contributes.
const TRAINING_BYTES: usize = 2 << 20;
const MAX_SAMPLE_BYTES: usize = 16 << 10;
/// The fewest bytes of samples for a first dictionary, if no more values are waiting.
const MIN_TRAINING_BYTES: usize = 64 << 10;
const MAX_DICTIONARY_BYTES: usize = 112 << 10;
/// No dictionary is trained while values use this many.
const MAX_DICTIONARIES: usize = 16;
/// The ratio is measured over windows of this many plain bytes.
const WINDOW_BYTES: usize = 8 << 20;
/// The ratio must change by this fraction before a new dictionary is tried, unless this many windows have passed.
const RATIO_CHANGE: f64 = 0.15;
const MAX_WINDOWS: u32 = 64;
/// A new dictionary must make the samples smaller than this fraction of their size with the current one.
const MAX_NEW_SIZE: f64 = 0.95;

/// What is needed to decompress the values of one period. The first period has no trained dictionary.
#[derive(Default)]
pub(crate) struct Dictionary {
    bytes: Vec<u8>,
    prepared: Option<DDict<'static>>,
}

impl std::fmt::Debug for Dictionary {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Dictionary") // its bytes are user data
    }
}

impl Dictionary {
    /// Returns `None` unless `bytes` is a trained dictionary, or empty.
    pub(crate) fn new(bytes: Vec<u8>) -> Option<Self> {
        let prepared = match bytes.is_empty() {
            true => None,
            false => Some(DDict::try_create(&bytes)?),
        };
        Some(Self { bytes, prepared })
    }

    /// Returns the bytes that were given to [`Self::new`].
    pub(crate) fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Calls `f` with the plain bytes of a body.
    pub(crate) fn with_plain<R>(&self, body: &[u8], f: impl FnOnce(&[u8]) -> R) -> Result<R, ColdError> {
        thread_local! {
            static CONTEXT: RefCell<DCtx<'static>> = RefCell::new(DCtx::create());
        }
        if let [PLAIN, plain @ ..] = body {
            return Ok(f(plain));
        }
        let mut plain = Vec::with_capacity(plain_len(body));
        let done = CONTEXT.with_borrow_mut(|context| match &self.prepared {
            Some(dictionary) => context.decompress_using_ddict(&mut plain, body, dictionary),
            None => context.decompress(&mut plain, body),
        });
        done.map(|_| f(&plain)).map_err(|_| ColdError::Damaged)
    }

    /// Returns the value in a body.
    pub(crate) fn decode(&self, body: &[u8], form: ColdForm) -> Result<Value, ColdError> {
        self.with_plain(body, |plain| exact::decode(plain, form))?
            .map_err(|error| {
                tracing::error!("Cannot decode a cold {}: {error}", form.kind().name());
                ColdError::Damaged
            })
    }
}

/// Returns the length of the plain bytes in a body.
pub(crate) fn plain_len(body: &[u8]) -> usize {
    let len = zstd_safe::get_frame_content_size(body).ok().flatten();
    len.map_or(body.len(), |len| len as usize)
}

/// Returns a body that is not compressed.
pub(crate) fn plain_body(plain: &[u8]) -> Vec<u8> {
    [&[PLAIN], plain].concat()
}

/// The state of compression and of training.
pub(crate) struct Compressor {
    /// Created at the first use, so that a server without compression has none.
    context: Option<CCtx<'static>>,
    dictionary: Arc<Dictionary>,
    earlier: Vec<Weak<Dictionary>>,
    /// `None` while no new dictionary is wanted.
    samples: Option<Samples>,
    /// The plain and the compressed bytes of the current window.
    window: (usize, usize),
    /// The ratio in the first window after the last training, and the number of windows since then.
    reference: Option<(f64, u32)>,
}

#[derive(Default)]
struct Samples {
    bytes: Vec<u8>,
    sizes: Vec<usize>,
    /// The length of `bytes` at the last training.
    trained_at: usize,
}

impl std::fmt::Debug for Compressor {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Compressor").finish_non_exhaustive()
    }
}

impl Default for Compressor {
    fn default() -> Self {
        Self {
            context: None,
            dictionary: Arc::default(),
            earlier: Vec::new(),
            samples: Some(Samples::default()),
            window: (0, 0),
            reference: None,
        }
    }
}

impl Compressor {
    /// Returns the dictionary of the last result of [`Self::compress`].
    pub(crate) fn dictionary(&self) -> &Arc<Dictionary> {
        &self.dictionary
    }

    /// Continues with the dictionaries of an earlier run, oldest first, so that restarts do not add to their number.
    pub(crate) fn resume(&mut self, dictionaries: &[Arc<Dictionary>]) {
        if let Some((newest, older)) = dictionaries.split_last()
            && self.context.is_none()
        {
            self.earlier = older.iter().map(Arc::downgrade).collect();
            self.dictionary = Arc::clone(newest);
        }
    }

    /// Returns the body for `plain`. It is compressed if that saves an eighth. A call that trains takes up to a second.
    pub(crate) fn compress(&mut self, plain: &[u8], counters: &TierCounters) -> Vec<u8> {
        if let Some(samples) = &mut self.samples {
            let sample = &plain[..plain.len().min(MAX_SAMPLE_BYTES)];
            samples.bytes.extend_from_slice(sample);
            samples.sizes.push(sample.len());
            if samples.bytes.len() >= TRAINING_BYTES {
                self.train(counters);
                (self.samples, self.window, self.reference) = (None, (0, 0), None);
            }
        }
        let context = (self.context).get_or_insert_with(|| context_for(&self.dictionary.bytes));
        let frame = frame_of(context, plain);
        let frame = frame.filter(|frame| frame.len() <= plain.len() - plain.len() / 8);
        let body = frame.unwrap_or_else(|| plain_body(plain));
        add(&counters.compress_in_bytes, plain.len());
        add(&counters.compress_out_bytes, body.len());
        self.watch_ratio(plain.len(), body.len());
        body
    }

    /// Trains on the samples so far if they have doubled, because a small data set never provides enough.
    pub(crate) fn train_early(&mut self, counters: &TierCounters) {
        let has_grown =
            |samples: &Samples| samples.bytes.len() >= MIN_TRAINING_BYTES.max(2 * samples.trained_at);
        if self.reference.is_none() && self.samples.as_ref().is_some_and(has_grown) {
            self.train(counters);
        }
    }

    fn watch_ratio(&mut self, plain_bytes: usize, body_bytes: usize) {
        self.window = (self.window.0 + plain_bytes, self.window.1 + body_bytes);
        if self.window.0 < WINDOW_BYTES {
            return;
        }
        let (plain, compressed) = std::mem::take(&mut self.window);
        let ratio = plain as f64 / compressed as f64;
        let (first_ratio, windows) = self.reference.get_or_insert((ratio, 0));
        *windows += 1;
        if (ratio / *first_ratio - 1.0).abs() > RATIO_CHANGE || *windows >= MAX_WINDOWS {
            self.samples.get_or_insert_default();
        }
    }

    /// Trains on seven eighths of the samples, and uses the result if it is better on the others.
    fn train(&mut self, counters: &TierCounters) {
        let Some(samples) = &mut self.samples else { return };
        samples.trained_at = samples.bytes.len();
        self.earlier.retain(|dictionary| dictionary.strong_count() > 0);
        let (known, unknown) = samples.sizes.split_at(samples.sizes.len() * 7 / 8);
        let (known_bytes, unknown_bytes) = samples.bytes.split_at(known.iter().sum());
        let max_bytes = (known_bytes.len() / 16).min(MAX_DICTIONARY_BYTES);
        let has_room = self.earlier.len() + 1 < MAX_DICTIONARIES;
        let Some(Ok(trained)) = has_room.then(|| zstd::dict::from_continuous(known_bytes, known, max_bytes))
        else {
            return;
        };
        let size_with = |context: &mut CCtx<'_>| {
            let mut rest = unknown_bytes;
            let samples = unknown.iter().filter_map(|size| rest.split_off(..*size));
            let size = |sample: &[u8]| frame_of(context, sample).map_or(sample.len(), |frame| frame.len());
            samples.map(size).sum::<usize>() as f64
        };
        let mut context = context_for(&trained);
        let current = (self.context).get_or_insert_with(|| context_for(&self.dictionary.bytes));
        if size_with(&mut context) < MAX_NEW_SIZE * size_with(current)
            && let Some(dictionary) = Dictionary::new(trained)
        {
            *current = context;
            self.earlier.push(Arc::downgrade(&self.dictionary));
            self.dictionary = Arc::new(dictionary);
            add(&counters.dictionaries, 1);
            tracing::info!(
                bytes = self.dictionary.bytes.len(),
                "Trained a dictionary for value-compression"
            );
        }
    }
}

fn context_for(dictionary: &[u8]) -> CCtx<'static> {
    let mut context = CCtx::create();
    let configured = (context.set_parameter(CParameter::CompressionLevel(LEVEL)))
        .and(context.set_parameter(CParameter::DictIdFlag(false)))
        .and(context.load_dictionary(dictionary));
    configured.expect("a new context accepts these parameters");
    context
}

fn frame_of(context: &mut CCtx<'_>, plain: &[u8]) -> Option<Vec<u8>> {
    let mut frame = Vec::with_capacity(zstd_safe::compress_bound(plain.len()));
    context.compress2(&mut frame, plain).ok().map(|_| frame)
}
