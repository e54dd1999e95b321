//! Tests that a user cannot use an index to access keys that the user's ACL key patterns exclude.

use super::*;

#[test]
fn the_key_patterns_must_cover_the_prefixes() -> Result<()> {
    let (server, mut admin) = start(Options::new())?;
    run(
        &mut admin,
        "FT.CREATE idx PREFIX 2 d:a d:b SCHEMA t TEXT; FT.CREATE all SCHEMA t TEXT; FT.ALIASADD alias idx",
    )?;
    run(&mut admin, "ACL SETUSER u on nopass +@search")?;
    let mut user = server.connect()?;
    run(&mut user, "AUTH u any")?;
    for (patterns, command, is_allowed) in [
        ("~d:*", "FT.SEARCH idx *", true),
        ("%R~d:[ab]*", "FT.SEARCH alias *", true),
        ("~d:a* ~d:b*", "FT.INFO idx", true),
        ("%R~*", "FT.SEARCH all *", true),
        ("~d:*", "FT.SEARCH all *", false),
        ("~d:a*", "FT.SEARCH alias *", false),
        ("~d:a ~d:b", "FT.AGGREGATE idx *", false),
        ("~d:?", "FT.TAGVALS idx t", false),
        ("~d:[ab*", "FT.SEARCH idx *", false),
        ("%W~d:*", "FT.SEARCH idx *", false),
        ("~x*", "FT.INFO idx", false),
        ("~x*", "FT.SYNDUMP idx", false),
        ("~x*", "FT.SYNUPDATE idx 1 a b", false),
        ("~x*", "FT.ALTER idx SCHEMA ADD n NUMERIC", false),
        ("~x*", "FT.DROPINDEX idx", false),
        ("~x*", "FT.CREATE own SCHEMA t TEXT", false),
        ("~x*", "FT.CREATE own PREFIX 1 x: SCHEMA t TEXT", true),
        ("~d:*", "FT.DICTADD d:names alice", true),
        ("%R~d:*", "FT.DICTDUMP d:names", true),
        ("%R~d:*", "FT.SPELLCHECK idx alic TERMS INCLUDE d:names", true),
        ("%R~d:*", "FT.DICTADD d:names bob", false),
        ("%R~d:*", "FT.DICTDEL d:names alice", false),
        ("~x*", "FT.DICTDUMP d:names", false),
        ("~x*", "FT.SPELLCHECK own alic TERMS INCLUDE d:names", false),
        ("~x*", "FT.SPELLCHECK own alice TERMS EXCLUDE d:names", false),
        ("~x*", "FT.ALIASUPDATE alias own", false),
        ("~x*", "FT.ALIASDEL alias", false),
        ("~x*", "FT.CREATE alias PREFIX 1 x: SCHEMA t TEXT", false),
        (
            "%R~d:*",
            "FT.CREATE short PREFIX 1 d: TEMPORARY 1 SCHEMA t TEXT",
            false,
        ),
        ("%R~d:*", "FT.DROPINDEX idx DD", false),
        ("%R~d:*", "FT.DROP idx", false),
        ("~d:*", "FT.DROPINDEX idx DD", true),
    ] {
        run(&mut admin, &format!("ACL SETUSER u resetkeys {patterns}"))?;
        let reply = user.command(command)?;
        let outcome = (!reply.is_error(), !words(&reply).starts_with("NOPERM"));
        assert_eq!(
            outcome,
            (is_allowed, is_allowed),
            "{patterns}, {command}: {reply:?}"
        );
    }
    assert!(ask(&mut admin, "ACL LOG 1")?.contains("reason key context toplevel object idx"));
    Ok(())
}

/// If a denied query counted as a use, any user could keep a TEMPORARY index and its keys from expiring.
#[test]
fn a_refused_query_does_not_count_as_a_use() -> Result<()> {
    let (server, mut admin) = start(Options::new())?;
    run(
        &mut admin,
        &format!("FT.CREATE idx {DEFINITION}; ACL SETUSER u on nopass +@search ~x*"),
    )?;
    let mut user = server.connect()?;
    run(&mut user, "AUTH u any")?;
    assert!(user.command("FT.SEARCH idx *")?.is_error());
    assert_eq!(info(&mut admin, "idx", "number_of_uses")?, "0");
    Ok(())
}
