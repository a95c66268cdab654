"""A client with a cookie jar, which records what it sees. It has no cache, and follows no redirect."""

import dataclasses
import gzip
import hashlib
import html
import http.client
import http.cookiejar
import re
import time
import urllib.parse
import urllib.request

from relay import SENT_HEADER
from stage import TIMEOUT, Page

USERS = ["alice", "bruno"]
PASSWORD = "correct-horse"
PERSONAL_WORD = re.compile(rf"\b(?:{'|'.join(USERS)})(?:-secret-\d)?\b")


def make_secret(user, version=1):
    return f"{user}-secret-{version}"


@dataclasses.dataclass(frozen=True)
class View:
    """What must be equal with and without a cache. Whole pages are not: they have tokens and times."""

    status: int
    location: str
    content: str  # the title of a page, or the digest of an asset
    words: frozenset  # names and secrets of users

    def __str__(self):
        status = str(self.status or "no response")
        return " ".join(filter(None, [status, self.location, self.content, *sorted(self.words)]))


@dataclasses.dataclass
class Visit:
    user: str | None  # who is logged in
    method: str
    target: str
    page: Page
    view: View
    is_hit: bool


class Client:
    def __init__(self, name, site, keeps_cookies=True):
        self.name = name
        self.site = site
        self.user = None
        self.headers = {}
        self.phase = ""
        self.visits = {}
        policy = http.cookiejar.DefaultCookiePolicy(allowed_domains=None if keeps_cookies else [])
        self.jar = http.cookiejar.CookieJar(policy)
        self.opener = urllib.request.OpenerDirector()
        self.opener.add_handler(urllib.request.HTTPHandler())
        self.opener.add_handler(urllib.request.HTTPCookieProcessor(self.jar))

    def send(self, target, body=None, method=None, headers=(), is_asset=False):
        """A `body` that is a dict is sent as a form."""
        browser = {"Accept": "text/html,*/*", "Accept-Encoding": "gzip", "Referer": f"{self.site}/"}
        headers = browser | self.headers | dict(headers)
        if body is not None:
            headers["Origin"] = self.site
            body = (urllib.parse.urlencode(body) if isinstance(body, dict) else body).encode()
        request = urllib.request.Request(self.site + target, body, headers, method=method)
        began = time.monotonic_ns()
        page = self.fetch_page(request)
        is_hit = int(page.headers.get(SENT_HEADER, began)) < began
        if is_asset:
            # The query is a version, which can differ between two starts of an application.
            target = target.partition("?")[0]
        method = request.get_method()
        visit = Visit(self.user, method, target, page, self.make_view(page, is_asset), is_hit)
        step = f"{self.phase}: {self.name}: {method} {target}"
        while step in self.visits:
            step += " again"
        self.visits[step] = visit
        return visit

    def fetch_page(self, request):
        try:
            with self.opener.open(request, timeout=TIMEOUT) as response:
                body = response.read()
        except (OSError, http.client.HTTPException) as error:
            return Page(0, http.client.HTTPMessage(), str(error))
        if response.headers.get("content-encoding") == "gzip":
            body = gzip.decompress(body)
        return Page(response.status, response.headers, body.decode(errors="backslashreplace"))

    def make_view(self, page, is_asset):
        location = page.headers.get("location", "").removeprefix(self.site)
        if is_asset:
            return View(page.status, location, hashlib.sha256(page.text.encode()).hexdigest()[:12], frozenset())
        title = re.search(r"<title>(.*?)</title>", page.text, re.DOTALL)
        title = " ".join(title[1].split()) if title else ""
        return View(page.status, location, title, frozenset(PERSONAL_WORD.findall(page.text)))

    def submit_form(self, target, fields, action=None):
        """Loads the page at `target`, and posts `fields` with its hidden inputs, such as a CSRF token."""
        hidden = {}
        for tag in re.findall(r'<input[^>]*type="hidden"[^>]*>', self.send(target).page.text):
            attributes = dict(re.findall(r'(\w+)="([^"]*)"', tag))
            hidden[attributes.get("name", "")] = html.unescape(attributes.get("value", ""))
        self.send(action or target, hidden | fields)

    def list_assets(self, target):
        """The scripts, style sheets and images that a page loads from its own site."""
        text = self.send(target).page.text
        links = re.findall(r'<(?:script|img)\b[^>]*\bsrc="([^"]+)"', text)
        for tag in re.findall(r'<link\b[^>]*\brel="[^"]*(?:stylesheet|icon)"[^>]*>', text):
            links += re.findall(r'\bhref="([^"]+)"', tag)
        urls = {urllib.parse.urljoin(self.site + target, html.unescape(link)) for link in links}
        return sorted(url.removeprefix(self.site) for url in urls if url.startswith(f"{self.site}/"))

    def get_cookie(self, name):
        return next((cookie.value for cookie in self.jar if cookie.name == name), "")
