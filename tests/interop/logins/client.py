"""A client with a cookie jar, which records what it sees. It has no cache, and follows no redirect."""

import dataclasses
import functools
import gzip
import hashlib
import html
import http.client
import http.cookiejar
import re
import time
import urllib.parse
import urllib.request

import brotli
import zstandard
from relay import SENT_HEADER
from stage import TIMEOUT, Page

USERS = ["alice", "bruno"]
PASSWORD = "correct-horse"
PERSONAL_WORD = re.compile(rf"\b(?:{'|'.join(USERS)})(?:-secret-\d)?\b")
DECODERS = {
    "identity": bytes,
    "gzip": gzip.decompress,
    "br": brotli.decompress,
    "zstd": lambda body: zstandard.ZstdDecompressor().decompressobj().decompress(body),
}


def make_secret(user, version=1):
    return f"{user}-secret-{version}"


# Every visitor loads the same megabytes of scripts, so these two functions remember their results.
@functools.lru_cache(maxsize=1024)
def decode_body(body: bytes, encoding: str) -> str:
    return DECODERS[encoding](body).decode(errors="backslashreplace") if body else ""


@functools.lru_cache(maxsize=1024)
def summarize_asset(text: str) -> tuple[str, frozenset[str]]:
    return hashlib.sha256(text.encode()).hexdigest()[:12], frozenset(PERSONAL_WORD.findall(text))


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
        self.browser_headers = {"Accept": "text/html,*/*", "Accept-Encoding": "gzip", "Referer": f"{site}/"}
        self.headers = {}  # of a login
        self.phase = ""
        self.visits = {}
        policy = http.cookiejar.DefaultCookiePolicy(allowed_domains=None if keeps_cookies else [])
        self.jar = http.cookiejar.CookieJar(policy)
        self.opener = urllib.request.OpenerDirector()
        self.opener.add_handler(urllib.request.HTTPHandler())
        self.opener.add_handler(urllib.request.HTTPCookieProcessor(self.jar))

    def send(self, target, body=None, method=None, headers=(), is_asset=False):
        """A `body` that is a dict is sent as a form."""
        headers = self.browser_headers | self.headers | dict(headers)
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
        step = f"{self.phase}: {self.name}: {method} {self.normalize_text(target)}"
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
        text = decode_body(body, response.headers.get("content-encoding", "identity"))
        return Page(response.status, response.headers, text)

    def normalize_text(self, text: str) -> str:
        """Removes what differs between two plays: the address of the site, and tokens."""
        address = self.site.removeprefix("http://")
        for form in [self.site, address, urllib.parse.quote(address)]:
            text = text.replace(form, "")
        return re.sub(r"(?<=token=)\w+", "", text)

    def make_view(self, page, is_asset):
        location = self.normalize_text(page.headers.get("location", ""))
        if is_asset:
            return View(page.status, location, *summarize_asset(page.text))
        title = re.search(r"<title>(.*?)</title>", page.text, re.DOTALL)
        title = self.normalize_text(" ".join(title[1].split())) if title else ""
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
        text = self.send(target).page.text.replace("'", '"')
        links = re.findall(r'<(?:script|img)\b[^>]*\bsrc="([^"]+)"', text)
        for tag in re.findall(r'<link\b[^>]*\brel="[^"]*(?:stylesheet|icon)"[^>]*>', text):
            links += re.findall(r'\bhref="([^"]+)"', tag)
        urls = {urllib.parse.urljoin(self.site + target, html.unescape(link)) for link in links}
        return sorted(url.removeprefix(self.site) for url in urls if url.startswith(f"{self.site}/"))

    def find_latest(self, pattern: str) -> str:
        """Returns the first group of `pattern` in the latest response that has it."""
        matches = (re.search(pattern, visit.page.text) for visit in reversed(self.visits.values()))
        return next((match[1] for match in matches if match), "")

    def get_cookie(self, name):
        return next((cookie.value for cookie in self.jar if cookie.name == name), "")
