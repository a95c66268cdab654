# Alerts for Meridian: what clients notice first, then what an operator has to mend before they do.
# `severity: critical` cannot wait until morning. `runbook` is the page and section of these sources that helps.
# Targets have the label `role`, so Prometheus renames that of control_raft_role to `exported_role`.
groups:
  - name: meridian-clients
    rules:
      - alert: MeridianServerErrors
        # Not for a few errors on a quiet site.
        expr: |
          sum by (site) (rate(edge_responses_total{status="5xx"}[5m])) > 0.02
          and
          sum by (site) (rate(edge_responses_total{status="5xx"}[5m])) / sum by (site) (rate(edge_responses_total[5m])) > 0.05
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "Site {{ $labels.site }} returns server errors"
          description: "More than 5 % of its responses have a status of 500 or more: {{ $value | humanize }} per second."
          action: "`meridian status` shows which origin fails, and why. Fix it; meanwhile edges serve cached responses."
          runbook: deploy/manual/guides/outages.md#when-an-origin-fails

      - alert: MeridianSlowOrigin
        expr: |
          histogram_quantile(0.9, sum by (site, le) (rate(edge_request_duration_seconds_bucket{cache="miss"}[10m]))) > 5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Clients of site {{ $labels.site }} wait for its origin"
          description: "One in ten cache misses takes {{ $value | humanizeDuration }} or more."
          action: "Check the load of the origin. With shorter timeouts, clients get stale responses sooner."
          runbook: deploy/manual/guides/outages.md#timeouts

      - alert: MeridianNoEdge
        # Without front doors, only the replicas notice it.
        expr: |
          sum(rate(front_requests_total{outcome="no_edge"}[2m])) + sum(rate(front_site_requests_total{outcome="no_edge"}[2m])) > 0
          or max(control_edges{state="healthy"}) == 0 and max(control_edges{state="unhealthy"}) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "No edge is available for clients"
          description: "Every edge is down or drained."
          action: "`meridian status` lists the edges. Start them, or undrain a region: `meridian region NAME undrain`."
          runbook: deploy/manual/operate/front-door.md#health-checks

  - name: meridian-nodes
    rules:
      - alert: MeridianNodeDown
        expr: up{job="meridian"} == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} does not answer"
          description: "Prometheus has not been able to read its metrics for 2 minutes. Other nodes do its work, if there are any."
          action: "Check its log, and restart it."
          runbook: deploy/manual/operate/monitoring.md#a-node-is-down

      - alert: MeridianNoTargets
        # Prometheus forgets discovered targets when it restarts.
        expr: absent(up{job="meridian"})
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "Prometheus finds no node of Meridian"
          description: "No other alert can fire. Every replica is down, or service discovery is configured wrongly."
          action: "Run `meridian status`. If the replicas are running, the log of Prometheus has the reason."
          runbook: deploy/manual/operate/monitoring.md#the-control-plane-is-down

      - alert: MeridianOriginUnavailable
        # Between its probes, a breaker is half open.
        expr: count by (upstream) (edge_breaker_state{state="closed"} == 0)
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "Edges have stopped sending requests to {{ $labels.upstream }}"
          description: "It fails or is too slow: the breakers of {{ $value }} edges have not closed for 5 minutes. Uncached requests get a 503."
          action: "Fix the origin. The breakers close automatically, unless an operator has forced them open."
          runbook: deploy/manual/guides/outages.md#circuit-breaker

      - alert: MeridianDiskOff
        expr: edge_disk_on == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} works without its disk"
          description: "It caches only in memory, and starts empty after a restart."
          action: "`meridian status` has the reason. Free some space, or replace the disk: the edge resumes using it automatically."
          runbook: deploy/manual/operate/disk.md#when-the-disk-fails

      - alert: MeridianAccessLogLoses
        expr: increase(edge_access_log_lost_total[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} loses lines of its access log"
          description: "{{ $value | humanize }} lines in 10 minutes."
          action: "Free space on its disk, or speed up the reader of the log. Sampling reduces the volume."
          runbook: deploy/manual/operate/access-log.md#lost-lines

      - alert: MeridianTracesLost
        expr: |
          increase(edge_trace_spans_lost_total[10m]) > 0
          or increase(control_trace_spans_lost_total[10m]) > 0
          or increase(front_trace_spans_lost_total[10m]) > 0
          or increase(origin_trace_spans_lost_total[10m]) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Traces of {{ $labels.instance }} are incomplete"
          description: "The collector did not accept {{ $value | humanize }} spans in 10 minutes. Requests are not affected."
          action: "Check that the collector is running. If it is too slow, lower `telemetry.sample`."
          runbook: deploy/manual/operate/tracing.md#when-the-collector-fails

  - name: meridian-control
    rules:
      - alert: MeridianPurgesLate
        expr: edge_control_staleness_seconds > 60
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Purges do not reach {{ $labels.instance }}"
          description: "It has received no updates from the control plane for {{ $value | humanizeDuration }}, and may serve purged responses."
          action: "Check that the replicas are running, then the network between them and the edge."
          runbook: deploy/manual/operate/troubleshooting.md#the-control-plane-is-unreachable

      - alert: MeridianControlPlaneDown
        # Discovery may drop replicas that are gone. Then only the edges, which miss them, are left.
        expr: |
          max(up{job="meridian",role="control"}) == 0
          or (max(edge_control_reachable and edge_control_staleness_seconds) == 0 unless count(up{job="meridian",role="control"}))
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "No control replica answers"
          description: "Purges, changes of the configuration and certificate renewals have stopped. Running edges keep serving."
          action: "Start a majority of the replicas. If their data is lost, restore a backup."
          runbook: deploy/manual/operate/monitoring.md#the-control-plane-is-down

      - alert: MeridianNoQuorum
        # The followers of a leader that has lost its majority do not know that.
        expr: |
          max(control_quorum) == 0
          or max(control_quorum and on (instance) control_raft_role{exported_role="leader"} == 1) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The control plane has no quorum"
          description: "Purges and changes of the configuration are refused. Edges keep serving."
          action: "`meridian status` names the missing replicas. Start them, and check the network between them."
          runbook: deploy/manual/operate/control-plane.md#manage-replicas

      - alert: MeridianReplicaBehind
        # It lacks what another one had 5 minutes ago.
        expr: control_raft_applied < on () group_left () max(control_raft_applied offset 5m)
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} lacks changes that other replicas have"
          description: "It is at entry {{ $value }}. If another replica fails now, purges may be refused."
          action: "Check the disk of this replica, and the network to it."
          runbook: deploy/manual/operate/control-plane.md#repair-a-replica

      - alert: MeridianControlDiskFull
        # At a replica that accepts changes, or at so many that no majority is left.
        expr: |
          (control_storage_healthy == 0 unless on (instance) control_raft_role{exported_role!="leader"} == 1)
          or (control_storage_healthy == 0 and on () avg(control_storage_healthy) <= 0.5)
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The disk of {{ $labels.instance }} is full or has failed"
          description: "Purges and changes of the configuration are refused, or will be once the reserve is used up."
          action: "Free some space: the replica recovers automatically. Until then, another replica can lead."
          runbook: deploy/manual/operate/control-plane.md#full-disk

      - alert: MeridianFollowerDiskFull
        expr: control_storage_healthy == 0 and on (instance) control_raft_role{exported_role!="leader"} == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The disk of the follower {{ $labels.instance }} is full or has failed"
          description: "Changes succeed while the leader and a majority of the replicas can store them."
          action: "Free some space: the replica recovers automatically."
          runbook: deploy/manual/operate/control-plane.md#full-disk

      - alert: MeridianSiteRefused
        expr: edge_rejected_sites > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot use the new configuration of a site"
          description: "It keeps the last valid one. `meridian status` names the site and the keys."
          action: "Correct the site: `meridian config put site/NAME`."
          runbook: deploy/manual/guides/rules.md#change-a-site-at-run-time

  - name: meridian-certificates
    rules:
      - alert: MeridianCertificateOrderFails
        expr: max by (site) (control_certificate_order_failed) == 1
        for: 2h
        labels: {severity: warning}
        annotations:
          summary: "No new certificate for site {{ $labels.site }}"
          description: "The CA has refused several orders."
          action: "`meridian status` shows the host and the error from the CA."
          runbook: deploy/manual/guides/https.md#when-an-order-fails

      - alert: MeridianCertificateExpires
        # The shortest-lived certificates, of 6 days, are renewed before that.
        expr: min by (name) (edge_certificate_validity_seconds) < 3 * 86400
        for: 15m
        labels: {severity: critical}
        annotations:
          summary: "The certificate for {{ $labels.name }} expires soon"
          description: "Browsers refuse the site in {{ $value | humanizeDuration }}."
          action: "Replace the certificate file, or check why it was not ordered."
          runbook: deploy/manual/guides/https.md#certificate-files

      - alert: MeridianNodeCertificateExpires
        expr: |
          edge_own_certificate_validity_seconds < 21 * 86400
          or control_own_certificate_remaining_seconds < 21 * 86400
          or front_own_certificate_remaining_seconds < 21 * 86400
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "The mTLS certificate of {{ $labels.instance }} expires soon"
          description: "Other nodes refuse it in {{ $value | humanizeDuration }}."
          action: "`meridian identity renew`, then copy the new files to the node. No restart is needed."
          runbook: deploy/manual/operate/mtls.md#renew-certificates
