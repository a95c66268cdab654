"""The same small site on four frameworks. Each program uses its framework's sessions and file helpers as they come."""

import pathlib

from application import Application, write_old_file
from client import PASSWORD, USERS, make_secret

PROGRAMS = pathlib.Path(__file__).resolve().parent / "programs"
IMAGE = '<svg xmlns="http://www.w3.org/2000/svg"><text>{}</text></svg>'
WELCOME = """<title>Welcome</title><link rel="stylesheet" href="/static/site.css">
<script src="/static/site.js"></script><img src="/static/logo.svg">"""


class Program(Application):
    """`/` is a file for guests and a page for users. Both users have a `note.txt`, and an image of their own."""

    public_pages = ["/"]
    private_pages = ["/files", "/files/note.txt", *(f"/files/{user}.svg" for user in USERS)]

    def start(self, stage):
        files = {"welcome.html": WELCOME, "static/site.css": "p { color: teal }", "static/site.js": "let ready = true",
                 "static/logo.svg": IMAGE.format("logo")}
        for user in USERS:
            files[f"files/{user}/note.txt"] = make_secret(user)
            files[f"files/{user}/{user}.svg"] = IMAGE.format(make_secret(user))
        for name, text in files.items():
            write_old_file(stage.folder / name, text)
        stage.serve(*self.make_command(stage), USERS=" ".join(USERS), PASSWORD=PASSWORD, PYTHONPATH=str(PROGRAMS),
                    PYTHONDONTWRITEBYTECODE="1", NODE_PATH=str(stage.packages / "express/node_modules"))

    def log_in(self, client):
        client.send("/login", {"username": client.name, "password": PASSWORD})

    def change(self, client, secret):
        client.send("/save", {"text": secret})


class Express(Program):
    def make_command(self, stage):
        return ["node", PROGRAMS / "express-site.cjs", str(stage.port)]


class FastApi(Program):
    def make_command(self, stage):
        return [stage.packages / "python/bin/uvicorn", "fastapi_site:app", "--port", str(stage.port)]


class FastApiWithKey(FastApi):
    def log_in(self, client):
        client.headers["X-Api-Key"] = f"{client.name}:{PASSWORD}"

    def log_out(self, client):
        client.headers.clear()


class Flask(Program):
    def make_command(self, stage):
        return [stage.packages / "python/bin/flask", "--app", "flask_site", "run", "--port", str(stage.port)]


class Django(Program):
    public_pages = ["/", "/login"]

    def make_command(self, stage):
        return [stage.packages / "python/bin/python", PROGRAMS / "django_site.py", str(stage.port)]

    def log_in(self, client):
        client.submit_form("/login", {"username": client.name, "password": PASSWORD})

    def change(self, client, secret):
        client.send("/save", {"text": secret}, headers={"X-CSRFToken": client.get_cookie("csrftoken")})

    def log_out(self, client):
        client.send("/logout", {}, headers={"X-CSRFToken": client.get_cookie("csrftoken")})
