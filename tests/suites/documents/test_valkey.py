"""Uses valkey-glide and mem0's Valkey store with their defaults. Their source archives have no tests for a server."""

import struct
import time

import glide_sync as glide
import pytest
from glide_sync import ft, glide_json
from mem0.vector_stores.valkey import ValkeyDB


def vector(*components):
    return struct.pack(f"<{len(components)}f", *components)


@pytest.fixture(params=[glide.ProtocolVersion.RESP3, glide.ProtocolVersion.RESP2])
def client(request):
    addresses = [glide.NodeAddress("localhost", 6379)]
    config = glide.GlideClientConfiguration(addresses, protocol=request.param, request_timeout=60_000)
    client = glide.GlideClient.create(config)
    client.flushall()
    for number, (title, genre) in enumerate([("time machine", "a"), ("space", "b"), ("time", "b")]):
        client.hset(f"b:{number}", {"title": title, "genre": genre, "year": str(number), "v": vector(number, 1)})
    attributes = glide.VectorFieldAttributesHnsw(2, glide.DistanceMetricType.L2, glide.VectorType.FLOAT32)
    fields = [glide.TextField("title", nosuffixtrie=True), glide.TagField("genre"), glide.NumericField("year")]
    fields.append(glide.VectorField("v", glide.VectorAlgorithm.HNSW, attributes))
    ft.create(client, "books", fields, glide.FtCreateOptions(glide.DataType.HASH, ["b:"]))
    while ft.info(client, "books")[b"state"] != b"ready":
        time.sleep(0.01)
    yield client
    client.close()


def test_glide_searches(client):
    options = glide.FtSearchOptions(
        return_fields=[glide.ReturnField("title")],
        params={"v": vector(2, 1)},
        shard_scope=glide.ShardScope.ALLSHARDS,
        consistency=glide.ConsistencyMode.CONSISTENT,
    )
    assert ft.search(client, "books", "*=>[KNN 1 @v $v]", options) == [1, {b"b:2": {b"title": b"time"}}]
    keys = glide.FtSearchOptions(nocontent=True)
    assert ft.search(client, "books", "-@genre:{a} time", keys) == [1, {b"b:2": {}}]
    assert ft.search(client, "books", "nothing", keys) == [0]


def test_glide_aggregates(client):
    groups = glide.FtAggregateGroupBy(["@genre"], [glide.FtAggregateReducer("COUNT", [], "n")])
    rows = ft.aggregate(client, "books", "*", glide.FtAggregateOptions(clauses=[groups]))
    assert rows == [{b"genre": b"a", b"n": b"1"}, {b"genre": b"b", b"n": b"2"}]


def test_glide_profiles(client):
    options = glide.FtProfileOptions.from_query_options("space", glide.FtSearchOptions(nocontent=True))
    result, times = ft.profile(client, "books", options)
    assert result == [1, {b"b:1": {}}] and all(time >= 0 for time in times.values()) and times
    options = glide.FtProfileOptions.from_query_options("space", glide.FtAggregateOptions(loadFields=["@genre"]))
    assert ft.profile(client, "books", options)[0] == [{b"genre": b"b"}]


def test_glide_inspects(client):
    info = ft.info(client, "books")
    assert (info[b"num_docs"], info[b"backfill_in_progress"], info[b"backfill_complete_percent"]) == (3, b"0", b"1.000000")
    assert ft.list(client) == [b"books"]
    with pytest.raises(glide.RequestError, match="not found"):
        ft.info(client, "other")
    with pytest.raises(glide.RequestError, match="already exists"):
        ft.create(client, "books", [glide.TagField("genre")])


def test_glide_uses_json(client):
    glide_json.set(client, "doc", "$", '{"a":1,"b":[1,2]}')
    assert glide_json.numincrby(client, "doc", "$.a", 2) == b"[3]"
    assert glide_json.type(client, "doc", "$.b") == [b"array"]
    assert glide_json.type(client, "doc", ".b") == b"array"
    assert glide_json.debug_fields(client, "doc", ".") == 4


@pytest.mark.parametrize("index_type", ["hnsw", "flat"])
def test_mem0(index_type):
    store = ValkeyDB("valkey://localhost:6379", f"memories_{index_type}", 2, index_type=index_type)
    payloads = [{"data": "likes tea", "user_id": "ann-1"}, {"data": "likes rain", "user_id": "bob"}]
    store.insert([[1, 0], [0, 1]], payloads, ["a", "b"])
    assert [hit.id for hit in store.search("", [0.1, 1])] == ["b", "a"]
    assert [hit.payload["data"] for hit in store.search("", [0.1, 1], filters={"user_id": "ann-1"})] == ["likes tea"]
    store.update("a", [0.1, 1], {"data": "likes coffee", "user_id": "ann-1"})
    assert store.search("", [0.1, 1], top_k=1)[0].payload["data"] == "likes coffee"
    store.delete("b")
    assert [hit.id for hit in store.list()[0]] == ["a"]
    assert int(store.col_info()["num_docs"]) == 1
    assert store.reset()
    assert (store.delete_col(), store.delete_col()) == (True, False)
