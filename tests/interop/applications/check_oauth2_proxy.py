"""oauth2-proxy as the auth service, with the rules of the manual and a route that needs no login."""

import base64
import hashlib
import secrets
import sys

from stage import Visitor, claim
from support import free_port, is_listening

SITE = """
origin = "{origin}"
default_ttl = "1h"

[[rule]]
[rule.forward_auth]
url = "{proxy}/oauth2/auth"
copy_headers = [
    "X-Auth-Request-User", "X-Auth-Request-Groups", "X-Auth-Request-Email", "X-Auth-Request-Preferred-Username",
    "X-Auth-Request-Access-Token",
]
on_401 = "/oauth2/sign_in?rd=$url"

[[rule]]
when.path = ["/oauth2/*"]
origin = "{proxy}"
forward_auth = {{}}
bypass = true
"""

FILES = {"public/news": "News", "staff/pay": "Salaries"}

# The status for a client that has not logged in.
TARGETS = {
    "/staff/pay": 302,
    "/public/../staff/pay": 302,
    "/public/%2e%2e/staff/pay": 302,
    "/public/..%2Fstaff/pay": 400,
    "/public/..;/staff/pay": 400,
}


def start_proxy(stage):
    """Returns its URL. Users log in with a password, so the provider is never contacted."""
    digest = base64.b64encode(hashlib.sha1(b"secret").digest()).decode()
    (stage.folder / "htpasswd").write_text(f"anna:{{SHA}}{digest}\n")
    port = free_port()
    provider = [f"--{name}-url={stage.origin}/provider" for name in ["oidc-issuer", "oidc-jwks", "login", "redeem"]]
    stage.start(
        stage.packages / "oauth2-proxy/bin/oauth2-proxy",
        *["--provider=oidc", "--skip-oidc-discovery", "--client-id=site", "--client-secret=unused", *provider],
        *["--htpasswd-file=htpasswd", "--email-domain=*", f"--cookie-secret={secrets.token_hex(16)}"],
        *[f"--http-address=127.0.0.1:{port}", "--cookie-secure=false", "--upstream=static://202"],
        *["--reverse-proxy", "--set-xauthrequest", "--skip-auth-route=^/public/"],
    )
    stage.wait_until("oauth2-proxy runs", lambda: is_listening(("127.0.0.1", port)))
    return f"http://127.0.0.1:{port}"


def check(stage):
    for name, text in FILES.items():
        (stage.folder / "www" / name).parent.mkdir(parents=True)
        (stage.folder / "www" / name).write_text(text)
    stage.serve(sys.executable, "-m", "http.server", "--bind", "127.0.0.1", "--directory", "www", str(stage.port))
    (stage.folder / "site.toml").write_text(SITE.format(origin=stage.origin, proxy=start_proxy(stage)))
    stage.start_cluster("site.toml")

    pages = Visitor(stage).visit_all("/public/news")
    claim("the public route needs no login", all(page.text == "News" for page in pages), pages)
    anna = Visitor(stage)
    anna.send("/oauth2/sign_in", {"username": "anna", "password": "secret"})
    pages = anna.visit_all("/staff/pay")
    claim("a user who has logged in gets the staff page", all(page.text == "Salaries" for page in pages), pages)
    for target, want in TARGETS.items():
        pages = Visitor(stage).visit_all(target)
        claim(f"others get {want} for {target}", all(page.status == want for page in pages), pages)
