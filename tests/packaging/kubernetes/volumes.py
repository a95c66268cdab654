"""Moves the edges to volumes with the manual's commands, and resizes and removes those."""

import release
from cluster import list_objects
from commands import run
from release import EDGES
from support import wait_until
from traffic import Traffic


def check_volumes():
    def list_volumes():
        return {one["metadata"]["name"]: one["spec"]["volumeName"] for one in list_objects("pvc", EDGES)}

    values = release.require_release() | {"edge": {"storage": "13Gi"}}
    with Traffic() as traffic:
        release.run_manual("Move pods to volumes", values)
        release.wait_for_pods()
        volumes = list_volumes()
        assert len(volumes) == 4, volumes
        run("kubectl", "delete", "statefulsets", EDGES, "--cascade=orphan")
        values["edge"] = {"storage": "15Gi", "config": "cores = 1"}
        release.upgrade(values)
        release.wait_for_pods()
        assert list_volumes() == volumes
        values["edge"]["replicas"] = 1
        release.upgrade(values)
        wait_until("fewer volumes", lambda: len(list_volumes()) == 2, pause=3)
    assert traffic.refetched_share <= 0.1
    release.delete_objects("pods", "--field-selector=metadata.name=edge-fra-1")
    release.wait_for_health()
    assert "detail=disk" in traffic.client.fetch("/page/99").getheader("cache-status")
