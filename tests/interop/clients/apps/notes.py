"""Notes behind a login, as a Flask tutorial writes them: a session cookie, a token in each form."""

import secrets

from flask import Flask, abort, redirect, render_template_string, request, session, url_for

app = Flask(__name__)
app.secret_key = secrets.token_hex()
notes = {}

PAGE = """<!doctype html>
<title>Notes</title>
<link rel="icon" href="data:,">
{% set token = '<input type="hidden" name="token" value="%s">'|format(session.token)|safe %}
{% if session.user %}
<p>Signed in as {{ session.user }}</p>
<ul>{% for note in notes %}<li>{{ note }}</li>{% endfor %}</ul>
<form id="add" method="post">{{ token }}<input name="note"><button type="submit">Add</button></form>
<form id="leave" method="post" action="{{ url_for('logout') }}">
  {{ token }}<button type="submit">Sign out</button>
</form>
{% else %}
<p>Please sign in</p>
<form method="post">{{ token }}<input name="user"><button type="submit">Sign in</button></form>
{% endif %}
"""


@app.before_request
def refuse_forged_forms():
    session.setdefault("token", secrets.token_hex())
    if request.method != "POST":
        return
    # Django 4, Rails and SvelteKit compare these two as well.
    if request.origin != request.host_url.rstrip("/"):
        abort(403, f"a form of {request.origin} was sent to {request.host_url}")
    if request.form.get("token") != session["token"]:
        abort(403, "the token is missing or wrong")


@app.get("/")
def home():
    return redirect(url_for("all_notes"))


@app.route("/login", methods=["GET", "POST"])
def login():
    if request.method == "POST":
        session["user"] = request.form["user"]
        return redirect(request.args["next"])
    return render_template_string(PAGE)


@app.post("/logout")
def logout():
    session.clear()
    return redirect(url_for("all_notes", _external=True))


@app.route("/notes/", methods=["GET", "POST"])  # Flask redirects /notes to its absolute URL
def all_notes():
    if "user" not in session:
        return redirect(url_for("login", next=request.url))  # an absolute URL
    if request.method == "POST":
        notes.setdefault(session["user"], []).append(request.form["note"])
        return redirect(request.url)
    return render_template_string(PAGE, notes=notes.get(session["user"], []))
