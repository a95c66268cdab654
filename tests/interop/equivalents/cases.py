"""The requests for each snippet of the manual, by its heading."""

OFFICE = "127.0.0.2"
ANNA = "Basic YW5uYTpnZWhlaW0="
FILES = {
    ".htpasswd": "anna:$apr1$D6WXfosV$4Wcei94YngGlFKCE6A9JB1\n",
    "public/robots.txt": "User-agent: *\n",
    "public/assets/a b.css": "body { color: red }\n",
    "public/media/a.png": "hidden by the route",
}


def get(target, source="127.0.0.1", **headers):
    headers = {"host": "shop.example"} | {name.replace("_", "-"): value for name, value in headers.items()}
    return {"method": "GET", "target": target, "headers": headers, "body": None, "source": source}


def post(target, size):
    return get(target) | {"method": "POST", "body": bytes(size)}


# The protected paths of a snippet. Only Meridian sends their responses as `private`.
PROTECTED = {"Allow the office, or a password": "/staff/", "Restrict a path to a network": "/admin/"}

CASES = {
    "Serve static files next to an application": [
        get("/robots.txt"),
        get("/assets/a%20b.css?v=1"),
        get("/assets/a%20b.css", range="bytes=5-9"),
        get("/"),
        get("/assets"),
        get("/assets/"),
        get("/robots.txt/a"),
        get("/users/a%2Fb?c=1"),
        get("/private", cookie="session=1"),
        post("/form", 100_000),
        get("/media/a.png", cookie="session=1"),
        get("/media/missing"),
        get("/missing"),
    ]
    * 2,
    "Serve a directory under a prefix": [
        get("/downloads/a%20b.css"),
        get("/downloads/b.css"),
        post("/downloads/a%20b.css", 1),
        get("/robots.txt"),
    ],
    "Add a header, but not to errors": [get("/assets/plain.css"), get("/assets/plain-missing.css"), get("/plain.css")],
    "Send a prefix to another server": [get("/api/users?a=1"), get("/users?a=1"), get("/apis")] * 2,
    "Use a Unix socket and a base path": [get("/"), get("/a/b?c=1"), post("/form", 10)] * 2,
    "Fail over to a backup": [get("/a"), get("/b"), get("/a")],
    "Redirect www": [get("/a?b=1", host="www.shop.example"), get("/", host="WWW.shop.example"), get("/a")],
    "Redirect by a regular expression": [get("/blog/12"), get("/blog/12?a=1"), get("/blog/12a"), get("/x/blog/1")],
    "Redirect a list of URLs": [get("/about.html"), get("/jobs?a=1"), get("/jobs/a")],
    "Serve a single-page application": [get("/app/a/b"), get("/app/?a=1"), get("/app/a/b"), get("/apps")],
    "Cache by extension": [get("/plain.css"), get("/plain.JS?v=1"), get("/plain.json")] * 2,
    "Bypass the cache for a session": [
        get("/a", cookie="session=1"),
        get("/a"),
        get("/a", cookie="b=1; session=2"),
        get("/a", cookie="nosession=1"),
    ],
    "Set and hide headers": [get("/a", OFFICE, x_real_ip="forged"), get("/a")],
    "Answer a health check": [get("/health"), get("/health?a"), get("/healthy")],
    "Hide dotfiles": [
        get(path) for path in ["/.env", "/a/.git/config", "/%2Eenv", "/.well-known/a", "/.well-known/.env", "/a.b"]
    ],
    "Block user agents": [get("/a", user_agent=name) for name in ["curl", "A BadBot/2", "scraper", "curl"]],
    "Allow the office, or a password": [
        get("/staff/a"),
        get("/staff/a", OFFICE),
        get("/staff/a"),
        get("/staff/b", authorization=ANNA),
        get("/staff/b", authorization="Basic YW5uYTp4"),
        get("/open"),
    ],
    "Limit the rate": [post("/login", 1)] * 4 + [get("/login", OFFICE), get("/a")],
    "Limit uploads": [post("/a", 10240), post("/a", 10241), post("/upload/a", 20000)],
    "Compress dynamic pages": [get("/private", accept_encoding="gzip"), get("/private")],
    "Choose a backend": [get("/a", host="api.example"), get("/a")] * 2,
    "Pass a path": [get("/admin/a"), get("/cart/?a=1"), get("/carts")] * 2,
    "Pass logged-in users": [
        get("/a", cookie=cookie)
        for cookie in ["PHPSESSID=1", "_ga=1", "_ga=2; wordpress_logged_in_ab=1", "_ga=3", "PHPSESSID=2", "a=PHPSESSID"]
    ],
    "Cache by one cookie": [get("/a", cookie=cookie) for cookie in ["_ga=1; lang=de", "lang=en", "lang=de; _ga=2"]],
    "Cache by a header": [get("/a", x_tenant="1"), get("/a", x_tenant="2"), get("/a")] * 2,
    "Ignore tracking parameters": [
        get(target) for target in ["/a?utm_id=1", "/a", "/a?b=1&gclid=x&c=2", "/a?c=2&b=1", "/a?b=2"]
    ],
    "Cache images that set a cookie": [get("/cookie.png"), get("/cookie.html")] * 2,
    "Do not cache missing pages": [get("/missing"), get("/a")] * 2,
    "Restrict a path to a network": [get("/admin/a", OFFICE), get("/admin/a"), get("/a")],
    "Redirect": [get("/old/a?b=1"), get("/older")],
    "Show hits and misses": [get("/a")] * 2,
}
