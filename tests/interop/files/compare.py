"""Where nginx and Caddy agree, Meridian must agree. Elsewhere, its own servers must agree with each other."""

import email
import hashlib
import pathlib
import urllib.parse

from cases import SEVERAL_RANGES, find_exception, list_cases

MANUAL = pathlib.Path("deploy/manual/guides/static-files.md")


def observe(server, case):
    """What a client gets after redirects, without what servers may choose: tags, boundaries and error pages."""
    headers, target = case.headers, case.target
    if any("{" in value for value in headers.values()):
        own = server.fetch(target.split("?")[0], method="HEAD").headers
        headers = {name: value.format(tag=own["ETag"], date=own["Last-Modified"]) for name, value in headers.items()}
    for _ in range(4):
        response = server.fetch(target, headers, case.method)
        if response.status not in (301, 308):
            break
        location = urllib.parse.urlsplit(response.headers["Location"])
        assert location.netloc in ("", f"127.0.0.1:{server.port}"), location
        target = location._replace(scheme="", netloc="").geturl()
    if response.status not in (200, 206):
        return {"status": response.status}
    media_type = response.headers.get("Content-Type", "")
    parts, length = [(response.headers["Content-Range"], response.body)], response.headers["Content-Length"]
    if media_type.startswith("multipart/"):
        message = email.message_from_bytes(f"Content-Type: {media_type}\r\n\r\n".encode() + response.body)
        parts, length = [(part["Content-Range"], part.get_payload(decode=True)) for part in message.get_payload()], None
    return {
        "status": response.status,
        "type": media_type.split(";")[0],
        "length": length,
        "parts": [(place, hashlib.sha256(body).hexdigest()[:8]) for place, body in parts],
        "query": target.partition("?")[2],
    }


def compare_case(peers, servers, case):
    """Yields the differences. The first of `servers` is the reference where the peers disagree."""
    nginx, caddy = (observe(peer, case) for peer in peers)
    want = observe(servers[0], case)
    if nginx["status"] == caddy["status"]:
        want |= {key: value for key, value in nginx.items() if caddy[key] == value}
    for server in servers:
        for turn in ["cold", "warm"]:
            if turn == "warm" and ".bin?" in case.target:
                server.fetch(case.target)
            words, status = find_exception(case, server.name, turn == "warm")
            if words and words not in MANUAL.read_text():
                yield f"the manual lacks: {words}"
            got = observe(server, case)
            if words == SEVERAL_RANGES and got == want:
                continue
            if not (got["status"] == status if status else got == want):
                yield f"{case}: {server.name}, {turn} request: {got}; nginx {nginx}; Caddy {caddy}"
                break


def check_requests(stage):
    cases = list_cases()
    print(f"{len(cases)} requests")
    for case in cases:
        yield from compare_case(stage.peers, [stage.origin, stage.edge, stage.up, *stage.releases], case)
