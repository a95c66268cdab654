"""Reads the TTL in the headers of a response, without the help of any cache."""

import email.utils
import re
import time
from http.client import HTTPMessage

from stage import Page

MAX_AGE = re.compile(r"(s-maxage|max-age)=(\d+)")
ASSET_TYPES = ("text/css", "text/javascript", "application/javascript", "image/", "font/", "audio/", "video/")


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


def allows_caching(page: Page) -> bool:
    """A TTL may be guessed only for an asset, and not for an error."""
    if re.search("private|no-store|no-cache", join_directives(page.headers)):
        return False
    if (ttl := find_stated_ttl(page.headers)) is not None:
        return ttl > 0
    is_asset = page.headers.get_content_type().startswith(ASSET_TYPES)
    return is_asset and 200 <= page.status < 300 and "last-modified" in page.headers


def may_be_placeholder(headers: HTTPMessage) -> bool:
    """Whether users may get a guest's copy only after one of them got the same bytes."""
    return headers.get_content_maintype() in ("image", "video") and find_stated_ttl(headers) is None
