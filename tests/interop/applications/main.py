"""Runs the checks of each application that is named, or of all."""

import pathlib
import sys

import check_flask
import check_nextjs
import check_oauth2_proxy
import check_video
import check_visitors
import check_visits
import check_vite
import check_wagtail
import check_wordpress
from stage import Stage

CHECKS = {
    "wordpress": check_wordpress,
    "wagtail": check_wagtail,
    "nextjs": check_nextjs,
    "vite": check_vite,
    "flask": check_flask,
    "oauth2-proxy": check_oauth2_proxy,
    "video": check_video,
    "visitors": check_visitors,
    "visits": check_visits,
}

meridian, packages, *names = sys.argv[1:]
for name in names or CHECKS:
    print(name, flush=True)
    with Stage(meridian, pathlib.Path(packages)) as stage:
        CHECKS[name].check(stage)
