"""Unmodified applications. Their settings create the users and keep them on loopback; none is about caching."""

import base64
import contextlib
import hashlib
import json
import os
import sqlite3

from apache import serve_php
from application import Application, write_old_file
from client import PASSWORD, USERS, Client, make_secret

JSON = {"Content-Type": "application/json"}


def make_basic_auth(user):
    return {"Authorization": "Basic " + base64.b64encode(f"{user}:{PASSWORD}".encode()).decode()}


class Jupyter(Application):
    """It has one account, so each user has a session of her own, but may read all files."""

    private_pages = ["/", "/api/contents", *(f"/{route}/{user}.txt" for route in ["files", "api/contents"]
                                             for user in USERS)]

    def start(self, stage):
        for user in USERS:
            write_old_file(stage.folder / f"files/{user}.txt", make_secret(user))
        as_root = ["--allow-root"] if os.geteuid() == 0 else []
        stage.serve(stage.packages / "python/bin/jupyter-server", "--ip=127.0.0.1", f"--port={stage.port}", *as_root,
                    "--ServerApp.root_dir=files", JUPYTER_TOKEN=PASSWORD, HOME=str(stage.folder))

    def change(self, client, secret):
        file = json.dumps({"type": "file", "format": "text", "content": secret})
        client.send(f"/api/contents/{client.name}.txt", file, "PUT", JSON | {"X-XSRFToken": client.get_cookie("_xsrf")})

    def log_out(self, client):
        client.send("/logout")


class JupyterAtLocalhost(Jupyter):
    """The cookie is named after the `Host`, so the login only works if that is the same for GET and POST."""

    host = "localhost"


class Datasette(Application):
    """Each user has a table, and a canned query that changes it."""

    public_pages = ["/-/login", "/"]
    private_pages = ["/notes", *(f"/notes/{user}{suffix}" for user in USERS for suffix in ["", ".json"])]

    def start(self, stage):
        digest = base64.b64encode(hashlib.pbkdf2_hmac("sha256", PASSWORD.encode(), b"salt", 1)).decode()
        passwords = {f"{user}_password_hash": f"pbkdf2_sha256$1$salt${digest}" for user in USERS}
        notes = {"allow": {"id": USERS}, "tables": {}, "queries": {}}
        with contextlib.closing(sqlite3.connect(stage.folder / "notes.db")) as database:
            for user in USERS:
                database.execute(f"create table {user} as select '{make_secret(user)}' as text")
                only_owner = {"allow": {"id": user}}
                notes["tables"][user] = only_owner
                update = {"sql": f"update {user} set text = :text", "write": True}
                notes["queries"][f"save_{user}"] = only_owner | update
        metadata = {"plugins": {"datasette-auth-passwords": passwords}, "databases": {"notes": notes}}
        (stage.folder / "metadata.json").write_text(json.dumps(metadata))
        stage.serve(stage.packages / "python/bin/datasette", "notes.db", "-m", "metadata.json", "-p", str(stage.port))

    def log_in(self, client):
        client.submit_form("/-/login", {"username": client.name, "password": PASSWORD})

    def change(self, client, secret):
        client.submit_form(f"/notes/save_{client.name}", {"text": secret})

    def log_out(self, client):
        client.submit_form("/-/logout", {})


class DokuWiki(Application):
    """Each user has a namespace with a page and an attachment."""

    public_pages = ["/doku.php?id=start"]
    more_pages = ["/doku.php?id=start&do=recent", "/doku.php?id=start&do=login"]
    private_pages = ["/doku.php?id=start&do=index", *(f"/doku.php?id={user}:note" for user in USERS),
                     *(f"/lib/exe/fetch.php?media={user}:scan.pdf" for user in USERS)]

    def start(self, stage):
        digest = hashlib.md5(PASSWORD.encode()).hexdigest()
        files = {
            "prepend.php": f"<?php define('DOKU_CONF', '{stage.folder}/conf/');",
            "conf/local.php": f"""<?php $conf['savedir'] = '{stage.folder}/data'; $conf['useacl'] = 1;
                $conf['sneaky_index'] = 1; $conf['updatecheck'] = 0; $conf['dnslookups'] = 0;""",
            "conf/users.auth.php": "".join(f"{user}:{digest}:{user}:{user}@example.com:user\n" for user in USERS),
            "conf/acl.auth.php": "* @ALL 1\n" + "".join(f"{user}:* @ALL 0\n{user}:* {user} 16\n" for user in USERS),
            "data/pages/start.txt": "Welcome",
        }
        for user in USERS:
            files[f"data/pages/{user}/note.txt"] = files[f"data/media/{user}/scan.pdf"] = make_secret(user)
        for name, text in files.items():
            write_old_file(stage.folder / name, text)
        for name in ["attic", "cache", "index", "locks", "log", "media_attic", "media_meta", "meta", "tmp"]:
            (stage.folder / "data" / name).mkdir()
        serve_php(stage, "/usr/share/dokuwiki", f"php_admin_value auto_prepend_file {stage.folder}/prepend.php")

    def log_in(self, client):
        client.submit_form("/doku.php?id=start&do=login", {"do": "login", "u": client.name, "p": PASSWORD})

    def change(self, client, secret):
        page = f"/doku.php?id={client.name}:note"
        client.submit_form(f"{page}&do=edit", {"do": "save", "wikitext": secret}, page)

    def log_out(self, client):
        client.submit_form("/doku.php?id=start&do=profile", {"do": "logout"}, "/doku.php?id=start")


GITEA_SETTINGS = """
I_AM_BEING_UNSAFE_RUNNING_AS_ROOT = {is_root}
[server]
HTTP_ADDR = 127.0.0.1
HTTP_PORT = {port}
PUBLIC_URL_DETECTION = auto
DISABLE_SSH = true
OFFLINE_MODE = true
[database]
DB_TYPE = sqlite3
[security]
INSTALL_LOCK = true
[ui.notification]
; The relay forwards only responses that end.
EVENT_SOURCE_UPDATE_TIME = -1
[cron.update_checker]
ENABLED = false
"""


class Gitea(Application):
    """Each user has a private repository."""

    public_pages = ["/user/login", "/"]
    more_pages = ["/explore/users"]
    private_pages = ["/explore/repos", *(f"/{user}/notes/{route}/branch/main/note.txt" for route in ["src", "raw"]
                                         for user in USERS)]

    def start(self, stage):
        settings = GITEA_SETTINGS.format(is_root=os.geteuid() == 0, port=stage.port)
        (stage.folder / "app.ini").write_text(settings)
        gitea = [stage.packages / "gitea/bin/gitea", "--work-path", stage.folder, "--config", stage.folder / "app.ini"]
        variables = {"HOME": str(stage.folder), "PATH": f"{stage.packages}/gitea/bin:{os.environ['PATH']}"}
        stage.serve(*gitea, "web", **variables)
        for user in USERS:
            stage.run(*gitea, "admin", "user", "create", "--username", user, "--password", PASSWORD,
                      "--email", f"{user}@example.com", "--must-change-password=false", **variables)
            owner = Client(user, stage.origin)
            owner.headers = JSON | make_basic_auth(user)
            owner.send("/api/v1/user/repos", json.dumps({"name": "notes", "private": True, "auto_init": True}))
            file = {"content": base64.b64encode(make_secret(user).encode()).decode()}
            owner.send(f"/api/v1/repos/{user}/notes/contents/note.txt", json.dumps(file))

    def log_in(self, client):
        client.submit_form("/user/login", {"user_name": client.name, "password": PASSWORD})

    def change(self, client, secret):
        fields = {"content": secret, "tree_path": "note.txt", "commit_choice": "direct"}
        client.submit_form(f"/{client.name}/notes/_edit/main/note.txt", fields)

    def log_out(self, client):
        client.submit_form("/user/settings", {}, "/user/logout")


CONTACT = "BEGIN:VCARD\r\nVERSION:3.0\r\nUID:note\r\nFN:{}\r\nN:;;;;\r\nEND:VCARD\r\n"


class Radicale(Application):
    """Each user has an address book, and sends basic auth with every request."""

    public_pages = ["/.web/"]
    private_pages = ["/", *(f"/{user}/book/{item}" for user in USERS for item in ["", "note.vcf"])]

    def start(self, stage):
        (stage.folder / "users").write_text("".join(f"{user}:{PASSWORD}\n" for user in USERS))
        for user in USERS:
            book = stage.folder / f"data/collection-root/{user}/book"
            write_old_file(book / ".Radicale.props", json.dumps({"tag": "VADDRESSBOOK"}))
            write_old_file(book / "note.vcf", CONTACT.format(make_secret(user)))
        stage.serve(stage.packages / "python/bin/radicale", "--config", "", "--hosts", f"127.0.0.1:{stage.port}",
                    "--storage-filesystem-folder", "data", "--auth-type", "htpasswd", "--auth-delay", "0",
                    "--auth-htpasswd-filename", "users", "--auth-htpasswd-encryption", "plain")

    def log_in(self, client):
        client.headers = make_basic_auth(client.name)

    def read(self, client, target):
        client.send(target, method="PROPFIND" if target == "/" else "GET", headers={"Depth": "1"})

    def change(self, client, secret):
        client.send(f"/{client.name}/book/note.vcf", CONTACT.format(secret), "PUT", {"Content-Type": "text/vcard"})

    def log_out(self, client):
        client.headers.clear()
