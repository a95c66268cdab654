"""What the story needs from an application."""

import os
import time

from client import PASSWORD

# One time for all files, as in a container image. Files of equal size then have equal ETags, also those of two users.
LAST_WEEK = int(time.time()) - 7 * 86400


class Application:
    """Each also has `start(stage)`, and `change(client, secret)`, which replaces the secret of that user."""

    host = "127.0.0.1"
    public_pages = ["/login"]  # the assets are those of the first
    private_pages = []  # lists and files of both users; every client requests all of them
    more_pages = []  # public pages that only the browser opens
    token_pattern = None  # finds the CSRF token in a page, if the scripts send it

    def list_pages(self):
        return self.public_pages + self.private_pages

    def log_in(self, client):
        client.submit_form("/login", {"username": client.name, "password": PASSWORD})

    def read(self, client, target):
        client.send(target)

    def log_out(self, client):
        client.send("/logout", {})


def write_old_file(path, text):
    """The heuristic TTL is a part of the time since `Last-Modified`, so a new file would hide its leaks."""
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)
    os.utime(path, (LAST_WEEK, LAST_WEEK))
