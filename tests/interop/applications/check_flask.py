"""Flask's `send_file`, in an application that gives each new visitor a cookie, also with a 304.

It is an analytics cookie: any other may be a login, so the file would not be cached.
"""

from stage import Visitor, claim

APPLICATION = """
import uuid
from flask import Flask, request, send_file

app = Flask(__name__)

@app.get("/")
def send_index():
    return send_file("index.html")

@app.after_request
def set_cookie(response):
    if "_ga" not in request.cookies:
        response.set_cookie("_ga", uuid.uuid4().hex)
    return response
"""


def check(stage):
    (stage.folder / "app.py").write_text(APPLICATION)
    (stage.folder / "index.html").write_text("Welcome")
    stage.serve(stage.packages / "python/bin/flask", "run", "--host", "127.0.0.1", "--port", str(stage.port))
    stage.start_cluster(stage.origin, "--shield", "iad")
    returning = Visitor(stage, _ga="known")
    etag = returning.visit_all("/")[0].headers["etag"]

    for headers, want in [({}, (200, "Welcome")), ({"If-None-Match": etag}, (304, ""))]:
        pages = [Visitor(stage).send("/", address=edge, headers=headers) for edge in stage.edges * 2]
        claim(f"new visitors get a {want[0]}", all((page.status, page.text) == want for page in pages), pages)
        cookies = {page.headers["set-cookie"] for page in pages} - {None}
        claim("and each gets its own cookie", len(cookies) == len(pages), pages)

    pages = returning.visit_all("/")
    claim("a returning visitor keeps its cookie", returning.cookies == {"_ga": "known"}, pages)
    claim("and the file is still cached", all("fwd-status=304" in str(page.headers) for page in pages), pages)
