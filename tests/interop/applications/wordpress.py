"""Copies of Debian's WordPress, and the MariaDB server that they need."""

import getpass
import pathlib
import socket

from stage import Stage
from support import is_listening

CONFIG = """<?php
define('DB_NAME', 'wordpress'); define('DB_USER', 'root'); define('DB_PASSWORD', '');
define('DB_HOST', 'localhost:{folder}/db.sock');
{settings}
define('WP_SITEURL', WP_HOME);
define('DISABLE_WP_CRON', true); define('WP_HTTP_BLOCK_EXTERNAL', true);
$table_prefix = 'wp_';
defined('ABSPATH') || define('ABSPATH', __DIR__ . '/');
require_once ABSPATH . 'wp-settings.php';
"""
INSTALL = """
define('WP_INSTALLING', true);
function wp_new_blog_notification() {}
require 'wordpress/wp-load.php';
require ABSPATH . 'wp-admin/includes/upgrade.php';
wp_install('Blog', 'anna', 'anna@example.com', false, '', 'secret');
$wp_rewrite->set_permalink_structure('/%postname%/');
$wp_rewrite->flush_rules(false);
"""


def start_mariadb(stage: Stage, statements: str) -> None:
    """It listens only on `db.sock` in the folder of the stage, and root has no password."""
    path = f"{stage.folder}/db.sock"
    # A server that starts deletes the temporary tables in its `tmpdir`, also those of another.
    folders = [f"--datadir={stage.folder}/db", f"--tmpdir={stage.folder}"]
    options = ["--no-defaults", *folders, f"--user={getpass.getuser()}"]
    stage.run("mariadb-install-db", *options, "--skip-test-db", "--auth-root-authentication-method=normal")
    stage.start("mariadbd", *options, f"--socket={path}", "--skip-networking")
    stage.wait_until("MariaDB runs", lambda: is_listening(path, socket.AF_UNIX))
    stage.run("mariadb", "--no-defaults", f"--socket={path}", "--user=root", "-e", statements)


def install_wordpress(stage: Stage, settings: str, plugin: str, setup: str) -> pathlib.Path:
    """Returns its folder. The texts are PHP: `settings` defines `WP_HOME`, and `setup` runs once in the new blog."""
    start_mariadb(stage, "create database wordpress")
    root = stage.folder / "wordpress"
    stage.run("cp", "-rL", "--preserve=timestamps", "/usr/share/wordpress", root)
    (root / "wp-config.php").write_text(CONFIG.format(folder=stage.folder, settings=settings))
    (root / "wp-content/mu-plugins").mkdir(exist_ok=True)
    stage.run("php", "-r", INSTALL + setup)
    (root / "wp-content/mu-plugins/plugin.php").write_text(plugin)
    return root
