"""Fixtures: servers, and a browser page that fails its test on any unexpected error."""

import itertools
import os
import pathlib
import re
import shutil

import common
import pytest
import redis
from playwright.sync_api import expect, sync_playwright

TIMEOUT_MS = 60_000
WIDTHS = [360, 820, 1360]
SCRIPT = "<img/src=x/onerror=alert(1)><script>alert(2)</script>"
PORTS = itertools.count(7001)


class Server:
    """A server with an admin port. Calling it runs a command."""

    def __init__(self, servers, *options):
        self.port = next(PORTS)
        self.address = f"127.0.0.1:{self.port}"
        self.url = f"http://127.0.0.1:{self.port + 2000}/"
        self.servers = servers
        self.options = ["--admin-port", str(self.port + 2000), "--repl-diskless-sync-delay", "0", *options]
        self.client = redis.Redis("127.0.0.1", self.port, protocol=2, socket_timeout=TIMEOUT_MS / 1000)
        self.start()

    def start(self):
        self.process = self.servers.start(os.environ["CONSOLE_SERVER"], self.port, *self.options)
        self("PING")

    def __call__(self, *command):
        return self.client.execute_command(*command)


class Console:
    """The actions and checks that the tests share."""

    def __init__(self, page):
        self.page = page
        self.expected_errors = None

    def open(self, server, view=""):
        self.page.goto(f"{server.url}#{view}")

    def button(self, name, within="body"):
        return self.page.locator(within).get_by_role("button", name=name, exact=True)

    def shows(self, text, within="main"):
        expect(self.page.locator(within)).to_contain_text(text, use_inner_text=True)

    def answer(self, name):
        self.button(name, "dialog").press("Enter")
        expect(self.page.locator("dialog")).to_have_count(0)

    def submit(self, verb, **fields):
        """Fills the dialog's fields, which are named by the start of their label, and presses a button."""
        for label, text in fields.items():
            self.page.locator("dialog").get_by_label(re.compile(f"^{label}")).fill(str(text))
        self.button(verb, "dialog").press("Enter")

    def save(self, verb="Save", **fields):
        self.submit(verb, **fields)
        expect(self.page.locator("dialog")).to_have_count(0)

    def click_in_row(self, text, name):
        self.page.locator("tr", has_text=text).get_by_role("button", name=name, exact=True).click()

    def enter(self, label, text):
        self.page.get_by_label(label).fill(text)
        self.page.keyboard.press("Enter")

    def run(self, command, reply):
        self.enter("Command", command)
        self.shows(reply, ".entry:last-child .result")

    def check_layout(self):
        """Checks that neither the page nor a table scrolls sideways, except for the results of a query."""
        overflowing = """[...document.querySelectorAll('html, :not(.results) > .table')]
            .filter((element) => element.scrollWidth > element.clientWidth).map((element) => element.innerText)"""
        for width in WIDTHS:
            self.page.set_viewport_size({"width": width, "height": 600})
            # The charts take their new size in a later frame.
            self.page.evaluate("new Promise((done) => requestAnimationFrame(() => requestAnimationFrame(done)))")
            assert self.page.evaluate(overflowing) == [], f"{self.page.url} overflows at {width} pixels"
        assert not re.search(r"undefined|NaN|\[object", self.page.inner_text("body"))


@pytest.fixture(scope="session")
def context():
    expect.set_options(timeout=TIMEOUT_MS)
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=shutil.which("chromium"), args=["--disable-gpu"])
        context = browser.new_context()
        context.set_default_timeout(TIMEOUT_MS)
        if files := os.environ["CONSOLE_FILES"]:
            context.route("**/console/*", lambda call: call.fulfill(path=f"{files}/{call.request.url.split('/')[-1]}"))
        yield context
        browser.close()


@pytest.fixture
def start(request):
    with common.Servers(pathlib.Path(os.environ["CONSOLE_WORK"]) / request.node.name) as servers:
        yield lambda *options: Server(servers, *options)


@pytest.fixture
def start_cluster(start):
    def start_all(primaries, replicas, *options, standalone=False):
        """Returns the nodes of a new cluster, primaries first, in the order of their slots."""
        count = primaries * (1 + replicas)
        nodes = [
            start("--cluster-enabled", "yes", "--cluster-failover-time", "8000", *options,
                  *(["--standalone-port", str(6401 + number)] if standalone else []))
            for number in range(count)
        ]
        for number, node in enumerate(nodes):
            node.id = node("CLUSTER", "MYID").decode()
            if number < primaries:
                node("CLUSTER", "ADDSLOTSRANGE", number * 16384 // primaries, (number + 1) * 16384 // primaries - 1)
        for node in nodes[1:]:
            node("CLUSTER", "MEET", "127.0.0.1", nodes[0].port)
        voters = min((count - 1) // 2 * 2 + 1, 5)
        wanted = ["cluster_state:ok", f"cluster_known_nodes:{count}", f"cluster_raft_voters:{voters}"]
        is_formed = lambda node: all(line.encode() in node("CLUSTER", "INFO") for line in wanted)
        common.wait_until("the cluster is formed", lambda: all(map(is_formed, nodes)))
        # A later entry shows that the change of voters is complete, so that any one node may fail.
        nodes[0]("ACL", "SETUSER", "barrier")
        nodes[0]("ACL", "DELUSER", "barrier")
        for number, node in enumerate(nodes[primaries:]):
            node("CLUSTER", "REPLICATE", nodes[number % primaries].id)
        return nodes

    return start_all


@pytest.fixture
def server(start):
    return start()


@pytest.fixture
def console(context, start):
    """Depends on `start`, so that the page closes before the servers stop."""
    page = context.new_page()
    errors = []
    page.on("pageerror", lambda error: errors.append(error.message))
    page.on("console", lambda message: message.type == "error" and errors.append(message.text))
    console = Console(page)
    yield console
    page.close()
    expected = console.expected_errors
    assert [error for error in errors if not (expected and re.search(expected, error))] == []
