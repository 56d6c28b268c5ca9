# A critical alert fires exactly when the cluster cannot answer: `promtool test rules`, part of `make deploy-check`.
#
# Each fault begins after one minute. A series that just ends is a host that was lost with its agent; `stale` is a failed scrape.

rule_files:
  - ../../deploy/prometheus/claviger.rules.yml

evaluation_interval: 15s

tests:
  - name: the nodes are cut from each other, and no caller asks
    interval: 15s
    input_series:
      - { series: 'up{job="claviger", cluster="acme", instance="node-1"}', values: "1x40" }
      - { series: 'up{job="claviger", cluster="acme", instance="node-2"}', values: "1x40" }
      - { series: 'up{job="claviger", cluster="acme", instance="node-3"}', values: "1x40" }
      - { series: 'claviger_serving{job="claviger", cluster="acme", instance="node-1"}', values: "1x3 0x36" }
      - { series: 'claviger_serving{job="claviger", cluster="acme", instance="node-2"}', values: "1x3 0x36" }
      - { series: 'claviger_serving{job="claviger", cluster="acme", instance="node-3"}', values: "1x3 0x36" }
    promql_expr_test:
      - expr: &alerts >-
          count by (alertname, instance) (
            ALERTS{alertstate="firing", severity="critical"} or ALERTS{alertstate="firing", alertname="ClavigerNodeNotServing"}
          )
        eval_time: 75s
        exp_samples: []
      - expr: *alerts
        eval_time: 90s
        exp_samples:
          - { labels: '{alertname="ClavigerClusterDown"}', value: 1 }

  - name: one node is cut off and refuses callers
    interval: 15s
    input_series:
      - { series: 'up{job="claviger", cluster="acme", instance="node-1"}', values: "1x40" }
      - { series: 'up{job="claviger", cluster="acme", instance="node-2"}', values: "1x40" }
      - { series: 'up{job="claviger", cluster="acme", instance="node-3"}', values: "1x40" }
      - { series: 'claviger_serving{job="claviger", cluster="acme", instance="node-1"}', values: "1x40" }
      - { series: 'claviger_serving{job="claviger", cluster="acme", instance="node-2"}', values: "1x40" }
      - { series: 'claviger_serving{job="claviger", cluster="acme", instance="node-3"}', values: "1x3 0x36" }
      - { series: 'claviger_requests_total{job="claviger", cluster="acme", instance="node-3", operation="Encrypt", outcome="no_quorum"}', values: "0+5x40" }
    promql_expr_test:
      - expr: *alerts
        eval_time: 9m
        exp_samples:
          - { labels: '{alertname="ClavigerNodeNotServing", instance="node-3"}', value: 1 }

  - name: an election, one refused call and one internal error are no outage
    interval: 15s
    input_series:
      - { series: 'up{job="claviger", cluster="acme", instance="node-1"}', values: "1x40" }
      - { series: 'claviger_serving{job="claviger", cluster="acme", instance="node-1"}', values: "1x3 0 1x36" }
      - { series: 'claviger_requests_total{job="claviger", cluster="acme", instance="node-1", operation="Encrypt", outcome="no_quorum"}', values: "0x3 1x36" }
      - { series: 'claviger_requests_total{job="claviger", cluster="acme", instance="node-1", operation="Decrypt", outcome="broken"}', values: "0x3 1x36" }
    promql_expr_test:
      - expr: *alerts
        eval_time: 90s
        exp_samples: []
      - expr: *alerts
        eval_time: 4m
        exp_samples: []

  - name: all hosts are lost with their agents
    interval: 15s
    input_series:
      - { series: 'up{job="claviger", cluster="acme", instance="node-1"}', values: "1x3" }
      - { series: 'up{job="claviger", cluster="acme", instance="node-2"}', values: "1x3" }
      - { series: 'up{job="claviger", cluster="acme", instance="node-3"}', values: "1x3" }
      - { series: 'claviger_serving{job="claviger", cluster="acme", instance="node-1"}', values: "1x3" }
      - { series: 'claviger_serving{job="claviger", cluster="acme", instance="node-2"}', values: "1x3" }
      - { series: 'claviger_serving{job="claviger", cluster="acme", instance="node-3"}', values: "1x3" }
    promql_expr_test:
      - expr: *alerts
        eval_time: 165s
        exp_samples:
          - { labels: '{alertname="ClavigerClusterDown"}', value: 1 }
      - expr: *alerts
        eval_time: 30m
        exp_samples:
          - { labels: '{alertname="ClavigerClusterDown"}', value: 1 }
          - { labels: '{alertname="ClavigerMajorityUnreachable"}', value: 1 }

  - name: no node was scraped for a day
    interval: 15s
    input_series: []
    promql_expr_test:
      - expr: *alerts
        eval_time: 1m
        exp_samples:
          - { labels: '{alertname="ClavigerClusterDown"}', value: 1 }

  - name: two hosts of three are lost with their agents
    interval: 15s
    input_series:
      - { series: 'up{job="claviger", cluster="acme", instance="node-1"}', values: "1x40" }
      - { series: 'up{job="claviger", cluster="acme", instance="node-2"}', values: "1x3" }
      - { series: 'up{job="claviger", cluster="acme", instance="node-3"}', values: "1x3" }
      - { series: 'claviger_serving{job="claviger", cluster="acme", instance="node-1"}', values: "1x3 0x36" }
      - { series: 'claviger_serving{job="claviger", cluster="acme", instance="node-2"}', values: "1x3" }
      - { series: 'claviger_serving{job="claviger", cluster="acme", instance="node-3"}', values: "1x3" }
    promql_expr_test:
      - expr: *alerts
        eval_time: 4m
        exp_samples:
          - { labels: '{alertname="ClavigerClusterDown"}', value: 1 }
          - { labels: '{alertname="ClavigerMajorityUnreachable"}', value: 1 }
          - { labels: '{alertname="ClavigerNodeNotServing", instance="node-1"}', value: 1 }

  - name: three learners are lost, and the leader is not scraped
    interval: 15s
    input_series:
      - { series: 'up{job="claviger", cluster="acme", instance="node-1"}', values: "1x40" }
      - { series: 'up{job="claviger", cluster="acme", instance="node-2"}', values: "1x40" }
      - { series: 'up{job="claviger", cluster="acme", instance="node-3"}', values: "1x3 0x36" }
      - { series: 'up{job="claviger", cluster="acme", instance="node-4"}', values: "1x3 0x36" }
      - { series: 'up{job="claviger", cluster="acme", instance="node-5"}', values: "1x3 0x36" }
      - { series: 'up{job="claviger", cluster="acme", instance="node-6"}', values: "1x3 0x36" }
      - { series: 'claviger_serving{job="claviger", cluster="acme", instance="node-1"}', values: "1x40" }
      - { series: 'claviger_serving{job="claviger", cluster="acme", instance="node-2"}', values: "1x40" }
      - { series: 'claviger_raft_is_voter{job="claviger", cluster="acme", instance="node-1"}', values: "1x40" }
      - { series: 'claviger_raft_is_voter{job="claviger", cluster="acme", instance="node-2"}', values: "1x40" }
      - { series: 'claviger_raft_is_voter{job="claviger", cluster="acme", instance="node-4"}', values: "0x3 stale" }
      - { series: 'claviger_raft_is_voter{job="claviger", cluster="acme", instance="node-5"}', values: "0x3 stale" }
      - { series: 'claviger_raft_is_voter{job="claviger", cluster="acme", instance="node-6"}', values: "0x3 stale" }
      - { series: 'claviger_raft_is_leader{job="claviger", cluster="acme", instance="node-1"}', values: "0x40" }
      - { series: 'claviger_raft_is_leader{job="claviger", cluster="acme", instance="node-2"}', values: "0x40" }
    promql_expr_test:
      - expr: *alerts
        eval_time: 9m
        exp_samples: []

  - name: two voters are lost, and three learners are left
    interval: 15s
    input_series:
      - { series: 'up{job="claviger", cluster="acme", instance="node-1"}', values: "1x40" }
      - { series: 'up{job="claviger", cluster="acme", instance="node-4"}', values: "1x40" }
      - { series: 'up{job="claviger", cluster="acme", instance="node-5"}', values: "1x40" }
      - { series: 'up{job="claviger", cluster="acme", instance="node-6"}', values: "1x40" }
      - { series: 'up{job="claviger", cluster="acme", instance="node-2"}', values: "1x3 0x36" }
      - { series: 'up{job="claviger", cluster="acme", instance="node-3"}', values: "1x3 0x36" }
      - { series: 'claviger_raft_is_voter{job="claviger", cluster="acme", instance="node-4"}', values: "0x40" }
      - { series: 'claviger_raft_is_voter{job="claviger", cluster="acme", instance="node-5"}', values: "0x40" }
      - { series: 'claviger_raft_is_voter{job="claviger", cluster="acme", instance="node-6"}', values: "0x40" }
    promql_expr_test:
      - expr: *alerts
        eval_time: 3m
        exp_samples:
          - { labels: '{alertname="ClavigerClusterDown"}', value: 1 }
          - { labels: '{alertname="ClavigerMajorityUnreachable"}', value: 1 }

  - name: an upgraded node is sealed while nodes of 0.2.0 answer
    interval: 15s
    input_series:
      - { series: 'up{job="claviger", cluster="acme", instance="node-1"}', values: "1x40" }
      - { series: 'up{job="claviger", cluster="acme", instance="node-2"}', values: "1x40" }
      - { series: 'up{job="claviger", cluster="acme", instance="node-3"}', values: "1x40" }
      - { series: 'claviger_seal_open{job="claviger", cluster="acme", instance="node-1"}', values: "1x3 0x36" }
      - { series: 'claviger_serving{job="claviger", cluster="acme", instance="node-1"}', values: "_x4 0x36" }
      - { series: 'claviger_seal_open{job="claviger", cluster="acme", instance="node-2"}', values: "1x40" }
      - { series: 'claviger_seal_open{job="claviger", cluster="acme", instance="node-3"}', values: "1x40" }
    promql_expr_test:
      - expr: *alerts
        eval_time: 9m
        exp_samples:
          - { labels: '{alertname="ClavigerNodeNotServing", instance="node-1"}', value: 1 }

  - name: three learners of 0.2.0 are lost
    interval: 15s
    input_series:
      - { series: 'up{job="claviger", cluster="acme", instance="node-1"}', values: "1x40" }
      - { series: 'up{job="claviger", cluster="acme", instance="node-2"}', values: "1x40" }
      - { series: 'up{job="claviger", cluster="acme", instance="node-3"}', values: "1x40" }
      - { series: 'up{job="claviger", cluster="acme", instance="node-4"}', values: "1x3 0x36" }
      - { series: 'up{job="claviger", cluster="acme", instance="node-5"}', values: "1x3 0x36" }
      - { series: 'up{job="claviger", cluster="acme", instance="node-6"}', values: "1x3 0x36" }
      - { series: 'claviger_seal_open{job="claviger", cluster="acme", instance="node-1"}', values: "1x40" }
      - { series: 'claviger_seal_open{job="claviger", cluster="acme", instance="node-2"}', values: "1x40" }
      - { series: 'claviger_seal_open{job="claviger", cluster="acme", instance="node-3"}', values: "1x40" }
    promql_expr_test:
      - expr: *alerts
        eval_time: 9m
        exp_samples: []

  - name: two of three nodes of 0.2.0 are lost
    interval: 15s
    input_series:
      - { series: 'up{job="claviger", cluster="acme", instance="node-1"}', values: "1x40" }
      - { series: 'up{job="claviger", cluster="acme", instance="node-2"}', values: "1x3 0x36" }
      - { series: 'up{job="claviger", cluster="acme", instance="node-3"}', values: "1x3 0x36" }
      - { series: 'claviger_seal_open{job="claviger", cluster="acme", instance="node-1"}', values: "1x40" }
      - { series: 'claviger_seal_open{job="claviger", cluster="acme", instance="node-2"}', values: "1x3 stale" }
      - { series: 'claviger_seal_open{job="claviger", cluster="acme", instance="node-3"}', values: "1x3 stale" }
    promql_expr_test:
      - expr: *alerts
        eval_time: 3m
        exp_samples:
          - { labels: '{alertname="ClavigerClusterDown"}', value: 1 }
          - { labels: '{alertname="ClavigerMajorityUnreachable"}', value: 1 }

  - name: a node of 0.2.0 refuses one call, and later all
    interval: 15s
    input_series:
      - { series: 'up{job="claviger", cluster="acme", instance="node-1"}', values: "1x40" }
      - { series: 'claviger_seal_open{job="claviger", cluster="acme", instance="node-1"}', values: "1x40" }
      - { series: 'claviger_requests_total{job="claviger", cluster="acme", instance="node-1", operation="Encrypt", outcome="no_quorum"}', values: "0x3 1x16 2+1x20" }
    promql_expr_test:
      - expr: *alerts
        eval_time: 2m
        exp_samples: []
      - expr: *alerts
        eval_time: 4m
        exp_samples: []
      - expr: *alerts
        eval_time: 8m
        exp_samples:
          - { labels: '{alertname="ClavigerClusterDown"}', value: 1 }
