"""The site of frameworks.py on Flask, with its session, send_file and static folder."""

import os
from pathlib import Path

from flask import Flask, abort, redirect, request, send_file, send_from_directory, session

app = Flask(__name__, root_path=os.getcwd())
app.secret_key = "test"


def find_folder():
    return Path("files", session.get("user") or abort(401))


@app.get("/")
def show_home():
    return f"Hello {session['user']}" if "user" in session else send_file("welcome.html")


@app.post("/login")
def log_in():
    user = request.form["username"]
    if user not in os.environ["USERS"].split() or request.form["password"] != os.environ["PASSWORD"]:
        abort(403)
    session["user"] = user
    return redirect("/")


@app.post("/logout")
def log_out():
    session.clear()
    return redirect("/")


@app.get("/files")
def list_files():
    return sorted(os.listdir(find_folder()))


@app.get("/files/<name>")
def read_file(name):
    return send_from_directory(find_folder(), name)


@app.post("/save")
def save_note():
    (find_folder() / "note.txt").write_text(request.form["text"])
    return redirect("/files")
