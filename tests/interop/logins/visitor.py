"""A visitor who replays the recorded requests of Chromium with its own cookies, token and validators."""

import urllib.request

from application import Application
from client import Client
from recording import USER, Recording
from relay import Request
from stage import Page

CONDITIONS = {"If-none-match": "etag", "If-modified-since": "last-modified"}  # as urllib spells them
PAGE_DESTINATIONS = {"document", "iframe", "empty"}


class Visitor(Client):
    def __init__(self, name: str, site: str, application: Application, recording: Recording) -> None:
        super().__init__(name, site)
        self.application = application
        self.recording = recording
        self.browser_headers = recording.guest_requests[0].headers
        self.copies: dict[str, Page] = {}
        self.exchanges: list[tuple[urllib.request.Request, Page]] = []

    def browse(self, logs_in: bool) -> None:
        for request in self.recording.guest_requests:
            self.replay_request(request)
        if logs_in:
            self.log_in()
            for request in self.recording.user_requests:
                self.replay_request(request)

    def log_in(self) -> None:
        self.application.log_in(self)
        self.user = self.name

    def replay_request(self, request: Request) -> None:
        headers = {name: self.personalize_text(value) for name, value in request.headers.items()}
        body = self.personalize_text(request.body.decode()) if "content-type" in headers else None
        is_asset = headers.get("sec-fetch-dest") not in PAGE_DESTINATIONS
        navigation, self.browser_headers = self.browser_headers, {}
        self.send(self.personalize_text(request.target), body, request.method, headers, is_asset)
        self.browser_headers = navigation

    def personalize_text(self, text: str) -> str:
        if self.recording.token and self.recording.token in text:
            text = text.replace(self.recording.token, self.find_latest(self.application.token_pattern))
        return text.replace(self.recording.site, self.site).replace(USER, self.user or USER)

    def fetch_page(self, request: urllib.request.Request) -> Page:
        """Revalidates where Chromium did. After a 304, the visitor sees its own copy."""
        copy = self.copies.get(request.full_url)
        for condition, validator in CONDITIONS.items():
            if request.headers.pop(condition, None) and copy and validator in copy.headers:
                request.add_unredirected_header(condition, copy.headers[validator])
        page = super().fetch_page(request)
        if page.status == 304 and copy:
            page = copy
        elif page.status == 200 and request.get_method() == "GET":
            self.copies[request.full_url] = page
        self.exchanges.append((request, page))
        return page
