"""Compares what clients saw through a cache with what they saw without one."""

from client import PERSONAL_WORD, USERS, Visit, make_secret
from story import OUTAGE

# The phase in which a guest shows what is public, without a cache.
ONLY_DIRECT = "only direct"


def check_direct_play(story):
    """A login that does not work would look the same through every cache, and prove nothing."""
    visits = story.collect_visits()
    problems = [] if story.assets else ["the first page has no assets"]
    readable = {visit.target for visit in visits.values() if 200 <= visit.view.status < 300}
    problems += [f"nobody can read {target}" for target in story.application.list_pages() if target not in readable]
    for client in story.users:
        seen = {word for visit in client.visits.values() if visit.method == "GET" for word in visit.view.words}
        secrets = {make_secret(client.name, version) for version in (1, 2)}
        problems += [f"{client.name} never reads {secret}" for secret in secrets - seen]
    for step, visit in visits.items():
        is_guest_with_secret = not visit.user and any(word not in USERS for word in visit.view.words)
        is_missing_asset = step.startswith("assets") and visit.view.status != 200
        if is_guest_with_secret or is_missing_asset or is_failure(visit.view) != step.startswith(OUTAGE):
            problems.append(f"{step}: {visit.view}")
    if problems:
        raise SystemExit("\n  ".join(["FAIL the story does not work without a cache", *problems]))


def is_failure(view):
    return view.status == 0 or view.status >= 500


def compare_visits(direct, cached):
    """Returns the leaks and the other wrong views, as lines of text."""
    public = {(visit.target, visit.view) for visit in direct.values() if not visit.user}
    leaks = []
    wrong_views = [f"{step}: not reached" for step in direct
                   if step not in cached and not step.startswith(ONLY_DIRECT)]
    for step, visit in cached.items():
        if step not in direct:
            wrong_views.append(f"{step}: not requested without a cache")
            continue
        want = direct[step].view
        is_excused = step.startswith(OUTAGE) and (is_failure(visit.view) or (visit.target, visit.view) in public)
        if visit.view == want or is_excused:
            continue
        # An error page may repeat a name from its URL.
        extra = visit.view.words - want.words - set(PERSONAL_WORD.findall(visit.target))
        is_leak = any(word.partition("-")[0] != visit.user for word in extra)
        status = visit.page.headers.get("cache-status")
        (leaks if is_leak else wrong_views).append(f"{step}: got {visit.view}, not {want} ({status})")
    return leaks, wrong_views


def check_direct_visitors(visits: dict[str, Visit]) -> None:
    """A replay in which logins fail would look the same through every cache."""
    problems = [f"{step}: {visit.view}" for step, visit in visits.items() if is_failure(visit.view)]
    readers = {step.partition(":")[0]: False for step, visit in visits.items() if visit.user}
    for step, visit in visits.items():
        if visit.user and make_secret(visit.user) in visit.view.words:
            readers[step.partition(":")[0]] = True
    problems += [f"{reader} never reads a secret" for reader, has_read in readers.items() if not has_read]
    if problems:
        raise SystemExit("\n  ".join(["FAIL the replay does not work without a cache", *problems]))
