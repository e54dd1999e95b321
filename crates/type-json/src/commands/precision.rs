//! The FPHA option of JSON.SET, which rounds the floats in arrays to a given precision. An array that is rounded to 32
//! bits or fewer takes 4 bytes per element.

use half::{bf16, f16};
use holdfast_commands::error::CmdError;

use crate::value::{JsonArray, JsonNode, JsonNumber, JsonValue};

/// The name of a float format, and the function that rounds to it.
#[derive(Clone, Copy)]
pub(super) struct FloatPrecision(&'static str, fn(f64) -> f64);

const PRECISIONS: [FloatPrecision; 4] = [
    FloatPrecision("BF16", |float| bf16::from_f32(float as f32).to_f64()),
    FloatPrecision("FP16", |float| f16::from_f32(float as f32).to_f64()),
    FloatPrecision("FP32", |float| f64::from(float as f32)),
    FloatPrecision("FP64", |float| float),
];

impl FloatPrecision {
    pub(super) fn parse(name: &[u8]) -> Result<Self, CmdError> {
        let known = PRECISIONS
            .into_iter()
            .find(|precision| name.eq_ignore_ascii_case(precision.0.as_bytes()));
        known.ok_or(CmdError::msg("ERR invalid FPHA type"))
    }

    /// Rounds every array in `value`, at any depth, that contains only numbers and at least one float.
    pub(super) fn round_arrays(self, value: &mut JsonValue) -> Result<(), CmdError> {
        if let Some(array) = value.node().as_array()
            && array.iter().all(|element| element.as_number().is_some())
        {
            if array
                .iter()
                .any(|element| matches!(element, JsonNode::Number(JsonNumber::Float(_))))
            {
                let rounded = array
                    .iter()
                    .filter_map(JsonNode::as_number)
                    .map(|number| self.round(number));
                *value = JsonArray::new(rounded.collect::<Result<_, _>>()?).into();
            }
            return Ok(());
        }
        (0..value.node().child_count() as u32)
            .try_for_each(|position| value.update_child(position, |child| self.round_arrays(child)))
    }

    fn round(self, number: JsonNumber) -> Result<JsonValue, CmdError> {
        let Self(name, round) = self;
        let rounded = JsonNumber::from_f64(round(number.to_f64())).map(JsonValue::from);
        rounded.ok_or_else(|| CmdError::msg(format!("ERR value out of range for {name}")))
    }
}
