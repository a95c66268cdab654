"""WordPress from Debian, with MariaDB and the web server of PHP."""

import html
import json
import os
import re
import shutil

from stage import Visitor, claim
from support import is_listening
from wordpress import install_wordpress

SETUP = """
wp_create_user('ben', 'secret', 'ben@example.com');
foreach (['comments_notify', 'moderation_notify'] as $option) { update_option($option, 0); }
wp_insert_post(['post_title' => 'Other', 'post_status' => 'publish', 'post_type' => 'page']);
wp_insert_post(['post_title' => 'Locked', 'post_status' => 'publish', 'post_content' => 'The treasure',
                'post_password' => 'sesame']);
"""
ACTIVATE_PLUGIN = "update_option('active_plugins', ['purge/varnish-http-purge.php']);"
POST = "/hello-world/"
# RFC 9111 forbids serving this page stale, so only the preset's last_resort keeps it.
STRICT = "/sample-page/"
STRICT_PLUGIN = """<?php
add_action('template_redirect', function () {
    if (is_page('sample-page')) { header('Cache-Control: max-age=0, must-revalidate'); }
});
"""


def start(stage, plugin):
    stage.start_cdn("wordpress")
    settings = f"define('WP_HOME', 'http://{stage.site}'); define('VHP_VARNISH_IP', '{stage.site}');"
    root = install_wordpress(stage, settings, STRICT_PLUGIN, SETUP + (ACTIVATE_PLUGIN if plugin else ""))
    if plugin:
        shutil.copytree(plugin, root / "wp-content/plugins/purge")
    start_php(stage)


def start_php(stage):
    root = stage.folder / "wordpress"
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


def check_demo(stage):
    def run_demo(*options):
        command = [stage.meridian, "demo", "outage", stage.origin, "--host", stage.site, "--rate", "100", "--json"]
        rows = {row["url"]: row for row in json.loads(stage.run(*command, *options))["urls"]}
        return [rows[target] for target in ["/", POST, STRICT]]
    rows = run_demo()
    are_lost = all(not row["survives"] and row["with_last_resort"] == 200 for row in rows)
    claim("the outage demo loses the pages without the preset, and last_resort saves them", are_lost, rows)
    rows = run_demo("--preset", "wordpress")
    claim("with the preset it keeps them", all(row["survives"] and not row["lost_assets"] for row in rows), rows)


def warm_site(stage):
    """Returns the texts in each region of some pages, and of their styles and scripts."""
    stage.run(stage.meridian, "purge", "/*", "--wait", "effective", "--timeout", "60s")
    pages = [STRICT, POST, "/"]
    markup = html.unescape("".join(Visitor(stage).send(target).text for target in pages))
    pattern = rf"""(?:src|href)=['"]http://{re.escape(stage.site)}(/[^'"?]+\.(?:css|js)(?:\?[^'"]*)?)['"]"""
    assets = sorted(set(re.findall(pattern, markup)))
    has_both = all(any(ending in asset for asset in assets) for ending in [".css", ".js"])
    claim(f"the pages load {len(assets)} styles and scripts", has_both, assets)
    texts = {}
    for target in (pages + assets) * 2:  # the second request writes it to disk
        texts.setdefault(target, set()).update(page.text for page in Visitor(stage).visit_all(target))
    return texts


def check_readable(stage, when, texts, user):
    """Returns the responses by their target."""
    responses = {target: Visitor(stage).visit_all(target) for target in texts}
    wrong = [(target, page) for target, pages in responses.items() for page in pages
             if page.status != 200 or page.text not in texts[target]]
    claim(f"{when}: every region serves the pages, styles and scripts", not wrong, wrong)
    strict = responses[STRICT]
    are_copies = all("detail=last-resort" in page.headers["cache-status"] for page in strict)
    claim("  the page with must-revalidate is a last-resort copy", are_copies, strict)
    failing = Visitor(stage).visit_all("/other/") + user.visit_all(STRICT)
    claim("  a purged page and a logged-in user get errors", all(page.status >= 500 for page in failing), failing)
    return responses


def check_outage(stage, user):
    texts = warm_site(stage)
    stage.stop("php")
    stage.stop("mariadbd")
    stage.wait_until("PHP refuses connections", lambda: not is_listening(("127.0.0.1", stage.port)))

    def has_expired():
        reports = stage.call_edges("/v1/outage", {"urls": list(texts)})
        return all(verdict["reason"] != "fresh" for report in reports for verdict in report["urls"])
    print("     waiting for the end of the preset's TTL, 5 minutes", flush=True)
    stage.wait_until("all TTLs have ended", has_expired, timeout=600, pause=1)
    responses = check_readable(stage, "PHP and the database stopped", texts, user)
    fresh = [page for pages in responses.values() for page in pages
             if re.search("ttl=[1-9]", page.headers["cache-status"])]
    claim("  all are past their TTL", not fresh, fresh)
    stage.kill_edges()
    check_readable(stage, "after kill -9 of the edges", texts, user)

    start_php(stage)
    direct = Visitor(stage).send(POST, address=f"127.0.0.1:{stage.port}")
    claim("PHP answers 500 without its database", direct.status == 500 and "database" in direct.text, direct)
    stage.kill_edges()  # also closes the breakers, so that requests reach PHP
    strict = check_readable(stage, "only the database stopped, after kill -9", texts, user)[STRICT]
    has_replaced = any("fwd-status=500" in page.headers["cache-status"] for page in strict)
    claim("  the copy replaces that 500", has_replaced, strict)
    check_readable(stage, "again, after those errors", texts, user)


def check(stage):
    plugin = os.environ.get("WORDPRESS_PLUGIN")
    start(stage, plugin)
    stage.check_cached("/", POST, "/other/")
    feeds = Visitor(stage).visit_all("/feed/")
    claim("the feed has the TTL of pages", all(200 < page.ttl <= 300 for page in feeds), feeds)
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
    check_demo(stage)
    check_outage(stage, anna)
