//! Loads identical data into a cluster and a standalone server, and compares their answers.

use anyhow::{Context, Result, ensure};
use holdfast_tests::client::Client;
use holdfast_tests::cluster::client::Routed;
use holdfast_tests::cluster::{Cluster, FAULT_TIMEOUT, slot_of};
use holdfast_tests::reply::Reply;
use holdfast_tests::server::Server;
use holdfast_tests::wait::{WAIT_TIMEOUT, wait_for, wait_until};
use holdfast_tests::words::split;

/// The number of hashes in the index `products`.
pub const PRODUCTS: i64 = 400;
/// The slot of the hash tag `{3560}`. It holds a quarter of the products, and every migration in these tests moves it
/// first.
pub const CROWDED_SLOT: u16 = 0;
const CROWDED_TAG: &str = "{3560}";
const USERS: usize = 40;

const SCHEMA: &str = "PREFIX 1 product: SCHEMA title TEXT color TAG price NUMERIC SORTABLE \
                      shape VECTOR FLAT 6 TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2";
const WORDS: [&str; 7] = ["lamp", "table", "chair", "wooden", "folding", "garden", "kitchen"];
const COLORS: [&str; 5] = ["red", "green", "blue", "black", "white"];

/// `INDEX` stands for the name of the index, and `POINT` for a vector.
const QUERIES: [&str; 14] = [
    "FT.SEARCH INDEX 'wooden|lamp' WITHSCORES LIMIT 0 15",
    "FT.SEARCH INDEX 'gard* -table' WITHSCORES SCORER TFIDF NOCONTENT LIMIT 5 10",
    "FT.SEARCH INDEX kitchen WITHSCORES SCORER BM25STD.NORM NOCONTENT",
    "FT.SEARCH INDEX '@color:{red|blue} @price:[10 60]' SORTBY price DESC RETURN 2 price color LIMIT 7 20",
    "FT.SEARCH INDEX * SORTBY title NOCONTENT LIMIT 390 20",
    "FT.SEARCH INDEX '@color:{green}=>[KNN 12 @shape $p AS d]' PARAMS 2 p POINT SORTBY d RETURN 1 d DIALECT 2",
    "FT.SEARCH INDEX '*=>[KNN 9 @shape $p]' PARAMS 2 p POINT SORTBY price NOCONTENT LIMIT 2 4 DIALECT 2",
    "FT.AGGREGATE INDEX * GROUPBY 1 @color REDUCE COUNT 0 AS n REDUCE AVG 1 @price AS mean \
     REDUCE COUNT_DISTINCT 1 @price AS prices SORTBY 2 @color ASC",
    "FT.AGGREGATE INDEX chair LOAD 2 @__key @price APPLY @price*2 AS twice SORTBY 4 @twice DESC @__key ASC LIMIT 3 5",
    "FT.AGGREGATE INDEX '*=>[KNN 20 @shape $p]' PARAMS 2 p POINT GROUPBY 0 REDUCE SUM 1 @price AS sum DIALECT 2",
    "FT.TAGVALS INDEX color",
    "FT.SPELLCHECK INDEX 'tabel gardem' DISTANCE 2",
    "FT.SEARCH INDEX '@missing:[1 2]' DIALECT 2",
    "FT.SEARCH users '@age:[10 30]' SORTBY age LIMIT 0 50",
];

/// A standalone server that holds the same data as the cluster under test and provides the expected answers.
pub struct Shop {
    client: Client,
    _server: Server,
}

impl Shop {
    /// Creates the indexes and the keys, in the cluster and on a new standalone server.
    pub fn open(cluster: &Cluster) -> Result<Self> {
        assert_eq!(slot_of(CROWDED_TAG.as_bytes()), CROWDED_SLOT);
        let server = Server::subject()?;
        let mut shop = Self {
            client: server.connect()?,
            _server: server,
        };
        let users = "FT.CREATE users ON JSON PREFIX 1 user: SCHEMA $.age AS age NUMERIC";
        for create in [&format!("FT.CREATE products {SCHEMA}"), users] {
            assert_eq!(shop.client.command(create)?, Reply::ok());
            expect_ok(cluster, owner(cluster, 0)?, create)?;
        }
        let user = |n| {
            words(&format!(
                r#"JSON.SET user:{n} $ '{{"age":{n},"likes":["lamps",{n}]}}'"#
            ))
        };
        let seen = words(&format!("BF.MADD seen{CROWDED_TAG} lamp table"));
        let commands = (0..PRODUCTS).map(product).chain((0..USERS).map(user));
        shop.write(cluster, commands.chain([seen]))?;
        Ok(shop)
    }

    /// Overwrites a field of some products.
    pub fn change_prices(&mut self, cluster: &Cluster) -> Result<()> {
        let change = |n| words(&format!("HSET {} price {}", key(n), n % 13));
        self.write(cluster, (0..PRODUCTS).step_by(9).map(change))
    }

    /// Checks that every running node answers like the standalone server.
    pub fn compare(&mut self, cluster: &Cluster) -> Result<()> {
        // Wait until migrated keys are deleted from their old node, because until then they affect the scores.
        let size = self.client.command("DBSIZE")?.integer();
        wait_until("each key is on one primary", || Ok(keys(cluster)? == size))?;
        for node in (0..cluster.count()).filter(|node| cluster.runs(*node)) {
            self.compare_on(cluster, node, "products")?;
        }
        let seen = words(&format!("BF.MEXISTS seen{CROWDED_TAG} lamp sofa table"));
        assert_eq!(
            routed(cluster, &mut cluster.client_with_timeout(FAULT_TIMEOUT), &seen)?,
            self.client.call(&seen)?
        );
        Ok(())
    }

    /// Builds a second index from the cluster's existing keys, and checks its answers against the standalone server.
    pub fn compare_new_index(&mut self, cluster: &Cluster) -> Result<()> {
        expect_ok(cluster, owner(cluster, 0)?, &format!("FT.CREATE new {SCHEMA}"))?;
        self.compare_on(cluster, 1, "new")
    }

    /// Compares the matches and scores of patterns that fit more words than `search-max-prefix-expansions`, even on each
    /// single primary.
    pub fn compare_patterns(&mut self, cluster: &Cluster) -> Result<()> {
        let create = "FT.CREATE parts PREFIX 1 part: SCHEMA t TEXT g TAG";
        assert_eq!(self.client.command(create)?, Reply::ok());
        expect_ok(cluster, owner(cluster, 0)?, create)?;
        // The words have different lengths and frequencies, so the choice of the nearest ones affects the scores.
        let part = |n: usize| words(&format!("HSET part:{n} t 'item{n}x item{}x' g tag{n}", n / 10));
        let other = |n: usize| words(&format!("HSET part:other{n} t other g other"));
        self.write(cluster, (0..1000).map(part).chain((0..5).map(other)))?;
        let mut client = connect(cluster, 1)?;
        for (pattern, count) in [
            ("item*", 1000),
            ("*tem*", 1000),
            ("\"w'i*x'\"", 1000),
            ("%%%item12x%%%", 1000),
            ("@g:{tag*}", 1000),
            ("-item*", 5),
            ("-%%%item12x%%%", 5),
            ("-@g:{tag*}", 5),
            ("'item* -item99*'", 989),
        ] {
            let query = words(&format!(
                "FT.SEARCH parts {pattern} WITHSCORES NOCONTENT LIMIT 0 2000 DIALECT 2"
            ));
            let expected = self.client.call(&query)?;
            assert_eq!(
                expected.elements().context(pattern)?[0].integer(),
                Some(count),
                "{pattern}"
            );
            assert_eq!(answer(&mut client, &query)?, expected, "{pattern}");
        }
        Ok(())
    }

    fn compare_on(&mut self, cluster: &Cluster, node: usize, index: &str) -> Result<()> {
        let mut client = connect(cluster, node)?;
        let hybrid = "FT.HYBRID INDEX SEARCH 'folding|lamp' VSIM @shape $p KNN 2 K 8 PARAMS 2 p POINT";
        for query in QUERIES.into_iter().chain([hybrid]) {
            let expected = self.client.call(&filled(query, "products"))?;
            assert_eq!(
                expected.is_error(),
                query.contains("@missing"),
                "{query}: {expected:?}"
            );
            let reply = answer(&mut client, &filled(query, index))?;
            assert_eq!(
                without_time(reply),
                without_time(expected),
                "node {node}: {query}"
            );
        }
        assert_eq!(pages(&mut client, index)?, pages(&mut self.client, "products")?);
        let profile = answer(
            &mut client,
            &filled("FT.PROFILE INDEX SEARCH QUERY lamp NOCONTENT", index),
        )?;
        let plain = self.client.command("FT.SEARCH products lamp NOCONTENT")?;
        assert_eq!(profile.elements().context("a profile")?[0], &plain);
        let info = answer(&mut client, &filled("FT.INFO INDEX", index))?;
        let fields = info.elements().context("the fields of FT.INFO")?;
        let count = fields.windows(2).find(|pair| pair[0].text() == Some("num_docs"));
        assert_eq!(count.context("num_docs")?[1].integer(), Some(PRODUCTS));
        Ok(())
    }

    fn write(&mut self, cluster: &Cluster, commands: impl Iterator<Item = Vec<Vec<u8>>>) -> Result<()> {
        let mut client = cluster.client_with_timeout(FAULT_TIMEOUT);
        for command in commands {
            let expected = self.client.call(&command)?;
            ensure!(!expected.is_error(), "{expected:?}");
            routed(cluster, &mut client, &command)?;
        }
        Ok(())
    }
}

/// Runs a command on one node.
pub fn ask(cluster: &Cluster, node: usize, line: &str) -> Result<Reply> {
    answer(&mut connect(cluster, node)?, &words(line))
}

/// Runs a command on one node, and fails unless the reply is OK.
pub fn expect_ok(cluster: &Cluster, node: usize, line: &str) -> Result<()> {
    let reply = connect(cluster, node)?.command(line)?;
    ensure!(reply == Reply::ok(), "{line}: {reply:?}");
    Ok(())
}

/// Sends a command to the node that owns its key, retrying until it succeeds. The command must be idempotent.
pub fn routed(cluster: &Cluster, client: &mut Routed, command: &[Vec<u8>]) -> Result<Reply> {
    let call = || {
        Ok(client
            .call(slot_of(&command[1]), command)
            .ok()
            .filter(|reply| !reply.is_error()))
    };
    wait_for("a command succeeds", call).with_context(|| cluster.logs())
}

/// Returns the number of keys on all primaries.
pub fn keys(cluster: &Cluster) -> Result<Option<i64>> {
    let size = |node| Ok(ask(cluster, node, "DBSIZE")?.integer());
    cluster.primaries().into_iter().map(size).sum()
}

/// Returns the node that owns a slot.
pub fn owner(cluster: &Cluster, slot: u16) -> Result<usize> {
    let address = cluster.client_with_timeout(FAULT_TIMEOUT).owner(slot)?;
    let node = cluster.addresses().into_iter().position(|other| other == address);
    node.context("the owner is a node")
}

pub fn connect(cluster: &Cluster, node: usize) -> Result<Client> {
    let mut client = cluster.connect(node)?;
    client.set_timeout(WAIT_TIMEOUT);
    Ok(client)
}

pub fn words(line: &str) -> Vec<Vec<u8>> {
    split(line).expect("the line has balanced quotes")
}

/// Runs a command, retrying while the cluster is unavailable. On a busy machine, that can happen at any time.
fn answer(client: &mut Client, command: &[Vec<u8>]) -> Result<Reply> {
    wait_for("the cluster answers", || {
        let reply = client.call(command)?;
        let text = format!("{reply:?}");
        let is_unavailable = ["cannot answer for all slots", "Timeout limit"]
            .iter()
            .any(|why| text.contains(why));
        Ok((!is_unavailable).then_some(reply))
    })
}

/// Reads a cursor to its end, and returns the rows of each page.
fn pages(client: &mut Client, index: &str) -> Result<Vec<Vec<Reply>>> {
    let start = "FT.AGGREGATE INDEX * LOAD 1 @__key SORTBY 2 @__key ASC MAX 1000 WITHCURSOR COUNT 150";
    let (mut reply, mut pages) = (answer(client, &filled(start, index))?, Vec::new());
    loop {
        let parts = reply.elements().with_context(|| format!("{reply:?}"))?;
        pages.push(
            parts[0]
                .elements()
                .context("rows")?
                .into_iter()
                .skip(1)
                .cloned()
                .collect(),
        );
        match parts[1].integer().context("a cursor")? {
            0 => return Ok(pages),
            cursor => reply = client.command(&format!("FT.CURSOR READ {index} {cursor}"))?,
        }
    }
}

/// Removes the execution time from the reply of FT.HYBRID.
fn without_time(reply: Reply) -> Reply {
    let Reply::Array(mut items) = reply else {
        return reply;
    };
    if let Some(at) = items
        .iter()
        .position(|item| item.text() == Some("execution_time"))
    {
        items.drain(at..at + 2);
    }
    Reply::Array(items)
}

fn filled(query: &str, index: &str) -> Vec<Vec<u8>> {
    let fill = |word: Vec<u8>| match &word[..] {
        b"INDEX" => index.as_bytes().to_vec(),
        b"POINT" => vector(17.3, 4.9),
        _ => word,
    };
    words(query).into_iter().map(fill).collect()
}

fn key(n: i64) -> String {
    let tag = if n % 4 == 0 { CROWDED_TAG } else { "" };
    format!("product:{tag}{n}")
}

fn product(n: i64) -> Vec<Vec<u8>> {
    let word = |position: i64| WORDS[((n * n / (position + 1) + position) % 7) as usize];
    let title = (0..=n % 5).map(word).collect::<Vec<_>>().join(" ");
    let (color, price) = (COLORS[(n / 3 % 5) as usize], n * 37 % 101);
    let mut command = words(&format!(
        "HSET {} title '{title}' color {color} price {price} shape",
        key(n)
    ));
    command.push(vector((n % 31) as f32, (n / 31) as f32));
    command
}

fn vector(x: f32, y: f32) -> Vec<u8> {
    [x.to_le_bytes(), y.to_le_bytes()].concat()
}
