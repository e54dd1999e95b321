//! LCS: <https://redis.io/commands/lcs>.
//!
//! ```text
//! common[i][j] = length of the longest common subsequence of the first i bytes of `a` and the first j bytes of `b`
//!
//!              b: 0  1  2 .. m
//!          a:  0  0  0  0    0
//!              1  0
//!              n  0
//! ```
//!
//! The subsequence is found by backtracking from cell (n, m). If the two bytes are equal, move diagonally. Otherwise
//! move up or left, whichever cell is larger. On a tie, move left.

use std::borrow::Cow;

use holdfast_base_memory::request::checkpoint_before;
use holdfast_resp::Reply;
use holdfast_storage::data::StrRef;
use holdfast_storage::value::Kind;

use crate::args::{ArgCursor, Args};
use crate::cost::Cost;
use crate::ctx::{CmdResult, Command, Ctx, Outcome};
use crate::error::CmdError;
use crate::flags;
use crate::spec::{Arg, CommandGroup, KeySpec, Spec};

/// `LCS key1 key2 [LEN] [IDX] [MINMATCHLEN len] [WITHMATCHLEN]`
pub(crate) const LCS: Command = Command {
    spec: &Spec {
        name: "lcs",
        arity: -3,
        flags: flags!(Flags: READONLY),
        acl: flags!(Acl: STRING),
        keys: &[KeySpec::range(1, 1, 1, flags!(KeyFlags: RO, ACCESS))],
        group: CommandGroup::String,
        since: "7.0.0",
        summary: "Finds the longest common subsequence of two strings.",
        complexity: "O(N*M), N and M: lengths of the strings",
        args: &[
            Arg::key("key1", 0),
            Arg::key("key2", 0),
            Arg::word("len", "LEN").opt(),
            Arg::word("idx", "IDX").opt(),
            Arg::integer("len").token("MINMATCHLEN").opt(),
            Arg::word("withmatchlen", "WITHMATCHLEN").opt(),
        ],
        ..Spec::DEFAULT
    },
    cost: Cost::Value,
    run: lcs,
};

fn lcs(ctx: &mut Ctx<'_, '_>, args: Args<'_>) -> CmdResult {
    if ctx
        .data
        .peek(args.get(1))
        .is_some_and(|value| value.kind() != Kind::String)
    {
        // Look up the second key even if the first has the wrong type, so that its keyspace hit or miss is counted.
        ctx.data.get(args.get(2));
    }
    let texts = ctx.data.strings(args.from(1).take(2));
    // LCS reports a wrong type with its own error instead of WRONGTYPE.
    let texts = texts.map_err(|_| CmdError::msg("ERR The specified keys must contain string values"))?;
    let mut texts = texts
        .into_iter()
        .map(|text| text.map_or_else(Cow::default, StrRef::text));
    let (a, b) = (texts.next().unwrap_or_default(), texts.next().unwrap_or_default());
    let options = LcsOptions::parse(args.cursor(3))?;
    let table = LcsTable::fill(&a, &b, !options.len, ctx.limits.max_string)?;
    if options.len {
        ctx.reply.int(table.total.into());
        return Ok(Outcome::Done);
    }
    let matches = table.backtrack();
    if options.idx {
        reply_matches(ctx.reply, &matches, options, table.total);
    } else {
        let parts = matches.iter().rev();
        let bytes: Vec<u8> = parts.flat_map(|m| &a[m.a..m.a + m.len]).copied().collect();
        ctx.reply.bulk(&bytes);
    }
    Ok(Outcome::Done)
}

#[derive(Clone, Copy, Debug, Default)]
struct LcsOptions {
    len: bool,
    idx: bool,
    with_match_len: bool,
    /// Minimum length of a reported match, in bytes (MINMATCHLEN).
    min_match_len: i64,
}

impl LcsOptions {
    fn parse(mut rest: ArgCursor<'_>) -> Result<Self, CmdError> {
        let mut o = Self::default();
        while rest.left() > 0 {
            if rest.accept("IDX") {
                o.idx = true;
            } else if rest.accept("LEN") {
                o.len = true;
            } else if rest.accept("WITHMATCHLEN") {
                o.with_match_len = true;
            } else if rest.accept("MINMATCHLEN") {
                o.min_match_len = rest.int()?;
            } else {
                return Err(CmdError::Syntax);
            }
        }
        if o.idx && o.len {
            return Err(CmdError::msg(
                "ERR If you want both the length and indexes, please just use IDX.",
            ));
        }
        Ok(o)
    }
}

/// A run of `len` equal bytes, at offsets `a` and `b` in the two strings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Match {
    a: usize,
    b: usize,
    len: usize,
}

/// A compact LCS table that stores only the information needed for backtracking. Each cell is reduced to one bit. The
/// bit is 1 if the cell's value is larger than that of its left neighbour.
struct LcsTable<'t> {
    a: &'t [u8],
    b: &'t [u8],
    grows: Bits,
    total: u32,
}

impl<'t> LcsTable<'t> {
    /// Computes the table row by row, 64 cells at a time. The rows are stored only if `keep` is true.
    ///
    /// Returns an error if Redis would need more than `max_bytes` of memory for these strings. This implementation
    /// needs only 1/32 as much, but applies the same limit.
    ///
    /// Source: H. Hyyrö, "Bit-parallel LCS-length computation revisited" (2004).
    fn fill(a: &'t [u8], b: &'t [u8], keep: bool, max_bytes: usize) -> Result<Self, CmdError> {
        let cells = (a.len() + 1).checked_mul(b.len() + 1);
        if cells.is_none_or(|cells| cells > max_bytes / size_of::<u32>()) {
            return Err(CmdError::msg(
                "ERR Insufficient memory, transient memory for LCS exceeds proto-max-bulk-len",
            ));
        }
        checkpoint_before(size_of::<usize>() * b.len() + if keep { a.len() * b.len() / 8 } else { 0 });
        let places = places(a, b);
        let mut grows = Bits::with_capacity(if keep { a.len() * b.len() } else { 0 });
        // In `flat`, a bit is 1 if the cell equals its left neighbour, and 0 if the cell is larger. All cells in the
        // first row are equal (zero), so every bit starts as 1.
        let mut flat = vec![u64::MAX; b.len().div_ceil(64)];
        let last_bits = b.len() - b.len().saturating_sub(1) / 64 * 64;
        let last = flat.len().saturating_sub(1);
        for x in a {
            let mut carry = false;
            for (w, (flat, here)) in flat.iter_mut().zip(&places[usize::from(*x)]).enumerate() {
                let (sum, over) = flat.overflowing_add(*flat & here);
                let (sum, over_again) = sum.overflowing_add(carry.into());
                carry = over || over_again;
                *flat = sum | *flat & !here;
                if keep {
                    grows.push(!*flat, if w == last { last_bits } else { 64 });
                }
            }
        }
        if let Some(flat) = flat.last_mut() {
            *flat |= u64::MAX.checked_shl(last_bits as u32).unwrap_or(0);
        }
        let total = flat.iter().map(|flat| flat.count_zeros()).sum();
        Ok(Self { a, b, grows, total })
    }

    /// Chooses the direction of backtracking at cell `(i, j)`, where the bytes of `a` and `b` differ. Returns `true` to
    /// move up, which skips a byte of `a`. If a cell is larger than its left neighbour, its value came from the cell
    /// above, so the direction is up.
    fn is_up(&self, i: usize, j: usize) -> bool {
        self.grows.get(i * self.b.len() + j)
    }

    /// Returns the contiguous runs of one longest common subsequence, in reverse order.
    fn backtrack(&self) -> Vec<Match> {
        let mut matches: Vec<Match> = Vec::new();
        let (mut i, mut j) = (self.a.len(), self.b.len());
        while i > 0 && j > 0 {
            if self.a[i - 1] == self.b[j - 1] {
                match matches.last_mut() {
                    Some(last) if (last.a, last.b) == (i, j) => {
                        *last = Match {
                            a: i - 1,
                            b: j - 1,
                            len: last.len + 1,
                        }
                    }
                    Some(_) | None => matches.push(Match {
                        a: i - 1,
                        b: j - 1,
                        len: 1,
                    }),
                }
                (i, j) = (i - 1, j - 1);
            } else if self.is_up(i - 1, j - 1) {
                i -= 1;
            } else {
                j -= 1;
            }
        }
        matches
    }
}

/// Returns 256 bitmaps, one for each byte value. In the bitmap for `x`, bit `j` is set if `b[j] == x`. If `x` does not
/// occur in `a`, its bitmap is never needed and is left empty.
fn places(a: &[u8], b: &[u8]) -> Vec<Vec<u64>> {
    let mut places = vec![Vec::new(); 256];
    for x in a {
        places[usize::from(*x)].resize(b.len().div_ceil(64), 0u64);
    }
    for (j, y) in b.iter().enumerate() {
        if let Some(word) = places[usize::from(*y)].get_mut(j / 64) {
            *word |= 1 << (j % 64);
        }
    }
    places
}

/// A packed bit vector.
#[derive(Debug)]
struct Bits {
    words: Vec<u64>,
    len: usize,
}

impl Bits {
    fn with_capacity(len: usize) -> Self {
        Self {
            words: Vec::with_capacity(len.div_ceil(64)),
            len: 0,
        }
    }

    /// Appends the lowest `count` bits of `bits`. `count` must be between 1 and 64.
    fn push(&mut self, bits: u64, count: usize) {
        let bits = bits & u64::MAX >> (64 - count);
        let at = self.len % 64;
        match self.words.last_mut() {
            Some(last) if at > 0 => {
                *last |= bits << at;
                if at + count > 64 {
                    self.words.push(bits >> (64 - at));
                }
            }
            Some(_) | None => self.words.push(bits),
        }
        self.len += count;
    }

    fn get(&self, i: usize) -> bool {
        self.words[i / 64] & 1 << (i % 64) != 0
    }
}

fn reply_matches(reply: &mut Reply, matches: &[Match], options: LcsOptions, total: u32) {
    let wanted = |m: &&Match| m.len as i64 >= options.min_match_len;
    reply.map(2);
    reply.bulk(b"matches");
    reply.array(matches.iter().filter(wanted).count());
    for m in matches.iter().filter(wanted) {
        reply.array(2 + usize::from(options.with_match_len));
        for start in [m.a, m.b] {
            reply.array(2);
            reply.int(start as i64);
            reply.int((start + m.len - 1) as i64);
        }
        if options.with_match_len {
            reply.int(m.len as i64);
        }
    }
    reply.bulk(b"len");
    reply.int(total.into());
}

#[cfg(test)]
mod tests {
    use crate::testing::Fixture;

    #[test]
    fn forms() {
        let mut f = Fixture::new();
        f.check(&[
            ("MSET x ohmytext y mynewtext", "+OK"),
            ("LCS x y", "$6 mytext"),
            ("LCS x y LEN", ":6"),
            (
                "LCS x y IDX",
                "*4 $7 matches *2 *2 *2 :4 :7 *2 :5 :8 *2 *2 :2 :3 *2 :0 :1 $3 len :6",
            ),
            (
                "LCS x y idx minmatchlen 4 withmatchlen",
                "*4 $7 matches *1 *3 *2 :4 :7 *2 :5 :8 :4 $3 len :6",
            ),
            ("LCS x missing", "$0"),
            ("LCS x missing IDX", "*4 $7 matches *0 $3 len :0"),
            ("LCS missing missing LEN", ":0"),
        ]);
        f.proto = holdfast_resp::Proto::Resp3;
        f.check(&[(
            "LCS x y IDX MINMATCHLEN -3",
            "%2 $7 matches *2 *2 *2 :4 :7 *2 :5 :8 *2 *2 :2 :3 *2 :0 :1 $3 len :6",
        )]);
    }

    #[test]
    fn long_strings_agree_with_the_whole_table() {
        let letters = |seed: usize, len| (0..len).map(move |i| b'a' + (i * i * seed / 7 % 5) as u8);
        for (a, b) in [(130usize, 70usize), (64, 64), (1, 200), (200, 1), (65, 129)] {
            let (a, b): (Vec<u8>, Vec<u8>) = (letters(3, a).collect(), letters(5, b).collect());
            let mut whole = vec![vec![0u32; b.len() + 1]; a.len() + 1];
            for (i, x) in a.iter().enumerate() {
                for (j, y) in b.iter().enumerate() {
                    whole[i + 1][j + 1] = if x == y {
                        whole[i][j] + 1
                    } else {
                        whole[i][j + 1].max(whole[i + 1][j])
                    };
                }
            }
            let table = super::LcsTable::fill(&a, &b, true, usize::MAX).unwrap();
            assert_eq!(table.total, whole[a.len()][b.len()]);
            for i in 0..a.len() {
                for j in (0..b.len()).filter(|j| a[i] != b[*j]) {
                    assert_eq!(table.is_up(i, j), whole[i][j + 1] > whole[i + 1][j], "{i} {j}");
                }
            }
            let matched: usize = table.backtrack().iter().map(|m| m.len).sum();
            assert_eq!(matched, table.total as usize);
        }
    }

    #[test]
    fn errors() {
        let mut f = Fixture::new();
        let no_strings = "-ERR The specified keys must contain string values";
        f.check(&[
            ("MSET x ohmytext y mynewtext", "+OK"),
            ("ZADD z 1 m", ":1"),
            ("LCS z x FOO", no_strings),
            ("LCS missing z", no_strings),
            ("LCS x y FOO", "-ERR syntax error"),
            ("LCS x y MINMATCHLEN", "-ERR syntax error"),
            (
                "LCS x y MINMATCHLEN a",
                "-ERR value is not an integer or out of range",
            ),
            (
                "LCS x y LEN IDX",
                "-ERR If you want both the length and indexes, please just use IDX.",
            ),
        ]);
        f.limits.max_string = 4 * 9 * 10 - 1;
        f.check(&[(
            "LCS x y",
            "-ERR Insufficient memory, transient memory for LCS exceeds proto-max-bulk-len",
        )]);
        f.limits.max_string += 1;
        f.check(&[("LCS x y", "$6 mytext")]);
    }
}
