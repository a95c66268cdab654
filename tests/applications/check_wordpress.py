"""WordPress from Debian, with MariaDB and the web server of PHP."""

import getpass
import html
import os
import shutil
import socket

from stage import Visitor, claim, is_listening

CONFIG = """<?php
define('DB_NAME', 'wordpress'); define('DB_USER', 'root'); define('DB_PASSWORD', '');
define('DB_HOST', 'localhost:{folder}/db.sock');
define('WP_HOME', 'http://{site}'); define('WP_SITEURL', WP_HOME);
define('VHP_VARNISH_IP', '{site}');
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
wp_create_user('ben', 'secret', 'ben@example.com');
foreach (['comments_notify', 'moderation_notify'] as $option) { update_option($option, 0); }
$wp_rewrite->set_permalink_structure('/%postname%/');
$wp_rewrite->flush_rules(false);
wp_insert_post(['post_title' => 'Other', 'post_status' => 'publish', 'post_type' => 'page']);
wp_insert_post(['post_title' => 'Locked', 'post_status' => 'publish', 'post_content' => 'The treasure',
                'post_password' => 'sesame']);
if (is_dir(WP_PLUGIN_DIR . '/purge')) { update_option('active_plugins', ['purge/varnish-http-purge.php']); }
"""
POST = "/hello-world/"


def start(stage, plugin):
    data, user, path = f"--datadir={stage.folder}/db", f"--user={getpass.getuser()}", f"{stage.folder}/db.sock"
    stage.run("mariadb-install-db", "--no-defaults", data, user, "--skip-test-db")
    stage.start("mariadbd", "--no-defaults", data, user, f"--socket={path}", "--skip-networking", "--skip-grant-tables")
    stage.wait_until("MariaDB runs", lambda: is_listening(path, socket.AF_UNIX))
    stage.run("mariadb", "--no-defaults", f"--socket={path}", "-e", "create database wordpress")
    stage.start_cdn("wordpress")
    root = stage.folder / "wordpress"
    stage.run("cp", "-rL", "/usr/share/wordpress", root)
    (root / "wp-config.php").write_text(CONFIG.format(folder=stage.folder, site=stage.site))
    if plugin:
        shutil.copytree(plugin, root / "wp-content/plugins/purge")
    stage.run("php", "-r", INSTALL)
    stage.serve("php", "-S", f"127.0.0.1:{stage.port}", "-t", root, PHP_CLI_SERVER_WORKERS="4")


def log_in(stage, name):
    user = Visitor(stage)
    user.send("/wp-login.php")
    user.send("/wp-login.php", {"log": name, "pwd": "secret"})
    return user


def check_personal(stage, what, visitor, target, text, *others):
    """The visitor comes first to an empty cache, and again when the public page is cached."""
    stage.run(stage.meridian, "purge", target, "--wait", "effective", "--timeout", "60s")
    own = visitor.visit_all(target)
    strangers = [page for other in [Visitor(stage), Visitor(stage), *others] for page in other.visit_all(target)]
    own += visitor.visit_all(target)
    claim(f"{what} get their own page", all(text in page.text for page in own), own)
    claim("and no one else does", all(page.status == 200 and text not in page.text for page in strangers), strangers)


def check(stage):
    plugin = os.environ.get("WORDPRESS_PLUGIN")
    start(stage, plugin)
    stage.check_cached("/", POST, "/other/")
    anna, ben = log_in(stage, "anna"), log_in(stage, "ben")
    check_personal(stage, "logged-in users", anna, POST, "Logged in as anna", ben)
    style = [anna.send("/wp-includes/css/dashicons.min.css", address=stage.edges[0]) for _ in range(2)][1]
    claim("their styles do not bypass the cache", "bypass" not in style.headers["cache-status"], style)

    carl = Visitor(stage)
    comment = {"comment_post_ID": 1, "author": "Carl", "email": "carl@example.com", "comment": "Not approved yet"}
    carl.send("/wp-comments-post.php", comment | {"wp-comment-cookies-consent": "yes"})
    check_personal(stage, "commenters", carl, POST, "Not approved yet", ben)

    reader = Visitor(stage)
    reader.send("/wp-login.php?action=postpass", {"post_password": "sesame"})
    check_personal(stage, "readers of a protected post", reader, "/locked/", "The treasure", carl)

    stage.check_cached(POST, "/other/")
    nonce = html.unescape(anna.send("/wp-admin/admin-ajax.php?action=rest-nonce").text)
    saved = anna.send("/wp-json/wp/v2/posts/1", {"content": "Second edition"}, headers={"X-WP-Nonce": nonce})
    claim("the editor saves a post", saved.status == 200, saved)
    if not plugin:
        for target, style in [(POST, "default"), ("/", "default"), ("/wp-json/wp/v2/posts/.*", "regex")]:
            Visitor(stage).send(target, method="PURGE", headers={"X-Purge-Method": style})
    stage.check_update(POST, "Second edition", "/other/")
    stage.check_preset("wordpress")
