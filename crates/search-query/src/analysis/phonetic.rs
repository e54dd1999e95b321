//! The primary code of Double Metaphone (Lawrence Philips, C/C++ Users Journal, June 2000), as a table of rules.
//! It omits the exceptions that depend on distant letters, such as those for Slavic and German names.
//!
//! Must not know: how text is split into terms.

/// Maximum length of a phonetic code, in bytes, as in the published algorithm.
const MAX_CODE_BYTES: usize = 4;

/// Maximum length of a term that gets a phonetic code, in bytes. Longer terms are not real words.
const MAX_TERM_BYTES: usize = 128;

/// Returns the phonetic code of a lowercase term, or `None` if the term is too long or its code would be empty.
pub fn phonetic_code(term: &[u8]) -> Option<Vec<u8>> {
    if term.len() > MAX_TERM_BYTES {
        return None;
    }
    let mut code = Vec::new();
    let mut at = 0;
    while at < term.len() && code.len() < MAX_CODE_BYTES {
        let (before, rest) = term.split_at(at);
        let (letters, sound) = rules(rest[0])
            .iter()
            .find_map(|rule| Some((applies(rule, before, rest)?, rule.3)))
            .unwrap_or((1, ""));
        code.extend_from_slice(sound.as_bytes());
        at += letters;
    }
    code.truncate(MAX_CODE_BYTES);
    (!code.is_empty()).then_some(code)
}

/// A rule of the form `(left context, letters to consume, right context, code to emit)`.
///
/// The first three elements are lists of alternatives separated by `|`. In the two contexts, `#` matches the start or
/// end of the word, `V` a vowel, `C` any other byte, and `.` any byte.
type SoundRule = (&'static str, &'static str, &'static str, &'static str);

/// Returns the number of letters that the rule consumes, if it applies.
fn applies(&(left, letters, right, _): &SoundRule, before: &[u8], rest: &[u8]) -> Option<usize> {
    let letters = letters
        .split('|')
        .find(|letters| rest.starts_with(letters.as_bytes()))?;
    let after = &rest[letters.len()..];
    let left_fits = left
        .split('|')
        .any(|pattern| fits(pattern.bytes().rev(), before.iter().rev()));
    let right_fits = right
        .split('|')
        .any(|pattern| fits(pattern.bytes(), after.iter()));
    (left_fits && right_fits).then_some(letters.len())
}

fn fits<'a>(mut pattern: impl Iterator<Item = u8>, mut text: impl Iterator<Item = &'a u8>) -> bool {
    pattern.all(|wanted| match (wanted, text.next()) {
        (b'#', byte) => byte.is_none(),
        (_, None) => false,
        (b'.', Some(_)) => true,
        (b'V', Some(byte)) => b"aeiouy".contains(byte),
        (b'C', Some(byte)) => !b"aeiouy".contains(byte),
        (_, Some(&byte)) => byte == wanted,
    })
}

/// Returns the rules for `letter`. The first matching rule is used. If no rule matches, the letter is silent.
fn rules(letter: u8) -> &'static [SoundRule] {
    match letter {
        b'a' | b'e' | b'i' | b'o' | b'u' | b'y' => &[("#", "a|e|i|o|u|y", "", "A")],
        b'b' => &[("", "bb|b", "", "P")],
        b'c' => C_RULES,
        b'd' => &[
            ("", "dge|dgi|dgy", "", "J"),
            ("", "dg", "", "TK"),
            ("", "dt|dd|d", "", "T"),
        ],
        b'f' => &[("", "ff|f", "", "F")],
        b'g' => G_RULES,
        b'h' => &[("#|V", "h", "V", "H")],
        b'j' => &[("#", "j", "ose#", "H"), ("", "jj|j", "", "J")],
        b'k' => &[("#", "k", "n", ""), ("", "kk|k", "", "K")],
        b'l' => &[("", "ll|l", "", "L")],
        b'm' => &[("u", "mb", "#|er", "M"), ("", "mm|m", "", "M")],
        b'n' => &[("", "nn|n", "", "N")],
        b'p' => &[
            ("#", "p", "n|s", ""),
            ("", "ph", "", "F"),
            ("", "pp|pb|p", "", "P"),
        ],
        b'q' => &[("", "qq|q", "", "K")],
        b'r' => &[
            ("meie|maie", "r", "#", "R"),
            ("ie", "r", "#", ""),
            ("", "rr|r", "", "R"),
        ],
        b's' => S_RULES,
        b't' => &[
            ("", "tio", "n", "X"),
            ("", "tia|tch", "", "X"),
            ("", "th", "om|am", "T"),
            ("", "th|tth", "", "0"),
            ("", "tt|td|t", "", "T"),
        ],
        b'v' => &[("", "vv|v", "", "F")],
        b'w' => &[
            ("", "wr", "", "R"),
            ("#", "w", "V|h", "A"),
            ("", "wicz|witz", "", "TS"),
        ],
        b'x' => &[
            ("#", "x", "", "S"),
            ("au|ou", "x", "#", ""),
            ("", "xc|xx|x", "", "KS"),
        ],
        b'z' => &[("", "zh", "", "J"), ("", "zz|z", "", "S")],
        _ => &[],
    }
}

const C_RULES: &[SoundRule] = &[
    ("ba|ma", "ch", "er", "K"),
    ("Ca", "ch", "#|C|a|o|u|y", "K"),
    ("#", "ca", "esar", "S"),
    ("", "ch", "ia", "K"),
    (".", "ch", "ae", "K"),
    ("#", "ch", "ore", "X"),
    ("#", "ch", "arac|aris|or|ym|em", "K"),
    ("or", "ch", "es|id", "K"),
    ("ar", "ch", "it", "K"),
    ("", "ch", "t|s", "K"),
    ("#|a|o|u|e", "ch", "l|r|n|m|b|h|f|v|w|#", "K"),
    ("#m", "ch", "", "K"),
    ("", "ch", "", "X"),
    ("", "cz", "", "S"),
    ("", "cci", "a", "X"),
    ("#m", "cc", "", "K"),
    ("", "cc", "hu", "K"),
    ("#a", "cci|cce|cch", "", "KS"),
    ("u", "cce", "e|s", "KS"),
    ("", "cci|cce|cch", "", "X"),
    ("", "cc|ck|cg|cq", "", "K"),
    ("", "ci|ce|cy", "", "S"),
    ("", "c", "", "K"),
];

const G_RULES: &[SoundRule] = &[
    ("C", "gh", "", "K"),
    ("#", "gh", "i", "J"),
    ("#", "gh", "", "K"),
    ("b.|h.|d.|b..|h..|d..|b...|h...", "gh", "", ""),
    ("c.u|g.u|l.u|r.u|t.u", "gh", "", "F"),
    ("i", "gh", "", ""),
    ("", "gh", "", "K"),
    ("#", "g", "n", ""),
    ("#V", "gn", "", "KN"),
    ("", "gn", "ey", "KN"),
    ("", "gn", "", "N"),
    ("", "gl", "i", "KL"),
    ("#", "g", "y|es|ep|eb|el|ey|ib|il|in|ie|ei|er", "K"),
    ("#dan|#ran|#man", "g", "er", "J"),
    ("e|i", "g", "er|y", "J"),
    ("r|o", "g", "y", "J"),
    ("", "g", "er|y|et", "K"),
    ("a|o", "gg", "i", "J"),
    ("", "g", "e|i", "J"),
    ("", "gg|g", "", "K"),
];

const S_RULES: &[SoundRule] = &[
    ("i|y", "s", "l", ""),
    ("#", "s", "ugar", "X"),
    ("", "sh", "eim|oek|olm|olz", "S"),
    ("", "sh", "", "X"),
    ("", "sch", "er|en", "X"),
    ("", "sch", "oo|uy|ed|em", "SK"),
    ("", "sch", "", "X"),
    ("", "sci|sce|scy", "", "S"),
    ("", "sc", "", "SK"),
    ("ai|oi", "s", "#", ""),
    ("", "ss|sz|s", "", "S"),
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn codes_are_those_of_double_metaphone() {
        let cases = "jon:JN john:JN smith:SM0 schmidt:XMT knight:NT laugh:LF philip:FLP filip:FLP thomas:TMS \
                     michael:MKL caesar:SSR accident:AKST edge:AJ school:SKL wright:RT xavier:SF thumb:0M";
        for (word, code) in cases.split(' ').filter_map(|case| case.split_once(':')) {
            assert_eq!(phonetic_code(word.as_bytes()), Some(code.into()), "{word}");
        }
        assert_eq!(phonetic_code("12编".as_bytes()), None);
    }
}
