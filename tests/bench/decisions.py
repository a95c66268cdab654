"""What sites decide for each request, in the words of each server. No request is refused."""

import base64
import hashlib
import hmac
import typing

OBJECT = "/1024"
ENDS = 4102444800  # in 2100
KEY = "f3c9a1e5d7b24680f3c9a1e5d7b24680"


class Decision(typing.NamedTuple):
    title: str
    meridian: str = ""  # keys of a rule
    meridian_site: str = ""  # further keys and tables of the configuration
    nginx: str = ""  # within `http`
    nginx_location: str = ""
    nginx_module: str = ""  # a module that has to be loaded
    varnish: str = ""  # empty: Debian's cannot do it
    caddy: str = ""  # empty: it needs a cache
    files: dict = {}  # names and contents, in the folder of the configuration
    path: str = OBJECT
    nginx_path: str = ""  # if it is another one
    status: int = 200

    def path_for(self, server):
        return self.nginx_path if server.name.endswith("nginx") and self.nginx_path else self.path


def signed():
    """The URL as in deploy/manual/guides/authentication.md."""
    mac = hmac.new(KEY.encode(), f"expires={ENDS}~path={OBJECT}".encode(), hashlib.sha256)
    return f"{OBJECT}?signature=expires={ENDS}~mac={mac.hexdigest()}"


def secure_link():
    """The URL as the manual of nginx has it."""
    digest = hashlib.md5(f"{ENDS}{OBJECT} {KEY}".encode()).digest()
    return f"{OBJECT}?md5={base64.urlsafe_b64encode(digest).decode().rstrip('=')}&expires={ENDS}"


DECISIONS = {
    "limit": Decision(
        "hit, 1KiB, under a limit by address, us",
        meridian='rate_limits = [{ by = "address", rate = "1000000/s" }]',
        nginx="limit_req_zone $binary_remote_addr zone=clients:10m rate=1000000r/s;",
        nginx_location="limit_req zone=clients burst=1000000 nodelay;",
        varnish="""
import vsthrottle;
sub vcl_recv {
    if (vsthrottle.is_denied(client.identity, 1000000, 1s)) { return (synth(429)); }
}""",
    ),
    "redirect": Decision(
        "redirect, us",
        meridian='redirect = { to = "/new/$1", status = 301 }\nwhen = { path = ["/old/*"] }',
        nginx_location="rewrite ^/old/(.*)$ /new/$1 permanent;",
        varnish="""
sub vcl_recv {
    if (req.url ~ "^/old/") { return (synth(301, regsub(req.url, "^/old/", "/new/"))); }
}
sub vcl_synth {
    if (resp.status == 301) { set resp.http.Location = resp.reason; return (deliver); }
}""",
        caddy="@old path_regexp old ^/old/(.*)$\n    redir @old /new/{re.old.1} permanent",
        path="/old/a",
        status=301,
    ),
    "signature": Decision(
        "hit, 1KiB, with a signature (HMAC-SHA-256; nginx: MD5), us",
        meridian=f'signed = {{ keys = ["{KEY}"] }}',
        nginx_location=f"""
            secure_link $arg_md5,$arg_expires;
            secure_link_md5 "$secure_link_expires$uri {KEY}";
            if ($secure_link != "1") {{ return 403; }}
            proxy_cache_key $uri;""",
        path=signed(),
        nginx_path=secure_link(),
    ),
    "function": Decision(
        "hit, 1KiB, with a field that code sets, us",
        # Code may use what is left of the core: the limits for it are not measured.
        meridian_site="""
[functions]
share = 1.0
turn = "1s"
cpu = "1m"
[site.function]
file = "function.js"
""",
        nginx="js_path {folder};\njs_import code from njs.js;",
        nginx_location="js_header_filter code.field;",
        nginx_module="ngx_http_js_module.so",
        varnish='sub vcl_deliver { set resp.http.X-Hello = "world"; }',
        files={
            "function.js": """
export default {
  async fetch(request) {
    const response = await fetch(request);
    response.headers.set("x-hello", "world");
    return response;
  },
};
""",
            "njs.js": """
function field(request) { request.headersOut["X-Hello"] = "world"; }
export default { field };
""",
        },
    ),
}
