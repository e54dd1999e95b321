"""Login, permissions, requests from other sites, and a lost connection."""

import http.server
import threading

from playwright.sync_api import expect


def test_login_and_restricted_user(console, server):
    page = console.page
    server("MSET", "public:1", "visible", "private:1", "hidden")
    server("ACL", "SETUSER", "reader", "on", ">reading", "~public:*", "+@read")
    server("CONFIG", "SET", "requirepass", "secret")
    console.expected_errors = "status of 401"
    console.open(server)
    console.enter("Password", "guess")
    console.shows("password is wrong")
    console.check_layout()
    console.enter("Password", "secret")
    expect(page.locator("nav a")).to_have_count(13)
    console.button("Log out").click()

    page.get_by_label("User").fill("reader")
    console.enter("Password", "reading")
    expect(page.locator("nav a")).to_have_text(["Keys1", "Indexes2", "Command line3"])
    expect(page.locator(".key-list code")).to_have_text(["public:1"])
    page.get_by_text("public:1").click()
    console.shows("visible")
    expect(page.locator(".key-detail button")).to_have_text(["Reload"])
    console.open(server, "terminal")
    page.get_by_label("Command").fill("get")
    expect(page.locator(".suggestions code")).to_have_text(["GET", "GETBIT", "GETRANGE"])
    console.run("GET private:1", "NOPERM")
    server("ACL", "DELUSER", "reader")
    console.shows("Your session has ended")


class OtherSite(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.send_header("Content-Type", "text/html")
        self.end_headers()


def test_another_site_cannot_run_commands(console, server):
    attack = """(url) => {
        const request = { method: 'POST', body: JSON.stringify({ db: 0, commands: [['SET', 'attacked', '1']] }) };
        const variants = [{ mode: 'no-cors' }, { headers: { 'X-Holdfast-Console': '1' } }];
        return Promise.allSettled(variants.map((more) => fetch(`${url}api/commands`, { ...request, ...more })));
    }"""
    console.expected_errors = "CORS|Failed to load resource"
    site = http.server.ThreadingHTTPServer(("127.0.0.1", 0), OtherSite)
    threading.Thread(target=site.serve_forever, daemon=True).start()
    console.page.goto(f"http://127.0.0.1:{site.server_port}/")
    console.page.evaluate(attack, server.url)
    assert server("GET", "attacked") is None
    # The same script works from the console's own origin, so the requests are valid.
    console.page.goto(f"{server.url}livez")
    console.page.evaluate(attack, server.url)
    assert server("GET", "attacked") == b"1"


def test_reconnects_after_a_restart(console, server):
    console.expected_errors = "net::ERR_"
    console.open(server, "tasks")
    console.shows("Unsaved changes")
    server.kill()
    console.shows("Reconnecting")
    server.start()
    server("CONFIG", "SET", "appendonly", "yes")
    console.shows("Size after last rewrite")
    expect(console.page.locator(".offline")).to_be_hidden()
