//! Tests how text in many languages and scripts becomes words, and the text options of FT.CREATE.

use anyhow::{Context, Result, ensure};
use holdfast_tests::replication::{follow, wait_for_sync};
use holdfast_tests::server::{Options, Role, Server};

use super::{check, show, start};

/// Number of queries of each kind for each language of the Debian Reference.
const TRIES: usize = 300;

/// Indexes each text alone, and checks which queries find it. A line has the form `text ; hits ; misses`, with ` / `
/// between queries.
fn check_matches(options: &str, synonyms: &[&str], cases: &str) -> Result<()> {
    let (_server, mut client) = start(&format!("FT.CREATE i {options} SCHEMA t TEXT c TAG"))?;
    if !synonyms.is_empty() {
        client.call(&[&["FT.SYNUPDATE", "i", "g"], synonyms].concat())?;
    }
    let mut failures = String::new();
    for line in cases.trim().lines() {
        let parts: Vec<_> = line.split(';').map(str::trim_ascii).collect();
        client.call(&["HSET", "k", "t", parts[0], "c", parts[0]])?;
        for (queries, expected) in parts[1..].iter().zip(["[1 k]", "[0]"]) {
            for query in queries.split(" / ") {
                let actual = show(&client.call(&["FT.SEARCH", "i", query, "NOCONTENT"])?);
                if actual != expected {
                    failures += &format!("\n{query} in {}: {actual}", parts[0]);
                }
            }
        }
    }
    ensure!(failures.is_empty(), "{failures}");
    Ok(())
}

#[test]
fn unicode_punctuation_separates_words_and_case_is_folded() -> Result<()> {
    let cases = "
        “hello” l’homme ; hello / homme / l’homme / «hello» / l’hom* / \"hello l'homme\" ; l’eau / -l’homme
        مرحبا، oui\u{a0}non\u{202f}! ; مرحبا / oui / non / oui\u{3000}-si ; oui\u{3000}-non
        İstanbul ; istanbul / İSTANBUL / ist* / @c:{istanbul}
        ΟΔΟΣ ; οδος / \"οδος\" / @c:{οδος} / w'οδ?ς'
        Straße ; STRASSE / @c:{STRASSE}
        cafe\u{301} Ｄｅｂｉａｎ hy\u{ad}phen ; café / debian / hyphen ; \"cafe\"
        ok👍🇫🇷 ; ok / 👍 / 🇫🇷 ; 🇷🇫";
    check_matches("", &[], cases)?;
    let cases = r#"
        IŞIK ; ışık / "ışık" / "Işık" / ışı* ; -ışık
        Ilık ışık ; "ılık ışık" / "ILIK IŞIK" / IŞI* / *ŞIK ; "ilik"
        kız LINUX ; "KIZ" / "linux" / "LINUX" / KIZ IT ; "kiz""#;
    check_matches("LANGUAGE turkish", &[], cases)
}

#[test]
fn scripts_without_spaces_are_split_in_documents_and_queries() -> Result<()> {
    let cases = r#"
        北京的天气很好 ; 北京天气 / 天气北京 / 京 / "北京的天气" / "京的天" / 北京的天* ; "北京天气" / 上海天气 / -北京
        北京天气预报 ; "北京 天气" / (北京 天气 预报)=>{$slop:0} ; (北京 预报)=>{$slop:1} / "天气北京"
        北。京剧 ; 京剧 ; 北京
        淼。犇 ; 淼 犇 ; 淼犇
        我叫淼犇 ; 淼犇 ; 犇淼
        用Rust写计算机程序 ; rust / 用Ru* / 计算* / *算机 / w'计?机' / %计算几% / 计算机 ; %天气预报%
        東京都でパッケージを管理する ; 東京 / パッケージ管理 / ﾊﾟｯｹｰｼﾞ / パッケ* ; 大阪
        서울에서 대한민국의 ; 서울 / 대한민국 / 민국 / "서울에서 대한" ; 서대 / 에서대한
        ภาษาไทยง่ายมาก ; ไทย / ภาษาง่าย ; ญี่ปุ่น"#;
    check_matches("", &[], cases)?;
    let cases = r#"
        北京的天气 ; "北京天气" / "北京的天气" / 我们的天气 ; 的 / 我们
        目的地 ; 目的
        我的电脑 ; 计算机 / 淼犇 / 上海天气
        淼犇来了 ; 电脑 ; 手机"#;
    let synonyms = ["电脑", "计算机", "淼犇", "上海天气"];
    check_matches("LANGUAGE chinese STOPWORDS 2 的 我们", &synonyms, cases)
}

#[test]
fn invisible_characters_are_not_words() -> Result<()> {
    let cases = "
        love ❤\u{fe0f} paris ; ❤\u{fe0f} / ❤ / paris ❤\u{fe0f} / love❤\u{fe0f}paris ; paris ☀\u{fe0f}
        acme paris ; acme ™\u{fe0f} / \u{feff} acme / \u{200e}@t:acme / acme \u{3164} / acme \\\u{2060} / par* \u{301} ; \u{200e}
        ac\u{3164}me\u{ffa0} ; acme";
    check_matches("", &[], cases)
}

#[test]
fn a_parameter_is_split_into_words_unless_it_is_ascii() -> Result<()> {
    let (_server, mut client) = start("FT.CREATE i SCHEMA t TEXT")?;
    client.call(&["HSET", "k", "t", r"l'été est chaud, wi-fi crème\-brûlée"])?;
    let found = [
        "l'été",
        "chaud été",
        "été!",
        "crème-brûlée",
        r"crème\-brûlée",
        "\u{200e}",
    ];
    let cases = found.map(|value| ("est $q", value, "[1 k]")).into_iter().chain([
        ("$q*", "l'été es", "[1 k]"),
        (r"crème\-br* %crème\-brûlé% crème\-brûlée", "", "[1 k]"),
        (r"l\'été", "", "[0]"),
        ("$q", "l'été froid", "[0]"),
        ("$q", "wi-fi", "[0]"),
    ]);
    for (query, value, expected) in cases {
        let reply = client.call(&["FT.SEARCH", "i", query, "NOCONTENT", "PARAMS", "2", "q", value])?;
        assert_eq!(show(&reply), expected, "{query} with {value}");
    }
    Ok(())
}

#[test]
fn a_synonym_of_several_words_is_found_inside_a_query() -> Result<()> {
    let cases = "
        北京的电脑很好 ; 北京计算机 / 计算机很好 / 北京数据库很好 / 淼犇很好 / 北京T恤 ; 上海计算机 / 北京计算 / 北京XT恤
        北京的数据库管理 ; 计算机管理 / 北京电脑管理 ; 计算机很好
        数据在库里，北京 ; 北京数据库 ; 北京计算机";
    check_matches("", &["电脑", "计算机", "数据库", "淼犇", "T恤"], cases)?;
    let (_server, mut client) = start("FT.CREATE i SCHEMA t TEXT\nFT.SYNUPDATE i g 电脑 计算机")?;
    let script = "
        HSET a t 北京计算机程序 -> 1
        HSET b t 北京电脑程序 -> 1
        FT.SEARCH i 北京计算机程序 NOCONTENT SLOP 0 INORDER -> [2 a b]
        FT.SEARCH i 北京计算机程序 NOCONTENT VERBATIM -> [1 a]";
    check(&mut client, script)
}

#[test]
fn markup_follows_the_language_of_the_document_and_the_timeout() -> Result<()> {
    let (_server, mut client) = start("FT.CREATE i LANGUAGE_FIELD l SCHEMA t TEXT long TEXT NOINDEX")?;
    let script = "
        HSET a l german t Kindern -> 2
        HSET b t 'Kindern kind' -> 1
        FT.SEARCH i kind RETURN 1 t SORTBY t HIGHLIGHT TAGS ( ) -> [2 a [t (Kindern)] b [t Kindern (kind)]]
        FT.AGGREGATE i kind APPLY matched_terms() AS m GROUPBY 1 @m -> [2 [m kind] [m kindern]]";
    check(&mut client, script)?;
    client.call(&["HSET", "a", "long", &"天气".repeat(4 << 20)])?;
    let query = "FT.SEARCH i kind INKEYS 1 a RETURN 1 long SUMMARIZE TIMEOUT 100";
    check(&mut client, &format!("{query} -> -Timeout limit was reached"))
}

#[test]
fn a_stop_word_counts_if_it_touches_a_script_without_spaces() -> Result<()> {
    let cases = r#"
        中国A股上涨 ; A股 / "中国A股" / "中国 A 股" / A股* ; IT股
        中国 A 股，维生素A ; A股 / "A股" / "维生素A" ; "A中国"
        a fund 中国B股 ; 股 / a 股 ; A股 / "A股""#;
    check_matches("", &[], cases)
}

#[test]
fn markup_spelling_and_parameters_use_whole_words() -> Result<()> {
    let (_server, mut client) = start("FT.CREATE i LANGUAGE_FIELD l SCHEMA t TEXT")?;
    let script = "
        HSET a l chinese t 北方的淼犇说北京天气好，淼不在南京 -> 2
        HSET b l german t Kindern -> 2
        FT.SEARCH i 北京天气 RETURN 1 t HIGHLIGHT TAGS ( ) -> [1 a [t 北方的淼犇说(北京)(天气)好，淼不在南京]]
        FT.SEARCH i 淼犇 RETURN 1 t HIGHLIGHT TAGS ( ) -> [1 a [t 北方的(淼犇)说北京天气好，淼不在南京]]
        FT.SEARCH i 北京 RETURN 1 t SUMMARIZE LEN 2 SEPARATOR | -> [1 a [t 犇说北京天气|]]
        FT.SEARCH i '$q' NOCONTENT PARAMS 2 q '南京 天气' -> [1 a]
        FT.SEARCH i kind|南京 NOCONTENT LANGUAGE german -> [2 ...
        HSET c t 手机不是计算机 -> 1
        FT.SEARCH i 计算机 RETURN 1 t HIGHLIGHT TAGS ( ) -> [1 c [t 手机不是(计算)(机)]]
        DEL c -> 1
        FT.SPELLCHECK i 北京天气 -> []
        FT.SPELLCHECK i 鑫气 -> [[TERM 鑫气 [[0.5 天气]...";
    check(&mut client, script)
}

#[test]
fn text_options_give_the_same_answers_on_replicas_and_after_a_restart() -> Result<()> {
    let setup = "
        FT.CREATE i PREFIX 1 k PUNCTUATION ,_— NOSTOPWORDS NOOFFSETS WITHOFFSETS MINSTEMSIZE 5 SCHEMA t TEXT NOSUFFIXTRIE
        HSET k t 'the a.b,wi-fi x_y—z #tag l’eau cats running' -> 1
        FT.CREATE world PREFIX 1 w LANGUAGE japanese LANGUAGE_FIELD l STOPWORDS 1 的 SCHEMA t TEXT
        HSET w l german t 'Kindern Straße 北京的天气 パッケージを管理 서울에서 ภาษาไทย' -> 2";
    let queries = r#"
        FT.SEARCH i 'the a.b wi-fi x y z #tag l’eau run cats' NOCONTENT -> [1 k]
        FT.SEARCH i 'b|fi|tag|eau|cat' NOCONTENT -> [0]
        FT.SEARCH i '"cats running"' NOCONTENT -> [1 k]
        FT.SEARCH i '"running cats"' NOCONTENT -> [0]
        FT.SEARCH i runs NOCONTENT -> [0]
        FT.SEARCH world 'STRASSE "北京天气" パッケージ管理 서울 ไทย' NOCONTENT -> [1 w]
        FT.SEARCH world kind NOCONTENT LANGUAGE german -> [1 w]"#;
    let verify = |server: &Server| {
        let mut client = server.connect()?;
        let info = show(&client.command("FT.INFO i")?);
        ensure!(
            info.contains("punctuation ,_— min_stem_size 5 stopwords_list []"),
            "{info}"
        );
        check(&mut client, queries)
    };
    let options = Options::new().directive("repl-diskless-sync-delay", "0");
    let primary = Server::start(Role::Subject, &options.directive("appendonly", "yes"))?;
    let replica = || -> Result<Server> {
        let replica = Server::subject()?;
        follow(&replica, primary.address())?;
        wait_for_sync(&primary, &replica)?;
        Ok(replica)
    };
    // The first replica gets the definitions from the stream, and the second from a snapshot.
    let first = replica()?;
    check(&mut primary.connect()?, setup)?;
    wait_for_sync(&primary, &first)?;
    let second = replica()?;
    check(&mut second.connect()?, "SAVE")?;
    for server in [&primary, &first, &second] {
        verify(server)?;
    }
    for (server, appendonly) in [(&primary, "yes"), (&second, "no")] {
        let options = Options::new()
            .files_of(server.dir())
            .directive("appendonly", appendonly);
        verify(&Server::start(Role::Subject, &options)?)?;
    }
    Ok(())
}

#[test]
fn bad_text_is_indexed_or_counted_as_a_failure() -> Result<()> {
    let (_server, mut client) = start("FT.CREATE i SCHEMA t TEXT")?;
    let repeated = |part: &[u8], bytes: usize| part.repeat(bytes / part.len());
    let texts = [
        repeated(b"a", 1 << 20),
        repeated("天气".as_bytes(), 1 << 20),
        repeated(b"\xff\xe5\xa4", 1 << 17),
        repeated("a\u{301}\u{323}".as_bytes(), 1 << 17),
        repeated("aя天ก서😀".as_bytes(), 1 << 16),
    ];
    for text in texts {
        let text = [&text, &b" end\xe5\xa4\xa9\xff"[..]].concat();
        client.call(&[&b"HSET"[..], b"k", b"t", &text])?;
        check(&mut client, "FT.SEARCH i 'end 天' NOCONTENT -> [1 k]")?;
    }
    Ok(())
}

#[test]
#[ignore = "needs debian-reference-zh-cn, -ja, -fr and -de"]
fn words_of_the_debian_reference_find_their_paragraph() -> Result<()> {
    let languages = [
        ("zh-cn", "chinese"),
        ("ja", "japanese"),
        ("fr", "french"),
        ("de", "german"),
    ];
    for (code, language) in languages {
        let (_server, mut client) = start(&format!(
            "FT.CREATE i LANGUAGE {language} STOPWORDS 0 SCHEMA t TEXT"
        ))?;
        let paragraphs = paragraphs(code)?;
        let is_unspaced = matches!(code, "zh-cn" | "ja");
        let (mut tries, mut found) = (0, [0, 0]);
        for (number, text) in paragraphs.iter().enumerate() {
            let Some(queries) = sample(text, number, is_unspaced).filter(|_| tries < TRIES) else {
                continue;
            };
            tries += 1;
            client.call(&["HSET", "k", "t", text])?;
            for (query, found) in queries.iter().zip(&mut found) {
                *found +=
                    usize::from(show(&client.call(&["FT.SEARCH", "i", query, "NOCONTENT"])?) == "[1 k]");
            }
        }
        println!("{language}: {found:?} of {tries}");
        ensure!(tries == TRIES && found[0] * 100 >= TRIES * 99 && found[1] * 100 >= TRIES * 97);
    }
    Ok(())
}

/// Returns the paragraphs of three chapters, without markup.
fn paragraphs(code: &str) -> Result<Vec<String>> {
    let mut paragraphs = Vec::new();
    for chapter in ["ch01", "ch02", "ch09"] {
        let path = format!("/usr/share/debian-reference/{chapter}.{code}.html");
        let page = std::fs::read_to_string(&path).context(path)?;
        for paragraph in page
            .split("<p>")
            .skip(1)
            .filter_map(|rest| rest.split("</p>").next())
        {
            let parts = paragraph
                .split('<')
                .map(|part| part.split_once('>').map_or(part, |(_, text)| text));
            paragraphs.push(parts.collect::<String>().replace('\\', " "));
        }
    }
    Ok(paragraphs)
}

/// Returns a word of `text`, and that word with the next one. Without spaces, any one to four characters count as a word,
/// so that the test does not depend on a dictionary.
fn sample(text: &str, seed: usize, is_unspaced: bool) -> Option<[String; 2]> {
    let is_letter = |letter: char| match is_unspaced {
        true => letter.is_alphabetic() && letter >= '\u{3041}',
        false => letter.is_alphanumeric() || letter == '_',
    };
    let words = text
        .split(|letter| !is_letter(letter))
        .filter(|word| !word.is_empty());
    let words: Vec<Vec<char>> = words.map(|word| word.chars().collect()).collect();
    let pairs: Vec<[String; 2]> = if is_unspaced {
        let (first, second) = (1 + seed % 4, 1 + seed / 4 % 4);
        let windows = words.iter().flat_map(|run| run.windows(first + second));
        windows
            .map(|both| [&both[..first], both].map(String::from_iter))
            .collect()
    } else {
        let pair = |pair: &[Vec<char>]| [String::from_iter(&pair[0]), String::from_iter(pair.join(&' '))];
        words.windows(2).map(pair).collect()
    };
    pairs.get(seed * 7919 % pairs.len().max(1)).cloned()
}
