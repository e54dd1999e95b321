"""A pytest plugin that points the suites of coredis and pydocket to the server on port 6379. They would start containers."""

import sys
from unittest import mock

import pytest

PORT = 6379
# The clients of coredis that use a server without a cluster, a password or TLS.
COREDIS_CLIENTS = {"redis_basic", "redis_basic_raw", "redis_cached"}


@pytest.fixture(scope="session")
def docker_services():
    return mock.MagicMock()


def pytest_collection_modifyitems(items):
    conftest = sys.modules["tests.conftest"]
    if hasattr(conftest, "redis_basic_server"):
        items[:] = [item for item in items if coredis_client(item) in COREDIS_CLIENTS]
    else:
        for name in ("DockerClient", "prepare_images", "cleanup_stale_containers", "running_container"):
            setattr(conftest, name, mock.MagicMock())
        conftest.published_port = lambda _: PORT


def coredis_client(item):
    parameters = getattr(getattr(item, "callspec", None), "params", {})
    return getattr(parameters.get("client"), "name", None)
