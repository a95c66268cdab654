"""A production build of Vite, from a server that sends no TTLs, and from `vite preview`."""

import sys

from stage import Visitor, claim

FILES = {
    "index.html": '<div id="app"></div><script type="module" src="/main.js"></script>',
    "main.js": "document.querySelector('#app').textContent = 'Hello'",
    "public/assets/app-settings.json": "{}",
}
DAY = 86400


def check(stage):
    for name, text in FILES.items():
        (stage.folder / name).parent.mkdir(parents=True, exist_ok=True)
        (stage.folder / name).write_text(text)
    vite = stage.packages / "vite/node_modules/.bin/vite"
    stage.run(vite, "build")
    script = f"/assets/{next((stage.folder / 'dist/assets').glob('index-*.js')).name}"
    stage.start_cdn("spa")
    stage.serve(sys.executable, "-m", "http.server", "--bind", "127.0.0.1", "--directory", "dist", str(stage.port))
    for target, low, high in [("/", 1, 10), (script, 29 * DAY, 30 * DAY), ("/assets/app-settings.json", 0, 60)]:
        pages = Visitor(stage).visit_all(target)
        holds = all(page.status == 200 and low <= page.ttl <= high for page in pages)
        claim(f"{target} has a TTL of {low} to {high} s", holds, pages)
    stage.run_preset_tests("spa")

    stage.stop(sys.executable)
    stage.run(stage.meridian, "purge", "--all", "--wait", "effective", "--timeout", "60s")
    stage.serve(vite, "preview", "--host", "127.0.0.1", "--port", str(stage.port))
    for target in [script, "/assets/index-BxK3_q9Z.js"]:
        pages = Visitor(stage).visit_all(target)
        holds = all(page.status == 200 and page.ttl <= 10 for page in pages)
        claim(f"{target} follows the no-cache of vite preview", holds, pages)
