# Each alert of deploy/monitoring fires when its fault lasts, and is silent just below its limits:
# `promtool test rules`.
rule_files: [../../../deploy/monitoring/alerts.yml]
evaluation_interval: 1m

tests:
  - interval: 1m
    input_series:
      - {series: 'edge_responses_total{site="shop",status="5xx",instance="fra-1"}', values: 0+6x180}
      - {series: 'edge_responses_total{site="shop",status="2xx",instance="fra-1"}', values: 0+60x180}
      - {series: 'edge_request_duration_seconds_bucket{site="shop",cache="miss",le="2.5"}', values: 0+45x180}
      - {series: 'edge_request_duration_seconds_bucket{site="shop",cache="miss",le="10.0"}', values: 0+60x180}
      - {series: 'edge_request_duration_seconds_bucket{site="shop",cache="miss",le="+Inf"}', values: 0+60x180}
      - {series: 'front_requests_total{outcome="no_edge"}', values: 0+1x180}
      - {series: 'front_site_requests_total{outcome="no_edge"}', values: 0x180}
      - {series: 'up{job="meridian",instance="fra-1"}', values: 0x180}
      # Half open now and then, never closed.
      - {series: 'edge_breaker_state{upstream="app",state="closed",instance="fra-1"}', values: 0x180}
      - {series: 'edge_disk_on{instance="fra-1"}', values: 0x180}
      - {series: 'edge_access_log_lost_total{instance="fra-1"}', values: 0+9x180}
      - {series: 'front_trace_spans_lost_total{instance="front"}', values: 0+9x180}
      - {series: 'edge_control_staleness_seconds{instance="fra-1"}', values: 0+60x180}
      # A leader without a majority, and a follower that does not know that.
      - {series: 'control_raft_role{exported_role="leader",instance="control-1"}', values: 1x180}
      - {series: 'control_raft_role{exported_role="follower",instance="control-2"}', values: 1x180}
      - {series: 'control_quorum{instance="control-1"}', values: 0x180}
      - {series: 'control_quorum{instance="control-2"}', values: 1x180}
      - {series: 'control_raft_applied{instance="control-1"}', values: 5x180}
      - {series: 'control_raft_applied{instance="control-2"}', values: 6x180}
      - {series: 'control_storage_healthy{instance="control-1"}', values: 1x180}
      - {series: 'control_storage_healthy{instance="control-2"}', values: 0x180}
      - {series: 'edge_rejected_sites{instance="fra-1"}', values: 1x180}
      - {series: 'control_certificate_order_failed{site="shop",instance="control-1"}', values: 1x180}
      - {series: 'edge_certificate_validity_seconds{name="shop.example",instance="fra-1"}', values: 200000-60x180}
      - {series: 'front_own_certificate_remaining_seconds{instance="front"}', values: 1000000-60x180}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 175m
        exp_samples:
          - {labels: '{alertname="MeridianServerErrors"}', value: 1}
          - {labels: '{alertname="MeridianSlowOrigin"}', value: 1}
          - {labels: '{alertname="MeridianNoEdge"}', value: 1}
          - {labels: '{alertname="MeridianNodeDown"}', value: 1}
          - {labels: '{alertname="MeridianOriginUnavailable"}', value: 1}
          - {labels: '{alertname="MeridianDiskOff"}', value: 1}
          - {labels: '{alertname="MeridianAccessLogLoses"}', value: 1}
          - {labels: '{alertname="MeridianTracesLost"}', value: 1}
          - {labels: '{alertname="MeridianPurgesLate"}', value: 1}
          - {labels: '{alertname="MeridianNoQuorum"}', value: 1}
          - {labels: '{alertname="MeridianReplicaBehind"}', value: 1}
          - {labels: '{alertname="MeridianControlDiskFull"}', value: 1}
          - {labels: '{alertname="MeridianFollowerDiskFull"}', value: 1}
          - {labels: '{alertname="MeridianSiteRefused"}', value: 1}
          - {labels: '{alertname="MeridianCertificateOrderFails"}', value: 1}
          - {labels: '{alertname="MeridianCertificateExpires"}', value: 1}
          - {labels: '{alertname="MeridianNodeCertificateExpires"}', value: 1}

  - interval: 1m
    input_series:
      # A quiet site: half of its answers are errors, one every other minute.
      - {series: 'edge_responses_total{site="quiet",status="5xx",instance="fra-1"}', values: 0+0.5x180}
      - {series: 'edge_responses_total{site="quiet",status="2xx",instance="fra-1"}', values: 0+0.5x180}
      # A busy one with 4 %.
      - {series: 'edge_responses_total{site="busy",status="5xx",instance="fra-1"}', values: 0+40x180}
      - {series: 'edge_responses_total{site="busy",status="2xx",instance="fra-1"}', values: 0+960x180}
      - {series: 'edge_request_duration_seconds_bucket{site="shop",cache="miss",le="2.5"}', values: 0+55x180}
      - {series: 'edge_request_duration_seconds_bucket{site="shop",cache="miss",le="10.0"}', values: 0+60x180}
      - {series: 'edge_request_duration_seconds_bucket{site="shop",cache="miss",le="+Inf"}', values: 0+60x180}
      - {series: 'front_requests_total{outcome="no_edge"}', values: 7x180}
      - {series: 'front_site_requests_total{outcome="no_edge"}', values: 7x180}
      # A node that restarts, a breaker that opens for a while, a short election.
      - {series: 'up{job="meridian",instance="fra-1"}', values: 1x100 0 1x79}
      - {series: 'edge_breaker_state{upstream="app",state="closed",instance="fra-1"}', values: 1x100 0x3 1x76}
      - {series: 'control_quorum{instance="control-1"}', values: 1x100 0 1x79}
      # A replica that is cut off, and still believes that it leads.
      - {series: 'control_quorum{instance="control-2"}', values: 0x180}
      - {series: 'control_raft_role{exported_role="leader",instance="control-1"}', values: 1x180}
      - {series: 'control_raft_role{exported_role="leader",instance="control-2"}', values: 1x180}
      - {series: 'edge_disk_on{instance="fra-1"}', values: 1x180}
      - {series: 'edge_access_log_lost_total{instance="fra-1"}', values: 9x180}
      - {series: 'front_trace_spans_lost_total{instance="front"}', values: 9x180}
      - {series: 'edge_control_staleness_seconds{instance="fra-1"}', values: 59x180}
      - {series: 'control_raft_applied{instance="control-1"}', values: 0+9x180}
      - {series: 'control_raft_applied{instance="control-2"}', values: 0x4 0+9x175}
      - {series: 'control_storage_healthy{instance="control-1"}', values: 1x100 0 1x79}
      - {series: 'edge_rejected_sites{instance="fra-1"}', values: 0x180}
      - {series: 'control_certificate_order_failed{site="shop",instance="control-1"}', values: 1x60 0x119}
      - {series: 'edge_certificate_validity_seconds{name="shop.example",instance="fra-1"}', values: 260000x180}
      - {series: 'control_own_certificate_remaining_seconds{instance="control-1"}', values: 1900000x180}
    promql_expr_test:
      - expr: count_over_time(ALERTS{alertstate="firing"}[3h])
        eval_time: 180m
        exp_samples: []

  # A single replica, or replicas that answer each for itself: nothing leads, and nothing has to.
  - interval: 1m
    input_series:
      - {series: 'control_raft_role{exported_role="leader",instance="control-1"}', values: 0x20}
      - {series: 'control_raft_role{exported_role="follower",instance="control-1"}', values: 0x20}
      - {series: 'control_raft_applied{instance="control-1"}', values: 0x20}
      - {series: 'control_quorum{instance="control-1"}', values: 1x20}
      - {series: 'up{job="meridian",role="control",instance="control-1"}', values: 1x20}
    promql_expr_test:
      - {expr: 'ALERTS', eval_time: 20m, exp_samples: []}

  # An edge without a control plane, then one whose replicas are no longer discovered, then no targets.
  - interval: 1m
    input_series:
      - {series: 'up{job="meridian",role="edge",instance="fra-1"}', values: 1x20 stale}
      - {series: 'edge_control_reachable{instance="fra-1"}', values: 0x20 stale}
      - {series: 'edge_control_staleness_seconds{instance="fra-1"}', values: _x10 30x10 stale}
    promql_expr_test:
      - {expr: 'ALERTS', eval_time: 9m, exp_samples: []}
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 19m
        exp_samples: [{labels: '{alertname="MeridianControlPlaneDown"}', value: 1}]
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{alertname="MeridianNoTargets"}', value: 1}]
