"""Records the requests that Chromium sends on one visit: first as a guest, then as a user."""

import dataclasses
import json
import pathlib

from application import Application
from client import USERS, Client
from relay import Relay, Request
from stage import Stage

BROWSE = pathlib.Path(__file__).resolve().with_name("browse.mjs")
USER, OTHER_USER = USERS
LOGIN_MARK = "x-logged-in"
# Each visitor has its own.
OWN_HEADERS = {"host", "connection", "content-length", "cookie", "authorization", "x-api-key", LOGIN_MARK}


@dataclasses.dataclass
class Recording:
    site: str
    token: str  # the CSRF token of `USER`
    guest_requests: list[Request]
    user_requests: list[Request]  # without what the browser has cached as a guest


def record_visit(stage: Stage, application: Application, relay: Relay) -> Recording:
    """The browser takes over the session of a client, so that each login is written only once."""
    site = f"http://{application.host}:{relay.server_port}"
    user = Client(USER, site)
    application.log_in(user)
    user.send(application.public_pages[0])
    token = user.find_latest(application.token_pattern) if application.token_pattern else ""
    cookies = [{"url": site, "name": cookie.name, "value": cookie.value, "path": cookie.path} for cookie in user.jar]
    guest_urls = [site + page for page in application.public_pages + application.more_pages]
    # The PDF viewer never reports the end of its request.
    user_urls = [site + page for page in application.list_pages() if OTHER_USER not in page and ".pdf" not in page]
    parts = [{"urls": guest_urls, "cookies": [], "headers": {}},
             {"urls": user_urls, "cookies": cookies, "headers": user.headers | {LOGIN_MARK: "yes"}}]
    relay.requests.clear()
    stage.run("node", BROWSE, json.dumps(parts))
    requests = list(relay.requests)
    login = next(index for index, request in enumerate(requests) if LOGIN_MARK in request.headers)
    for request in requests:
        request.headers = {name: value for name, value in request.headers.items() if name not in OWN_HEADERS}
    return Recording(site, token, requests[:login], requests[login:])
