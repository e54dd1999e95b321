//! Generates the decimal digits of a double with Grisu2 (Loitsch, "Printing Floating-Point Numbers Quickly and
//! Accurately with Integers", 2010).
//!
//! Grisu2 sometimes chooses other digits than Rust's formatter. An element from Redis keeps its text only if the
//! digits are exactly those that Redis prints.

const FRACTION_BITS: u32 = 52;
/// The scaling factors are 10^(`MIN_POWER` + n * `POWER_STEP`).
const MIN_POWER: i32 = -348;
const POWER_STEP: i32 = 8;

/// Returns `(digits, exponent)` such that `digits * 10^exponent` rounds to `value`, which must be positive and finite.
pub(super) fn decimal(value: f64) -> (u64, i32) {
    let fraction = value.to_bits() & ((1 << FRACTION_BITS) - 1);
    let (mantissa, exponent) = match (value.to_bits() >> FRACTION_BITS) as i32 {
        0 => (fraction, -1074),
        biased => (fraction | 1 << FRACTION_BITS, biased - 1075),
    };
    let shift = mantissa.leading_zeros();
    let (mantissa, exponent) = (mantissa << shift, exponent - shift as i32);
    // The distances to the points halfway between `value` and the adjacent doubles.
    let above = 1 << (shift - 1);
    let below = if fraction == 0 { above / 2 } else { above };

    let (power, factor, point) = scaling(exponent);
    let scale = |number: u64| (u128::from(number) * factor + (1 << 63)) >> 64;
    let (low, high) = (scale(mantissa - below) + 1, scale(mantissa + above) - 1);
    let (digits, exponent) = shortest(low, scale(mantissa), high, point);
    (digits, exponent - power)
}

/// Chooses a power of ten that leaves a scaled mantissa with 32 to 60 fractional bits. Returns the power, its
/// mantissa and that number of bits.
fn scaling(exponent: i32) -> (i32, u128, i32) {
    let estimate = (f64::from(-exponent - 87) * std::f64::consts::LOG10_2) as i32;
    let mut power = estimate - (estimate - MIN_POWER) % POWER_STEP;
    loop {
        let (factor, factor_exponent) = power_of_ten(power);
        match -(exponent + factor_exponent + 64) {
            ..32 => power -= POWER_STEP,
            point @ 32..=60 => return (power, factor, point),
            61.. => power += POWER_STEP,
        }
    }
}

/// Returns 10^`power` as a rounded 64-bit mantissa and a binary exponent.
fn power_of_ten(power: i32) -> (u128, i32) {
    let (mut mantissa, mut exponent) = (1u128 << 127, -127);
    for _ in 0..power.abs() {
        (mantissa, exponent) = if power > 0 {
            (mantissa / 16 * 10, exponent + 4)
        } else {
            (mantissa / 10, exponent)
        };
        exponent -= mantissa.leading_zeros() as i32;
        mantissa <<= mantissa.leading_zeros();
    }
    ((mantissa >> 63).div_ceil(2), exponent + 64)
}

/// Finds the shortest decimal between `low` and `high` that is closest to `value`. All three have `point` fractional
/// bits.
fn shortest(mut low: u128, mut value: u128, mut high: u128, point: i32) -> (u64, i32) {
    // `unit` is the weight of the last digit.
    let (mut unit, mut exponent) = (1_000_000_000u128 << point, 9);
    // Among the fractional digits, the lower bound is exclusive.
    while high % unit + u128::from(exponent < 0) > high - low {
        if exponent > 0 {
            unit /= 10;
        } else {
            (low, value, high) = (low * 10, value * 10, high * 10);
        }
        exponent -= 1;
    }
    let mut best = high - high % unit;
    while best >= low + unit && (best - unit).abs_diff(value) < best.abs_diff(value) {
        best -= unit;
    }
    ((best / unit) as u64, exponent)
}
