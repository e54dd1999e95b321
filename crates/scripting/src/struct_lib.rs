//! `struct`: packs and unpacks numbers and strings. Compatible with version 0.2 of Roberto Ierusalimschy's library,
//! with the limits that Redis 7.0 adds.

use mlua::{Error, Lua, MultiValue, Result, Table, Value};

use crate::args::{LuaArgs, MAX_RESULTS, add, truncate};
use crate::limits::BufferLimit;

/// Size of the widest integer, in bytes.
const MAX_INTEGER_BYTES: usize = 32;
/// Default alignment in bytes, used when the `!` format option has no number.
const NATIVE_ALIGNMENT: usize = 8;

const TOO_MANY_RESULTS: &str = "stack overflow (too many results)";

/// Builds the `struct` table.
pub(crate) fn table(lua: &Lua) -> Result<Table> {
    let library = lua.create_table()?;
    add(lua, &library, "pack", pack)?;
    add(lua, &library, "unpack", unpack)?;
    add(lua, &library, "size", size)?;
    Ok(library)
}

/// A format string parser, with the current byte order and alignment.
struct StructFormat<'a> {
    args: &'a LuaArgs<'a>,
    rest: &'a [u8],
    big_endian: bool,
    align: usize,
}

impl<'a> StructFormat<'a> {
    fn new(args: &'a LuaArgs<'a>, text: &'a [u8]) -> Self {
        // The format is a C string, so it ends at the first NUL.
        let end = text.iter().position(|byte| *byte == 0).unwrap_or(text.len());
        Self {
            args,
            rest: &text[..end],
            big_endian: false,
            align: 1,
        }
    }

    /// Returns the next option and its size in bytes (0 if it has no size).
    fn next(&mut self) -> Result<Option<(u8, usize)>> {
        let Some((option, rest)) = self.rest.split_first() else {
            return Ok(None);
        };
        self.rest = rest;
        let size = match option {
            b'b' | b'B' | b'x' => 1,
            b'h' | b'H' => 2,
            b'f' => 4,
            b'l' | b'L' | b'T' | b'd' => 8,
            b'c' => self.number(1)?,
            b'i' | b'I' => self.integer_size()?,
            _ => 0,
        };
        Ok(Some((*option, size)))
    }

    fn integer_size(&mut self) -> Result<usize> {
        let size = self.number(4)?;
        if size > MAX_INTEGER_BYTES {
            let message = format!("integral size {size} is larger than limit of {MAX_INTEGER_BYTES}");
            return Err(self.args.raise(&message));
        }
        Ok(size)
    }

    /// Parses the next digits as a C `int`, or returns `default` if there are none.
    fn number(&mut self, default: usize) -> Result<usize> {
        let digits = self.rest.iter().take_while(|byte| byte.is_ascii_digit()).count();
        if digits == 0 {
            return Ok(default);
        }
        let (text, rest) = self.rest.split_at(digits);
        self.rest = rest;
        let number = text.iter().try_fold(0i32, |n, digit| {
            n.checked_mul(10)?.checked_add(i32::from(digit - b'0'))
        });
        let number = number.and_then(|n| usize::try_from(n).ok());
        number.ok_or_else(|| self.args.raise("integral size overflow"))
    }

    /// Returns the number of padding bytes needed to align a field of `size` bytes that would otherwise start at
    /// `position`.
    fn padding(&self, position: usize, option: u8, size: usize) -> usize {
        if size == 0 || option == b'c' {
            return 0;
        }
        let size = size.min(self.align);
        // Use a bit mask instead of a modulo, to match Redis. The results differ if `size` is not a power of two.
        (size - (position & (size - 1))) & (size - 1)
    }

    /// Applies a format option that does not pack or unpack a value, such as a byte order or alignment option.
    fn control(&mut self, option: u8) -> Result<()> {
        match option {
            b' ' => {}
            b'>' => self.big_endian = true,
            b'<' => self.big_endian = false,
            b'!' => {
                let align = self.number(NATIVE_ALIGNMENT)?;
                if !align.is_power_of_two() {
                    return Err(self.args.raise(&format!("alignment {align} is not a power of 2")));
                }
                self.align = align;
            }
            _ => {
                let message = format!("invalid format option '{}'", char::from(option));
                return Err(self.args.error(1, &message));
            }
        }
        Ok(())
    }
}

fn pack(args: &LuaArgs<'_>) -> Result<Value> {
    let text = args.string(1)?;
    let text = text.as_bytes();
    let mut format = StructFormat::new(args, &text);
    let mut out = Vec::new();
    let mut number = 1;
    let limit = BufferLimit::of(args.lua());
    while let Some((option, size)) = format.next()? {
        limit.check(out.len())?;
        out.resize(out.len() + format.padding(out.len(), option, size), 0);
        if takes_value(option) {
            number += 1;
        }
        match option {
            b'b' | b'B' | b'h' | b'H' | b'l' | b'L' | b'T' | b'i' | b'I' => {
                let value = to_word(packed_number(args, number)?);
                put_integer(&mut out, value, size, format.big_endian);
            }
            b'f' => put(
                &mut out,
                (packed_number(args, number)? as f32).to_le_bytes(),
                format.big_endian,
            ),
            b'd' => put(
                &mut out,
                packed_number(args, number)?.to_le_bytes(),
                format.big_endian,
            ),
            b'x' => out.push(0),
            b'c' | b's' => put_string(args, number, option, size, &mut out)?,
            _ => format.control(option)?,
        }
    }
    args.new_string(&out).map(Value::String)
}

fn takes_value(option: u8) -> bool {
    b"bBhHlLTiIfdcs".contains(&option)
}

/// Returns a numeric argument of `struct.pack`. If the argument is missing, the error says "got nil" instead of "got no
/// value". This matches Redis, which appends a `nil` to the arguments.
fn packed_number(args: &LuaArgs<'_>, number: usize) -> Result<f64> {
    if number > args.len() {
        return Err(args.error(number, "number expected, got nil"));
    }
    args.number(number)
}

fn put_string(args: &LuaArgs<'_>, number: usize, option: u8, size: usize, out: &mut Vec<u8>) -> Result<()> {
    if number > args.len() {
        return Err(args.error(number, "string expected, got nil"));
    }
    let string = args.string(number)?;
    let bytes = string.as_bytes();
    let size = if size == 0 { bytes.len() } else { size };
    let Some(bytes) = bytes.get(..size) else {
        // To match Redis, the argument number in this error message is too high by 1.
        return Err(args.error(number + 1, "string too short"));
    };
    out.extend_from_slice(bytes);
    if option == b's' {
        out.push(0);
    }
    Ok(())
}

/// Converts a double to a 64-bit word as C does. Negative values use two's complement.
fn to_word(n: f64) -> u64 {
    const HALF: f64 = 9_223_372_036_854_775_808.0;
    if n >= HALF {
        truncate(n - HALF) as u64 ^ (1 << 63)
    } else {
        truncate(n) as u64
    }
}

fn put_integer(out: &mut Vec<u8>, value: u64, size: usize, big_endian: bool) {
    let mut bytes = [0; MAX_INTEGER_BYTES];
    bytes[..8].copy_from_slice(&value.to_le_bytes());
    let start = out.len();
    out.extend_from_slice(&bytes[..size]);
    if big_endian {
        out[start..].reverse();
    }
}

fn put<const N: usize>(out: &mut Vec<u8>, mut bytes: [u8; N], big_endian: bool) {
    if big_endian {
        bytes.reverse();
    }
    out.extend_from_slice(&bytes);
}

fn size(args: &LuaArgs<'_>) -> Result<f64> {
    let text = args.string(1)?;
    let text = text.as_bytes();
    let mut format = StructFormat::new(args, &text);
    let mut total = 0usize;
    while let Some((option, size)) = format.next()? {
        let padding = format.padding(total, option, size);
        if option == b's' || option == b'c' && size == 0 {
            let option = if option == b's' { "s" } else { "c0" };
            return Err(args.error(1, &format!("option '{option}' has no fixed size")));
        }
        if !option.is_ascii_alphanumeric() {
            format.control(option)?;
        }
        total = total.saturating_add(padding).saturating_add(size);
    }
    Ok(total as f64)
}

fn unpack(args: &LuaArgs<'_>) -> Result<MultiValue> {
    let text = args.string(1)?;
    let data = args.string(2)?;
    // Cast to unsigned, as Redis does. A negative position then lies far past the end of the data.
    let mut position = args.integer_or(3, 1)? as usize;
    if position == 0 {
        return Err(args.error(3, "offset must be 1 or greater"));
    }
    position -= 1;
    let (text, data) = (text.as_bytes(), data.as_bytes());
    let mut format = StructFormat::new(args, &text);
    let mut results: Vec<Value> = Vec::new();
    let too_short = || args.error(2, "data string too short");
    while let Some((option, size)) = format.next()? {
        position = position.wrapping_add(format.padding(position, option, size));
        let tail = data.get(position..).ok_or_else(too_short)?;
        let field = tail.get(..size).ok_or_else(too_short)?;
        if results.len() >= MAX_RESULTS {
            return Err(args.raise(TOO_MANY_RESULTS));
        }
        let mut read = size;
        match option {
            b'b' | b'B' | b'h' | b'H' | b'l' | b'L' | b'T' | b'i' | b'I' => {
                let signed = option.is_ascii_lowercase();
                results.push(Value::Number(get_integer(field, format.big_endian, signed)));
            }
            b'f' => results.push(Value::Number(f64::from(f32::from_le_bytes(get(
                field,
                format.big_endian,
            ))))),
            b'd' => results.push(Value::Number(f64::from_le_bytes(get(field, format.big_endian)))),
            b'x' => {}
            b'c' => {
                if size == 0 {
                    read = length_before(args, &mut results)?;
                }
                let field = tail.get(..read).ok_or_else(too_short)?;
                results.push(string(args, field)?);
            }
            b's' => {
                let end = memchr::memchr(0, tail).ok_or_else(|| args.raise("unfinished string in data"))?;
                results.push(string(args, &tail[..end])?);
                read = end + 1;
            }
            _ => format.control(option)?,
        }
        position += read;
    }
    results.push(Value::Number(position.wrapping_add(1) as i64 as f64));
    Ok(results.into())
}

/// Creates a Lua string to return from `struct.unpack`. Each string needs an mlua reference, and mlua may run out of
/// references before Lua's stack is full. That case is reported as "too many results".
fn string(args: &LuaArgs<'_>, bytes: &[u8]) -> Result<Value> {
    let string = args.new_string(bytes).map_err(|error| match error {
        Error::StackError => args.raise(TOO_MANY_RESULTS),
        error => error,
    });
    string.map(Value::String)
}

/// Pops the previously unpacked value from `results` and returns it as a length. The format option `c0` needs this
/// length to read a length-prefixed string.
fn length_before(args: &LuaArgs<'_>, results: &mut Vec<Value>) -> Result<usize> {
    let length = match results.last() {
        Some(last @ (Value::Number(_) | Value::String(_))) => args.lua().coerce_number(last.clone())?,
        _ => None,
    };
    let Some(length) = length else {
        return Err(args.raise("format 'c0' needs a previous size"));
    };
    results.pop();
    Ok(to_word(length) as usize)
}

/// Reads an integer and keeps only its low 64 bits. If the integer is wider than that, Redis's sign extension shifts by
/// 64 bits or more. An x86-64 CPU takes the shift count modulo 64, and so does this function.
fn get_integer(bytes: &[u8], big_endian: bool, signed: bool) -> f64 {
    let join = |word: u64, byte: &u8| word << 8 | u64::from(*byte);
    let word = if big_endian {
        bytes.iter().fold(0, join)
    } else {
        bytes.iter().rev().fold(0, join)
    };
    if !signed {
        return word as f64;
    }
    let sign = u64::MAX.wrapping_shl((bytes.len() as u32).wrapping_mul(8).wrapping_sub(1));
    if word & sign == 0 {
        word as i64 as f64
    } else {
        (word | sign) as i64 as f64
    }
}

/// Returns the `N` bytes of a field, least significant first.
fn get<const N: usize>(field: &[u8], big_endian: bool) -> [u8; N] {
    let mut bytes = [0; N];
    bytes.copy_from_slice(field);
    if big_endian {
        bytes.reverse();
    }
    bytes
}

#[cfg(test)]
mod tests {
    use crate::lua_testing::check;

    #[test]
    fn pack_unpack_round_trip() {
        check(
            "struct.unpack('>bBhHiIlLTfds', struct.pack('>bBhHiIlLTfds', -1, 2, -3, 4, -5, 6, -7, 8, 9, 1.5, 2.5, 'abc'))",
            "-1 2 -3 4 -5 6 -7 8 9 1.5 2.5 \"abc\" 55",
        );
        check("struct.pack('>h<h', 258, 258)", r#""\x01\x02\x02\x01""#);
        check("struct.unpack('bc0', '\\2abc')", r#""ab" 4"#);
        check("struct.unpack('s', 'a\\0b')", r#""a" 3"#);
    }

    #[test]
    fn alignment() {
        check(
            "struct.pack('!bi', 1, 2)",
            r#""\x01\x00\x00\x00\x02\x00\x00\x00""#,
        );
        check("struct.size('!8bd')", "16");
        check("struct.size('!8bi6')", "12");
        check(
            "struct.pack('!3b', 1)",
            "! user_script:1: alignment 3 is not a power of 2",
        );
    }

    #[test]
    fn integers_of_any_width() {
        check("struct.unpack('i3', '\\255\\255\\255')", "-1 4");
        check(
            "struct.unpack('I16', string.rep('\\255', 16))",
            "1.8446744073709552e+19 17",
        );
        check("#struct.pack('i32', -2)", "32");
        check(
            "struct.pack('i33', 1)",
            "! user_script:1: integral size 33 is larger than limit of 32",
        );
        check("struct.pack('l', 1/0)", r#""\x00\x00\x00\x00\x00\x00\x00\x00""#);
    }

    #[test]
    fn sizes_that_overflow() {
        check("struct.size('c2147483647c2147483647')", "4294967294");
        check(
            "struct.size('c2147483648')",
            "! user_script:1: integral size overflow",
        );
        check(
            "struct.unpack('c2147483647', 'abc')",
            "! user_script:1: bad argument #2 to 'unpack' (data string too short)",
        );
        check(
            "struct.unpack('dc0', struct.pack('d', 2^62))",
            "! user_script:1: bad argument #2 to 'unpack' (data string too short)",
        );
        check(
            "struct.unpack('b', 'abc', -1)",
            "! user_script:1: bad argument #2 to 'unpack' (data string too short)",
        );
        check(
            "struct.unpack('!1073741824i', 'abc', -2)",
            "! user_script:1: bad argument #2 to 'unpack' (data string too short)",
        );
        check(
            "struct.unpack(string.rep('b', 9000), string.rep('a', 9000))",
            "! user_script:1: stack overflow (too many results)",
        );
    }

    #[test]
    fn missing_arguments() {
        check(
            "struct.pack('b')",
            "! user_script:1: bad argument #2 to 'pack' (number expected, got nil)",
        );
        check(
            "struct.pack('c4', 'abc')",
            "! user_script:1: bad argument #3 to 'pack' (string too short)",
        );
        check(
            "struct.unpack('c0', 'abc')",
            "! user_script:1: format 'c0' needs a previous size",
        );
        check(
            "struct.unpack('s', 'abc')",
            "! user_script:1: unfinished string in data",
        );
        check(
            "struct.unpack('b', 'a', 0)",
            "! user_script:1: bad argument #3 to 'unpack' (offset must be 1 or greater)",
        );
    }
}
