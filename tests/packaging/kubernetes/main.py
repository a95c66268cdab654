"""Starts the cluster, and runs the steps that are named as arguments."""

import sys
import time
import traceback

import deployment
import joining
import operations
import options
import release
import stopped
import volumes
from cluster import start_cluster
from commands import attempt

from origin import start_origin

# `run` reads the names from here.
STEPS = {
    "install": operations.check_install,
    "sites": operations.check_sites,
    "image": lambda: operations.check_image_upgrade(has_dns_cache=True),
    "image-without-dns-cache": lambda: operations.check_image_upgrade(has_dns_cache=False),
    "origin-down": operations.check_outage,
    "empty-region": operations.check_empty_region,
    "lost-replica": operations.check_lost_replica,
    "replica-down": operations.check_rollout_without_replica,
    "replicas-stopped": stopped.check_stopped_replicas,
    "join": joining.check_join,
    "backup": operations.check_backup,
    "slow-downloads": operations.check_slow_downloads,
    "deployment": deployment.check_deployment,
    "volumes": volumes.check_volumes,
    "options": options.check_options,
}

start_cluster()
start_origin()
release.prepare_folder()
release.keep_pod_logs()
failed = []
for name in sys.argv[1:]:
    print(f"== {name}")
    start = time.monotonic()
    try:
        STEPS[name]()
    except Exception:
        failed.append(name)
        traceback.print_exc()
        print(attempt("kubectl", "get", "pods", "--output=wide").stdout)
        print(attempt("kubectl", "events", "--types=Warning").stdout)
        print(attempt(*release.CONSOLE, "status", release.CONTROL).stdout)
        attempt("helm", "uninstall", "meridian")  # the next step must not reuse it
    print(f"{name} {'FAILED' if name in failed else 'passed'} after {time.monotonic() - start:.0f} s")
sys.exit(f"FAILED: {' '.join(failed)}" if failed else 0)
