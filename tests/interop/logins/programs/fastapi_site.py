"""The site of frameworks.py on FastAPI, with SessionMiddleware or `X-Api-Key`, FileResponse and StaticFiles."""

import os
from pathlib import Path
from typing import Annotated

from fastapi import Depends, FastAPI, Form, HTTPException, Request
from fastapi.responses import FileResponse, HTMLResponse, RedirectResponse
from fastapi.security import APIKeyHeader
from fastapi.staticfiles import StaticFiles
from starlette.middleware.sessions import SessionMiddleware

KEYS = {f"{user}:{os.environ['PASSWORD']}": user for user in os.environ["USERS"].split()}

app = FastAPI()
app.add_middleware(SessionMiddleware, secret_key="test")
app.mount("/static", StaticFiles(directory="static"))


def find_user(request: Request, key: Annotated[str | None, Depends(APIKeyHeader(name="X-Api-Key", auto_error=False))]):
    return KEYS.get(key) if key else request.session.get("user")


def find_folder(user: Annotated[str | None, Depends(find_user)]):
    if not user:
        raise HTTPException(401)
    return Path("files", user)


@app.get("/")
def show_home(user: Annotated[str | None, Depends(find_user)]):
    return HTMLResponse(f"Hello {user}") if user else FileResponse("welcome.html")


@app.post("/login")
def log_in(request: Request, username: Annotated[str, Form()], password: Annotated[str, Form()]):
    if f"{username}:{password}" not in KEYS:
        raise HTTPException(403)
    request.session["user"] = username
    return RedirectResponse("/", 303)


@app.post("/logout")
def log_out(request: Request):
    request.session.clear()
    return RedirectResponse("/", 303)


@app.get("/files")
def list_files(folder: Annotated[Path, Depends(find_folder)]):
    return sorted(os.listdir(folder))


@app.get("/files/{name}")
def read_file(name: str, folder: Annotated[Path, Depends(find_folder)]):
    if not (folder / name).is_file():
        raise HTTPException(404)
    return FileResponse(folder / name)


@app.post("/save")
def save_note(text: Annotated[str, Form()], folder: Annotated[Path, Depends(find_folder)]):
    (folder / "note.txt").write_text(text)
    return RedirectResponse("/files", 303)
