"""The pytest plugin. A marker with a fixture's name passes options to it."""

import pytest

from . import Cluster, Server


def pytest_configure(config):
    config.addinivalue_line("markers", "holdfast(**directives): configures the fixture holdfast")
    config.addinivalue_line("markers", "holdfast_cluster(shards=1, replicas=2): sizes the fixture holdfast_cluster")


@pytest.fixture
def holdfast(request):
    """An empty server for this test alone. Connect to its `url`."""
    yield from _provide(Server, request)


@pytest.fixture
def holdfast_cluster(request):
    """An empty cluster for this test alone. Connect to its `url`."""
    yield from _provide(Cluster, request)


def _provide(kind, request):
    marker = request.node.get_closest_marker(request.fixturename)
    with kind(*marker.args, **marker.kwargs) if marker else kind() as instance:
        yield instance
