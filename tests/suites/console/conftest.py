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


class Server(common.Node):
    """A server with an admin port. Calling it runs a command."""

    def __init__(self, servers, binary, *options):
        port = next(PORTS)
        super().__init__(servers, binary, "--admin-port", str(port + 2000), "--repl-diskless-sync-delay", "0", *options, port=port)
        self.url = f"http://127.0.0.1:{port + 2000}/"
        self.client = redis.Redis("127.0.0.1", port, protocol=2, socket_timeout=TIMEOUT_MS / 1000)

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
        if isinstance(text, str) and text[:1].isdigit():
            # "1 element" must not match "101 elements".
            text = re.compile(r"(?<!\d)" + r"\s+".join(map(re.escape, text.split())))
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
def servers(request):
    with common.Servers(pathlib.Path(os.environ["CONSOLE_WORK"]) / request.node.name) as servers:
        yield servers


@pytest.fixture
def start(servers):
    return lambda *options: Server(servers, os.environ["CONSOLE_SERVER"], *options)


@pytest.fixture
def cluster(servers):
    return common.Cluster(servers, os.environ["CONSOLE_SERVER"], "--cluster-failover-time", "8000", node_type=Server)


@pytest.fixture
def server(start):
    return start()


@pytest.fixture
def console(context, servers):
    """Depends on `servers`, so that the page closes before the servers stop."""
    page = context.new_page()
    errors = []
    page.on("pageerror", lambda error: errors.append(error.message))
    page.on("console", lambda message: message.type == "error" and errors.append(message.text))
    console = Console(page)
    yield console
    page.close()
    expected = console.expected_errors
    assert [error for error in errors if not (expected and re.search(expected, error))] == []
