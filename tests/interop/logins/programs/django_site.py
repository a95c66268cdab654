"""The site of frameworks.py on Django, with its users, login views, CSRF check and `serve`."""

import os
import sys
from pathlib import Path

import django
from django.conf import settings
from django.contrib.auth import get_user_model
from django.contrib.auth.decorators import login_required
from django.core.management import call_command
from django.http import HttpResponse, JsonResponse
from django.shortcuts import redirect
from django.urls import path
from django.views.static import serve

LOGIN_FORM = '<title>Log in</title><form method="post">{% csrf_token %}{{ form }}</form>'

settings.configure(
    SECRET_KEY="test",
    ALLOWED_HOSTS=["127.0.0.1"],
    ROOT_URLCONF=__name__,
    INSTALLED_APPS=["django.contrib.auth", "django.contrib.contenttypes", "django.contrib.sessions"],
    MIDDLEWARE=[
        "django.contrib.sessions.middleware.SessionMiddleware",
        "django.middleware.common.CommonMiddleware",
        "django.middleware.csrf.CsrfViewMiddleware",
        "django.contrib.auth.middleware.AuthenticationMiddleware",
    ],
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "site.db"}},
    TEMPLATES=[{
        "BACKEND": "django.template.backends.django.DjangoTemplates",
        "OPTIONS": {"loaders": [("django.template.loaders.locmem.Loader", {"registration/login.html": LOGIN_FORM})]},
    }],
    PASSWORD_HASHERS=["django.contrib.auth.hashers.MD5PasswordHasher"],  # the default takes a second for each login
    LOGIN_URL="/login",
    LOGIN_REDIRECT_URL="/",
    LOGOUT_REDIRECT_URL="/",
)
django.setup()

from django.contrib.auth.views import LoginView, LogoutView  # noqa: E402 - they need the models


def show_home(request):
    if request.user.is_authenticated:
        return HttpResponse(f"Hello {request.user}")
    return serve(request, "welcome.html", ".")


@login_required
def list_files(request):
    return JsonResponse({"files": sorted(os.listdir(f"files/{request.user}"))})


@login_required
def read_file(request, name):
    return serve(request, name, f"files/{request.user}")


@login_required
def save_note(request):
    Path(f"files/{request.user}/note.txt").write_text(request.POST["text"])
    return redirect("/files")


urlpatterns = [
    path("", show_home),
    path("login", LoginView.as_view()),
    path("logout", LogoutView.as_view()),
    path("files", list_files),
    path("files/<name>", read_file),
    path("save", save_note),
    path("static/<path>", serve, {"document_root": "static"}),
]

call_command("migrate")
for user in os.environ["USERS"].split():
    get_user_model().objects.create_user(user, password=os.environ["PASSWORD"])
call_command("runserver", f"127.0.0.1:{sys.argv[1]}", "--noreload")
