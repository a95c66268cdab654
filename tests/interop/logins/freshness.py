"""Reads and shortens the TTL in the headers of a response, without the help of any cache."""

import email.utils
import re
import time
from http.client import HTTPMessage

MAX_AGE = re.compile(r"(s-maxage|max-age)=(\d+)")
# For an old file without a stated TTL, Meridian and Varnish both guess this many seconds. nginx does not cache it.
GUESSED_TTL = 120


def parse_date(text: str | None) -> float:
    """An invalid date is in the past."""
    date = email.utils.parsedate_tz(text)
    return email.utils.mktime_tz(date) if date else 0


def join_directives(headers: HTTPMessage) -> str:
    return ", ".join(headers.get_all("cache-control", [])).lower()


def find_stated_ttl(headers: HTTPMessage) -> float | None:
    if ages := dict(MAX_AGE.findall(join_directives(headers))):
        return int(ages.get("s-maxage") or ages["max-age"])
    if "expires" in headers:
        return parse_date(headers["expires"]) - (parse_date(headers["date"]) or time.time())
    return None


def allows_caching(headers: HTTPMessage) -> bool:
    if re.search("private|no-store|no-cache", join_directives(headers)):
        return False
    ttl = find_stated_ttl(headers)
    return "last-modified" in headers if ttl is None else ttl > 0


def shorten_ttl(headers: HTTPMessage, seconds: int) -> None:
    """A guessed TTL stays guessed, and the validators stay as they are."""
    ttl = find_stated_ttl(headers)
    if ttl is None:
        headers["Age"] = str(GUESSED_TTL - seconds)
    elif ttl > seconds:
        directives = MAX_AGE.sub(rf"\1={seconds}", join_directives(headers))
        del headers["cache-control"], headers["expires"]
        if directives:
            headers["Cache-Control"] = directives
        if not MAX_AGE.search(directives):
            headers["Expires"] = email.utils.formatdate(time.time() + seconds, usegmt=True)
