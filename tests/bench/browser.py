"""The usual request: what Chrome sends for a page of a site with analytics."""

HEADERS = (
    ("sec-ch-ua", '"Chromium";v="140", "Not=A?Brand";v="24", "Google Chrome";v="140"'),
    ("sec-ch-ua-mobile", "?0"),
    ("sec-ch-ua-platform", '"Windows"'),
    ("dnt", "1"),
    ("upgrade-insecure-requests", "1"),
    ("user-agent", ("Mozilla/5.0 (Windows NT 10.0; Win64; x64) AppleWebKit/537.36 (KHTML, like Gecko) "
                    "Chrome/140.0.0.0 Safari/537.36")),
    ("accept", ("text/html,application/xhtml+xml,application/xml;q=0.9,image/avif,image/webp,image/apng,*/*;q=0.8,"
                "application/signed-exchange;v=b3;q=0.7")),
    ("sec-fetch-site", "same-origin"),
    ("sec-fetch-mode", "navigate"),
    ("sec-fetch-user", "?1"),
    ("sec-fetch-dest", "document"),
    ("referer", "https://www.example.com/category/news/"),
    ("accept-encoding", "gzip, deflate, br, zstd"),
    ("accept-language", "en-US,en;q=0.9,de;q=0.8"),
    ("priority", "u=0, i"),
)
# The preset removes all but the last.
COOKIES = (
    "_ga=GA1.1.1204837561.1735689600",
    "_ga_8XK2M4P7QZ=GS2.1.s1735776000$o4$g1$t1735776120$j60$l0$h0",
    "_gid=GA1.2.987654321.1735776000",
    "_gcl_au=1.1.1357924680.1735689600",
    "_fbp=fb.1.1735689600123.246813579024681357",
    "_hjSessionUser_3141592=eyJpZCI6IjVmM2E5YzFlLTdiMjQtNTY4MCIsImNyZWF0ZWQiOjE3MzU2ODk2MDB9",
    "wordpress_test_cookie=WP%20Cookie%20check",
)
HTTP1_HEADERS = (*HEADERS, ("cookie", "; ".join(COOKIES)))
SESSION = "sessionid=k3x9q2m7v5b8n1c4z6l0j2h5g8f1d4s7"
USER_HEADERS = (*HEADERS, ("cookie", "; ".join((*COOKIES[:-1], SESSION))))
HTTP2_HEADERS = (*HEADERS, *(("cookie", cookie) for cookie in COOKIES))
PATH = "/blog/how-we-bake-our-bread/"
