"""A new Wagtail project with its HTTP purge backend."""

import re

from stage import Visitor, claim

SETTINGS = """
INSTALLED_APPS += ["wagtail.contrib.frontend_cache"]
WAGTAILFRONTENDCACHE = {{
    "cdn": {{"BACKEND": "wagtail.contrib.frontend_cache.backends.HTTPBackend", "LOCATION": "http://{site}"}},
}}
"""
PAGES = """
from django.contrib.auth.models import User
from home.models import HomePage
from wagtail.models import PageViewRestriction, Site
Site.objects.update(hostname="127.0.0.1", port={port})
User.objects.create_superuser("anna", password="secret")
for title in ["News", "Other", "Locked"]:
    page = HomePage.objects.first().add_child(instance=HomePage(title=title))
PageViewRestriction.objects.create(page=page, restriction_type="password", password="sesame")
"""


def submit(visitor, target, form):
    page = visitor.send(target)
    token = re.search(r'name="csrfmiddlewaretoken" value="(.*?)"', page.text)[1]
    action = re.search(r'<form action="(/_util/.*?)"', page.text)
    origin = {"Origin": f"http://{visitor.stage.site}"}
    return visitor.send(action[1] if action else target, form | {"csrfmiddlewaretoken": token}, headers=origin)


def check(stage):
    tools = stage.packages / "python/bin"
    manage = [tools / "python", "manage.py"]
    stage.start_cdn("django")
    stage.run(tools / "wagtail", "start", "blog", ".")
    with (stage.folder / "blog/settings/base.py").open("a") as settings:
        settings.write(SETTINGS.format(site=stage.site))
    stage.run(*manage, "migrate")
    stage.run(*manage, "shell", "-c", PAGES.format(port=stage.site.split(":")[1]))
    stage.serve(*manage, "runserver", "--noreload", f"127.0.0.1:{stage.port}")
    stage.check_cached("/", "/news/", "/other/")

    anna, reader = Visitor(stage), Visitor(stage)
    submit(anna, "/admin/login/", {"username": "anna", "password": "secret"})
    submit(reader, "/locked/", {"password": "sesame", "return_url": "/locked/"})
    rows = [
        ("editors", anna, "/news/", "wagtail-userbar"),
        ("readers with the password", reader, "/locked/", "Welcome"),
    ]
    for what, visitor, target, text in rows:
        own, others = visitor.visit_all(target), Visitor(stage).visit_all(target)
        claim(f"{what} get their own page", all(text in page.text for page in own), own)
        claim("and no one else does", all(page.status == 200 and text not in page.text for page in others), others)

    saved = submit(anna, "/admin/pages/4/edit/", {
        "title": "Second edition", "slug": "news", "action-publish": "action-publish",
        "comments-TOTAL_FORMS": 0, "comments-INITIAL_FORMS": 0,
    })
    claim("the editor publishes a page", saved.status == 302, saved)
    stage.check_update("/news/", "Second edition", "/other/")
    stage.check_preset("django")
