"""WordPress, phpMyAdmin and Roundcube from Debian's packages. Their first page starts a session for every guest."""

import contextlib
import getpass
import grp
import os
import pathlib
import sqlite3

from apache import drop_root, serve_php
from application import Application, write_old_file
from client import PASSWORD, USERS, Client, make_secret
from stage import Stage
from support import free_port, is_listening
from wordpress import install_wordpress, start_mariadb

NOTE_IDS = {user: 100 + number for number, user in enumerate(USERS)}
AUTHOR = """
$author = wp_insert_user(['user_login' => '{user}', 'user_pass' => '{password}', 'role' => 'author']);
wp_insert_post(['import_id' => {note}, 'post_author' => $author, 'post_title' => 'Note {note}',
                'post_status' => 'private', 'post_content' => '{secret}']);
"""


class WordPress(Application):
    """A plugin starts a PHP session, as many shops and forms do. Each user has a private post."""

    plugin = "<?php add_action('init', fn () => session_start());"
    public_pages = ["/", "/hello-world/"]
    more_pages = ["/sample-page/"]
    private_pages = ["/wp-admin/profile.php", *(f"/note-{note}/" for note in NOTE_IDS.values())]

    def start(self, stage: Stage) -> None:
        # Each cache has its own port.
        home = f"define('WP_HOME', 'http://' . ($_SERVER['HTTP_HOST'] ?? '127.0.0.1:{stage.port}'));"
        authors = "".join(AUTHOR.format(user=user, password=PASSWORD, note=note, secret=make_secret(user))
                          for user, note in NOTE_IDS.items())
        # Until an administrator has visited, each admin page would test the compression.
        setup = authors + "update_site_option('can_compress_scripts', 0);"
        root = install_wordpress(stage, home, self.plugin, setup)
        serve_php(stage, root, "FallbackResource /index.php")

    def log_in(self, client: Client) -> None:
        client.submit_form("/wp-login.php", {"log": client.name, "pwd": PASSWORD})

    def change(self, client: Client, secret: str) -> None:
        nonce = client.send("/wp-admin/admin-ajax.php?action=rest-nonce").page.text
        client.send(f"/wp-json/wp/v2/posts/{NOTE_IDS[client.name]}", {"content": secret}, headers={"X-WP-Nonce": nonce})

    def log_out(self, client: Client) -> None:
        client.send("/wp-login.php?action=logout", {"_wpnonce": client.find_latest(r"action=logout.*?_wpnonce=(\w+)")})


class PlainWordPress(WordPress):
    """Without a session, its public pages have no caching headers."""

    plugin = "<?php"


DATABASE = """
create database {user}; create table {user}.note (id int primary key, text text) select 1 as id, '{secret}' as text;
grant all on {user}.* to {user}@localhost identified by '{password}';
"""


class PhpMyAdmin(Application):
    """Each user has a database."""

    public_pages = ["/"]
    private_pages = [f"/index.php?route={route}&db={user}" for user in USERS
                     for route in ["/database/structure", "/sql&table=note"]]
    token_pattern = r'token:"(\w+)"'

    def start(self, stage: Stage) -> None:
        databases = (DATABASE.format(user=user, password=PASSWORD, secret=make_secret(user)) for user in USERS)
        start_mariadb(stage, "".join(databases))
        root = stage.folder / "phpmyadmin"
        stage.run("cp", "-rL", "--preserve=timestamps", "/usr/share/phpmyadmin", root)
        paths = root / "libraries/vendor_config.php"
        paths.write_text(paths.read_text().replace("/etc/phpmyadmin", str(stage.folder)))
        (stage.folder / "config.inc.php").write_text(f"""<?php $cfg['blowfish_secret'] = str_repeat('x', 32);
            $cfg['Servers'][1]['socket'] = '{stage.folder}/db.sock'; $cfg['TempDir'] = '{stage.folder}/tmp';""")
        serve_php(stage, root)

    def log_in(self, client: Client) -> None:
        client.submit_form("/", {"pma_username": client.name, "pma_password": PASSWORD}, "/index.php?route=/")

    def change(self, client: Client, secret: str) -> None:
        fields = {"db": client.name, "sql_query": f"update note set text = '{secret}'"}
        client.send("/index.php?route=/import", fields | {"token": client.find_latest(self.token_pattern)})

    def log_out(self, client: Client) -> None:
        client.send("/index.php?route=/logout", {"token": client.find_latest(self.token_pattern)})


DOVECOT = """
protocols = imap
listen = 127.0.0.1
ssl = no
base_dir = {folder}/dovecot
state_dir = {folder}/dovecot
log_path = {folder}/dovecot.log
mail_location = maildir:{folder}/mail/%u
default_login_user = {user}
default_internal_user = {user}
default_internal_group = {group}
passdb {{
    driver = static
    args = password={password}
}}
service anvil {{
    chroot =
}}
service imap-login {{
    chroot =
    inet_listener imap {{
        port = {port}
    }}
}}
"""
ROUNDCUBE = """<?php
$config['db_dsnw'] = 'sqlite:///{folder}/roundcube.db'; $config['imap_host'] = '127.0.0.1:{port}';
$config['temp_dir'] = $config['log_dir'] = '{folder}';
"""


class Roundcube(Application):
    """Each user has a message in Dovecot. The URLs are the same for both."""

    public_pages = ["/"]
    private_pages = ["/?_task=mail&_action=show&_mbox=INBOX&_uid=1", "/?_task=settings&_action=identities"]
    token_pattern = r'"request_token":"(\w+)"'

    def start(self, stage: Stage) -> None:
        port = free_port()
        for user in USERS:
            message = f"From: anna@example.com\nTo: {user}@example.com\nSubject: Note\n\n{make_secret(user)}\n"
            write_old_file(stage.folder / f"mail/{user}/new/1", message)
        write_old_file(stage.folder / "config/config.inc.php", ROUNDCUBE.format(folder=stage.folder, port=port))
        (stage.folder / "config/defaults.inc.php").symlink_to("/etc/roundcube/defaults.inc.php")
        # Roundcube would create its tables in the first request, and fail another one that comes meanwhile.
        with contextlib.closing(sqlite3.connect(stage.folder / "roundcube.db")) as database:
            database.execute("PRAGMA journal_mode = WAL")
            database.executescript(pathlib.Path("/usr/share/roundcube/SQL/sqlite.initial.sql").read_text())
        prefix = drop_root(stage)
        user, group = ("nobody", "nogroup") if prefix else (getpass.getuser(), grp.getgrgid(os.getegid()).gr_name)
        config = DOVECOT.format(folder=stage.folder, user=user, group=group, password=PASSWORD, port=port)
        (stage.folder / "dovecot.conf").write_text(config)
        stage.start(*prefix, "dovecot", "-F", "-c", stage.folder / "dovecot.conf")
        stage.wait_until("Dovecot runs", lambda: is_listening(("127.0.0.1", port)))
        serve_php(stage, "/var/lib/roundcube/public_html", f"SetEnv ROUNDCUBE_CONFIG_DIR {stage.folder}/config")

    def log_in(self, client: Client) -> None:
        client.submit_form("/", {"_user": client.name, "_pass": PASSWORD}, "/?_task=login")

    def change(self, client: Client, secret: str) -> None:
        fields = {"_name": secret, "_email": f"{client.name}@example.com"}
        client.submit_form("/?_task=settings&_action=add-identity", fields, "/")

    def log_out(self, client: Client) -> None:
        client.send("/?_task=logout", {"_token": client.find_latest(self.token_pattern)})
