# Each alert fires on a bad series and not on a good one beside it: `promtool test rules`, part of `make deploy-check`.
#
# claviger.availability.test.yml has the outages.
#
# What fires is asked of ALERTS, so that the texts stand once, in the rules; the last test reads the filled-in texts of two.
# Groups are evaluated in any order: an alert may see what another group recorded a minute later.

rule_files:
  - ../../deploy/prometheus/claviger.rules.yml

evaluation_interval: 1m

tests:
  - name: a node down is told after two minutes, a majority down after one
    interval: 1m
    input_series:
      - { series: 'up{job="claviger", cluster="acme", instance="node-1"}', values: "1+0x20" }
      - { series: 'up{job="claviger", cluster="acme", instance="node-2"}', values: "1+0x20" }
      - { series: 'up{job="claviger", cluster="acme", instance="node-3"}', values: "1+0x2 0+0x17" }
      - { series: 'up{job="claviger", cluster="lame", instance="node-4"}', values: "1+0x20" }
      - { series: 'up{job="claviger", cluster="lame", instance="node-5"}', values: "1+0x2 0+0x17" }
      - { series: 'up{job="other", cluster="acme", instance="node-3"}', values: "0+0x20" }
    promql_expr_test:
      - expr: ALERTS{alertname="ClavigerNodeUnreachable", alertstate="firing"}
        eval_time: 4m
        exp_samples: []
      - expr: ALERTS{alertname="ClavigerNodeUnreachable", alertstate="firing"}
        eval_time: 5m
        exp_samples:
          - labels: ALERTS{alertname="ClavigerNodeUnreachable", alertstate="firing", severity="warning", job="claviger", cluster="acme", instance="node-3"}
            value: 1
          - labels: ALERTS{alertname="ClavigerNodeUnreachable", alertstate="firing", severity="warning", job="claviger", cluster="lame", instance="node-5"}
            value: 1
      - expr: ALERTS{alertname="ClavigerMajorityUnreachable", alertstate="firing"}
        eval_time: 5m
        exp_samples:
          - labels: ALERTS{alertname="ClavigerMajorityUnreachable", alertstate="firing", severity="critical", job="claviger", cluster="lame"}
            value: 1

  - name: a node that is no longer scraped is missed
    interval: 1m
    input_series:
      - { series: 'up{job="claviger", cluster="acme", instance="node-1"}', values: "1+0x20" }
      - { series: 'up{job="claviger", cluster="acme", instance="node-2"}', values: "1+0x2 stale" }
    promql_expr_test:
      - expr: ALERTS{alertname="ClavigerNodeMissing", alertstate="firing"}
        eval_time: 7m
        exp_samples: []
      - expr: ALERTS{alertname="ClavigerNodeMissing", alertstate="firing"}
        eval_time: 10m
        exp_samples:
          - labels: ALERTS{alertname="ClavigerNodeMissing", alertstate="firing", severity="warning", job="claviger", cluster="acme", instance="node-2"}
            value: 1

  - name: backups that are gone fire for a day
    interval: 1h
    input_series:
      - { series: 'claviger_backup_gone_timestamp_seconds{to="/a"}', values: "0 3600x30" }
      - { series: 'claviger_backup_gone_timestamp_seconds{to="/b"}', values: "0x31" }
    promql_expr_test:
      - expr: count by (to) (ALERTS{alertname="ClavigerBackupsGone", alertstate="firing"})
        eval_time: 2h
        exp_samples:
          - labels: '{to="/a"}'
            value: 1
      - expr: ALERTS{alertname="ClavigerBackupsGone"}
        eval_time: 26h
        exp_samples: []

  - name: backups that are old, missing or of a later state are told
    interval: 1h
    input_series:
      - { series: 'claviger_backup_last_success_timestamp_seconds{job="node", to="/a"}', values: "0+3600x5 _x10" }
      - { series: 'claviger_backup_last_success_timestamp_seconds{job="node", to="/b"}', values: "0x5 _x10" }
      - { series: 'claviger_backup_interval_seconds{job="node", to="/a"}', values: "3600x5" }
      - { series: 'claviger_backup_interval_seconds{job="node", to="/b"}', values: "3600x5" }
      - { series: 'claviger_backup_went_back{job="node", to="/a"}', values: "0 0 0 1 0 0" }
    promql_expr_test:
      - expr: ALERTS{alertname=~"ClavigerBackup.*", alertstate="firing"}
        eval_time: 3h
        exp_samples:
          - labels: ALERTS{alertname="ClavigerBackupWentBack", alertstate="firing", severity="warning", job="node", to="/a"}
            value: 1
      - expr: ALERTS{alertname=~"ClavigerBackup.*", alertstate="firing"}
        eval_time: 4h
        exp_samples:
          - labels: ALERTS{alertname="ClavigerBackupOld", alertstate="firing", severity="warning", job="node", to="/b"}
            value: 1
      - expr: ALERTS{alertname=~"ClavigerBackup.*", alertstate="firing"}
        eval_time: 8h
        exp_samples:
          - labels: ALERTS{alertname="ClavigerBackupsMissing", alertstate="firing", severity="warning"}
            value: 1

  - name: unusual use is told, and so is a search that has stopped or is incomplete
    interval: 1m
    input_series:
      - { series: 'claviger_unusual_findings{instance="a"}', values: "0 0 1 0+0x240" }
      - { series: 'claviger_unusual_last_run_timestamp_seconds{instance="a"}', values: "0+0x240" }
      - { series: 'claviger_unusual_complete{instance="b"}', values: "1 1 0+0x240" }
    promql_expr_test:
      - expr: ALERTS{alertname=~"ClavigerUnusual.*", alertstate="firing"}
        eval_time: 2m
        exp_samples:
          - labels: ALERTS{alertname="ClavigerUnusualUse", alertstate="firing", severity="warning", instance="a"}
            value: 1
      - expr: count(ALERTS{alertname="ClavigerUnusualUseUnwatched", alertstate="firing"})
        eval_time: 4h
        exp_samples:
          - labels: "{}"
            value: 2

  - name: an HSM that is away is told after a minute
    interval: 1m
    input_series:
      - { series: 'claviger_hsm_up{job="claviger", cluster="acme", instance="node-1"}', values: "1 1 0+0x18" }
      - { series: 'claviger_hsm_up{job="claviger", cluster="acme", instance="node-2"}', values: "1 1 0 1+0x17" }
    promql_expr_test:
      - expr: ALERTS{alertname="ClavigerHsmAway", alertstate="firing"}
        eval_time: 5m
        exp_samples:
          - labels: ALERTS{alertname="ClavigerHsmAway", alertstate="firing", severity="warning", job="claviger", cluster="acme", instance="node-1"}
            value: 1

  - name: a key that an HSM lacks for five minutes fires until it is copied, and a late copy does not fire
    interval: 1m
    input_series:
      - { series: 'claviger_hsm_keys_missing{instance="lost"}', values: "0 1x9 0x5" }
      - { series: 'claviger_hsm_keys_missing{instance="late"}', values: "0x4 1x3 0x7" }
      - { series: 'claviger_hsm_keys_missing{instance="complete"}', values: "0x16" }
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="ClavigerHsmKeysMissing", alertstate="firing"})
        eval_time: 8m
        exp_samples:
          - labels: '{instance="lost"}'
            value: 1
      - expr: ALERTS{alertname="ClavigerHsmKeysMissing"}
        eval_time: 12m
        exp_samples: []

  - name: an open node whose working HSM fits no slot fires
    interval: 1m
    input_series:
      - { series: 'claviger_hsm_opens_node{instance="wrong"}', values: "0x10" }
      - { series: 'claviger_hsm_up{instance="wrong"}', values: "1x10" }
      - { series: 'claviger_hsm_opens_node{instance="good"}', values: "1x10" }
      - { series: 'claviger_hsm_opens_node{instance="away"}', values: "0x10" }
      - { series: 'claviger_hsm_up{instance="away"}', values: "0x10" }
      - { series: 'claviger_hsm_opens_node{instance="sealed"}', values: "0x10" }
      - { series: 'claviger_seal_open{instance="sealed"}', values: "0x10" }
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="ClavigerCannotOpenItself", alertstate="firing"})
        eval_time: 8m
        exp_samples:
          - labels: '{instance="wrong"}'
            value: 1

  - name: a node that its peers have opened is told, and no more after a while
    interval: 1m
    input_series:
      - { series: 'claviger_peers_reopened_total{job="claviger", cluster="acme", instance="node-1"}', values: "0+0x5 1+0x40" }
      - { series: 'claviger_peers_reopened_total{job="claviger", cluster="acme", instance="node-2"}', values: "0+0x46" }
    promql_expr_test:
      - expr: ALERTS{alertname="ClavigerPeerReopened", alertstate="firing"}
        eval_time: 8m
        exp_samples:
          - labels: ALERTS{alertname="ClavigerPeerReopened", alertstate="firing", severity="warning", job="claviger", cluster="acme", instance="node-1"}
            value: 1
      - expr: ALERTS{alertname="ClavigerPeerReopened", alertstate="firing"}
        eval_time: 30m
        exp_samples: []

  - name: an overdue rotation fires, and so does one use of a key that waits for its destruction
    interval: 1m
    input_series:
      - { series: 'claviger_keys_rotation_overdue{job="claviger", cluster="acme", instance="node-1"}', values: "2+0x10 0+0x80" }
      - { series: 'claviger_keys_unreadable{job="claviger", cluster="acme", instance="node-1"}', values: "1+0x10 0+0x80" }
      - { series: 'claviger_requests_total{job="claviger", cluster="acme", operation="Decrypt", outcome="destroy_scheduled"}', values: "_x5 1+0x85" }
    promql_expr_test:
      - expr: count(ALERTS{alertname=~"ClavigerRotationOverdue|ClavigerKeysUnreadable|ClavigerKeyPendingDestructionUsed", alertstate="firing"})
        eval_time: 8m
        exp_samples:
          - value: 3
      - expr: ALERTS{alertname=~"ClavigerRotationOverdue|ClavigerKeysUnreadable|ClavigerKeyPendingDestructionUsed"}
        eval_time: 80m
        exp_samples: []

  - name: a leap of the clock and a cluster time that ran ahead fire, and the old time of a sealed node does not
    interval: 1m
    input_series:
      - { series: 'claviger_clock_leapt{job="claviger", cluster="acme", instance="node-1"}', values: "1+0x120" }
      - { series: 'claviger_cluster_time_seconds{job="claviger", cluster="acme", instance="node-1"}', values: "100000+0x120" }
      - { series: 'claviger_cluster_time_seconds{job="claviger", cluster="acme", instance="node-2"}', values: "0+60x120" }
      - { series: 'claviger_cluster_time_seconds{job="claviger", cluster="acme", instance="node-3"}', values: "0+0x120" }
      - { series: 'claviger_seal_open{job="claviger", cluster="acme", instance="node-1"}', values: "1+0x120" }
      - { series: 'claviger_seal_open{job="claviger", cluster="acme", instance="node-2"}', values: "1+0x120" }
      - { series: 'claviger_seal_open{job="claviger", cluster="acme", instance="node-3"}', values: "0+0x120" }
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname=~"ClavigerClockLeapt|ClavigerClusterTimeWrong", alertstate="firing"})
        eval_time: 110m
        exp_samples:
          - labels: '{instance="node-1"}'
            value: 2

  - name: stopped backups fire, and backups that follow a busy cluster do not
    interval: 1m
    input_series:
      - { series: 'claviger_key_material_without_backup{cluster="stopped"}', values: "1+0x20" }
      - { series: 'claviger_confirmed_backup_revision{cluster="stopped"}', values: "70+0x20" }
      - { series: 'claviger_shares_without_backup{cluster="stopped"}', values: "1+0x20" }
      - { series: 'claviger_keys_rotation_waiting{cluster="stopped"}', values: "2+0x20" }
      - { series: 'claviger_key_material_without_backup{cluster="busy"}', values: "1+0x20" }
      - { series: 'claviger_confirmed_backup_revision{cluster="busy"}', values: "70+100x20" }
      - { series: 'claviger_shares_without_backup{cluster="busy"}', values: "0+0x19 1" }
      - { series: 'claviger_keys_rotation_waiting{cluster="busy"}', values: "0+0x19 2" }
    promql_expr_test:
      - expr: count by (cluster) (ALERTS{alertname=~"ClavigerKeysWithoutBackup|ClavigerSharesWithoutBackup|ClavigerRotationWaiting", alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - labels: '{cluster="stopped"}'
            value: 3

  - name: a clock that is seven minutes behind fires, and a small offset does not
    interval: 1m
    input_series:
      - { series: 'claviger_clock_offset_seconds{job="claviger", cluster="acme", instance="node-1"}', values: "-420+0x10" }
      - { series: 'claviger_clock_offset_seconds{job="claviger", cluster="acme", instance="node-2"}', values: "2+0x10" }
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="ClavigerClockOffset", alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - labels: '{instance="node-1"}'
            value: 1

  - name: a short-lived certificate fires only in the last sixth of its lifetime
    interval: 1m
    input_series:
      - { series: 'claviger_tls_certificate_expiry_seconds{instance="day-fresh"}', values: "80000-60x10" }
      - { series: 'claviger_tls_certificate_lifetime_seconds{instance="day-fresh"}', values: "86400+0x10" }
      - { series: 'claviger_tls_certificate_expiry_seconds{instance="week-fresh"}', values: "600000-60x10" }
      - { series: 'claviger_tls_certificate_lifetime_seconds{instance="week-fresh"}', values: "604800+0x10" }
      - { series: 'claviger_tls_certificate_expiry_seconds{instance="day-due"}', values: "10000-60x10" }
      - { series: 'claviger_tls_certificate_lifetime_seconds{instance="day-due"}', values: "86400+0x10" }
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname=~"ClavigerCertificateExpir.*", alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - labels: '{instance="day-due"}'
            value: 1

  - name: a burst of exports fires, and a steady flow does not
    interval: 5m
    input_series:
      - { series: 'claviger_objects_exported_total{job="claviger", cluster="acme"}', values: "0+0x48 500+0x12" }
      - { series: 'claviger_objects_exported_total{job="claviger", cluster="busy"}', values: "0+5000x60" }
    promql_expr_test:
      - expr: ALERTS{alertname="ClavigerManyObjectsExported"}
        eval_time: 270m
        exp_samples:
          - labels: ALERTS{alertname="ClavigerManyObjectsExported", alertstate="firing", severity="warning", job="claviger", cluster="acme"}
            value: 1

  - name: an older barrier term that stays is told, and not one that records follow
    interval: 1m
    input_series:
      - { series: 'claviger_barrier_terms{job="claviger", cluster="acme", instance="node-1"}', values: "1 2+0x430" }
      - { series: 'claviger_barrier_terms{job="claviger", cluster="quick", instance="node-2"}', values: "1 2+0x20 1+0x410" }
    promql_expr_test:
      - expr: ALERTS{alertname="ClavigerOldTermStays", alertstate="firing"}
        eval_time: 7h
        exp_samples:
          - labels: ALERTS{alertname="ClavigerOldTermStays", alertstate="firing", severity="warning", job="claviger", cluster="acme"}
            value: 1

  # Tests begin in 1970: who showed their share 400 days before did so at a time below zero.
  - name: a share that nobody has shown for long is told
    interval: 1m
    input_series:
      - { series: 'claviger_share_proven_time_seconds{job="claviger", cluster="acme", instance="node-1", share="1"}', values: "-34560000+0x90" }
      - { series: 'claviger_share_proven_time_seconds{job="claviger", cluster="acme", instance="node-2", share="1"}', values: "-34560000+0x90" }
      - { series: 'claviger_share_proven_time_seconds{job="claviger", cluster="acme", instance="node-1", share="2"}', values: "-34560000+0x90" }
      - { series: 'claviger_share_proven_time_seconds{job="claviger", cluster="acme", instance="node-2", share="2"}', values: "-34560000+0x9 600+0x80" }
    promql_expr_test:
      - expr: ALERTS{alertname="ClavigerShareNotProven", alertstate="firing"}
        eval_time: 70m
        exp_samples:
          - labels: ALERTS{alertname="ClavigerShareNotProven", alertstate="firing", severity="warning", job="claviger", cluster="acme", share="1"}
            value: 1

  - name: one sealed node is a warning, a sealed cluster wakes somebody
    interval: 1m
    input_series:
      - { series: 'claviger_seal_open{job="claviger", cluster="acme", instance="node-1"}', values: "1+0x20" }
      - { series: 'claviger_seal_open{job="claviger", cluster="acme", instance="node-2"}', values: "1 1 0+0x18" }
      - { series: 'claviger_seal_open{job="claviger", cluster="shut", instance="node-3"}', values: "1 1 0+0x18" }
      - { series: 'claviger_seal_open{job="claviger", cluster="shut", instance="node-4"}', values: "1 1 0+0x3 1+0x14" }
      - { series: 'claviger_seal_open{job="claviger", cluster="brief", instance="node-5"}', values: "1 1 0 1+0x17" }
    promql_expr_test:
      - expr: ALERTS{alertname="ClavigerClusterSealed", alertstate="firing"}
        eval_time: 4m
        exp_samples:
          - labels: ALERTS{alertname="ClavigerClusterSealed", alertstate="firing", severity="critical", job="claviger", cluster="shut"}
            value: 1
      - expr: ALERTS{alertname="ClavigerNodeSealed", alertstate="firing"}
        eval_time: 11m
        exp_samples: []
      - expr: ALERTS{alertname="ClavigerNodeSealed", alertstate="firing"}
        eval_time: 12m
        exp_samples:
          - labels: ALERTS{alertname="ClavigerNodeSealed", alertstate="firing", severity="warning", job="claviger", cluster="acme", instance="node-2"}
            value: 1
          - labels: ALERTS{alertname="ClavigerNodeSealed", alertstate="firing", severity="warning", job="claviger", cluster="shut", instance="node-3"}
            value: 1
      - expr: ALERTS{alertname="ClavigerClusterSealed", alertstate="firing"}
        eval_time: 12m
        exp_samples: []

  - name: a witness wakes no one, and a cut-off learner does
    interval: 1m
    input_series:
      - { series: 'up{job="claviger", cluster="acme", instance="node-4"}', values: "1+0x20" }
      - { series: 'claviger_serving{job="claviger", cluster="acme", instance="node-4"}', values: "1+0x20" }
      - { series: 'claviger_seal_open{job="claviger", cluster="acme", instance="node-4"}', values: "1+0x20" }
      - { series: 'claviger_cut_off_time_left_seconds{job="claviger", cluster="acme", instance="node-4"}', values: "_x14 3600-60x5" }
      - { series: 'up{job="claviger", cluster="acme", instance="node-7"}', values: "1+0x20" }
      - { series: 'claviger_serving{job="claviger", cluster="acme", instance="node-7"}', values: "0+0x20" }
      - { series: 'claviger_seal_open{job="claviger", cluster="acme", instance="node-7"}', values: "0+0x20" }
      - { series: 'claviger_witness{job="claviger", cluster="acme", instance="node-7"}', values: "1+0x20" }
    promql_expr_test:
      - expr: ALERTS{alertname=~"ClavigerNodeSealed|ClavigerNodeNotServing|ClavigerCutOff"}
        eval_time: 13m
        exp_samples: []
      - expr: ALERTS{alertname=~"ClavigerNodeSealed|ClavigerNodeNotServing|ClavigerCutOff"}
        eval_time: 16m
        exp_samples:
          - labels: ALERTS{alertname="ClavigerCutOff", alertstate="firing", severity="warning", job="claviger", cluster="acme", instance="node-4"}
            value: 1

  - name: no leader, and one too many
    interval: 1m
    input_series:
      - { series: 'claviger_raft_is_leader{job="claviger", cluster="acme", instance="node-1"}', values: "1+0x5 0+0x4" }
      - { series: 'claviger_raft_is_leader{job="claviger", cluster="acme", instance="node-2"}', values: "0+0x5 1+0x4" }
      - { series: 'claviger_raft_is_leader{job="claviger", cluster="none", instance="node-3"}', values: "1 1 0+0x8" }
      - { series: 'claviger_raft_is_leader{job="claviger", cluster="none", instance="node-4"}', values: "0+0x10" }
      - { series: 'claviger_raft_is_leader{job="claviger", cluster="torn", instance="node-5"}', values: "1+0x10" }
      - { series: 'claviger_raft_is_leader{job="claviger", cluster="torn", instance="node-6"}', values: "0 0 1+0x8" }
    promql_expr_test:
      - expr: ALERTS{alertname="ClavigerNoLeader", alertstate="firing"}
        eval_time: 2m
        exp_samples: []
      - expr: ALERTS{alertname="ClavigerNoLeader", alertstate="firing"}
        eval_time: 8m
        exp_samples:
          - labels: ALERTS{alertname="ClavigerNoLeader", alertstate="firing", severity="critical", job="claviger", cluster="none"}
            value: 1
      - expr: ALERTS{alertname="ClavigerTwoLeaders", alertstate="firing"}
        eval_time: 8m
        exp_samples:
          - labels: ALERTS{alertname="ClavigerTwoLeaders", alertstate="firing", severity="warning", job="claviger", cluster="torn"}
            value: 1

  - name: a lead that goes back and forth is told, a rolling restart of three nodes is not
    interval: 1m
    input_series:
      - { series: 'claviger_raft_is_leader{job="claviger", cluster="acme", instance="node-1"}', values: "1+0x3 0+0x16" }
      - { series: 'claviger_raft_is_leader{job="claviger", cluster="acme", instance="node-2"}', values: "0+0x3 1+0x3 0+0x12" }
      - { series: 'claviger_raft_is_leader{job="claviger", cluster="acme", instance="node-3"}', values: "0+0x7 1+0x12" }
      - { series: 'claviger_raft_is_leader{job="claviger", cluster="torn", instance="node-4"}', values: "1 1 0 0 1 1 0 0 1 1 0 0 1 1 0 0 1 1" }
      - { series: 'claviger_raft_is_leader{job="claviger", cluster="torn", instance="node-5"}', values: "0 0 1 1 0 0 1 1 0 0 1 1 0 0 1 1 0 0" }
    promql_expr_test:
      - expr: cluster:claviger_raft_is_leader:changes15m
        eval_time: 15m
        exp_samples:
          - labels: cluster:claviger_raft_is_leader:changes15m{job="claviger", cluster="acme"}
            value: 2
          - labels: cluster:claviger_raft_is_leader:changes15m{job="claviger", cluster="torn"}
            value: 7
      - expr: ALERTS{alertname="ClavigerLeaderFlapping", alertstate="firing"}
        eval_time: 15m
        exp_samples:
          - labels: ALERTS{alertname="ClavigerLeaderFlapping", alertstate="firing", severity="warning", job="claviger", cluster="torn"}
            value: 1

  - name: elections without end are told, a node that comes back with an old term is not
    interval: 1m
    input_series:
      - { series: 'claviger_raft_term{job="claviger", cluster="acme", instance="node-1"}', values: "60+0x10 61+0x20" }
      - { series: 'claviger_raft_term{job="claviger", cluster="acme", instance="node-2"}', values: "_x18 9 61+0x10" }
      - { series: 'claviger_raft_term{job="claviger", cluster="torn", instance="node-3"}', values: "7+0x30" }
      - { series: 'claviger_raft_term{job="claviger", cluster="torn", instance="node-4"}', values: "7+1x30" }
    promql_expr_test:
      - expr: cluster:claviger_raft_term:growth15m
        eval_time: 20m
        exp_samples:
          - labels: cluster:claviger_raft_term:growth15m{job="claviger", cluster="acme"}
            value: 1
          - labels: cluster:claviger_raft_term:growth15m{job="claviger", cluster="torn"}
            value: 15
      - expr: ALERTS{alertname="ClavigerElectionsFail", alertstate="firing"}
        eval_time: 20m
        exp_samples:
          - labels: ALERTS{alertname="ClavigerElectionsFail", alertstate="firing", severity="warning", job="claviger", cluster="torn"}
            value: 1

  - name: a node that stands still is behind, one that is a minute late or in a cluster at rest is not
    interval: 1m
    input_series:
      - { series: 'claviger_raft_applied_index{job="claviger", cluster="acme", instance="node-1"}', values: "100+600x20" }
      - { series: 'claviger_raft_applied_index{job="claviger", cluster="acme", instance="node-2"}', values: "100 100+600x19" }
      - { series: 'claviger_raft_applied_index{job="claviger", cluster="acme", instance="node-3"}', values: "100+0x20" }
      - { series: 'claviger_raft_applied_index{job="claviger", cluster="rest", instance="node-4"}', values: "50+0x20" }
      - { series: 'claviger_raft_applied_index{job="claviger", cluster="rest", instance="node-5"}', values: "50+0x20" }
    promql_expr_test:
      - expr: instance:claviger_raft_applied_lag:entries
        eval_time: 10m
        exp_samples:
          - labels: instance:claviger_raft_applied_lag:entries{job="claviger", cluster="acme", instance="node-1"}
            value: 0
          - labels: instance:claviger_raft_applied_lag:entries{job="claviger", cluster="acme", instance="node-2"}
            value: 600
          - labels: instance:claviger_raft_applied_lag:entries{job="claviger", cluster="acme", instance="node-3"}
            value: 6000
          - labels: instance:claviger_raft_applied_lag:entries{job="claviger", cluster="rest", instance="node-4"}
            value: 0
          - labels: instance:claviger_raft_applied_lag:entries{job="claviger", cluster="rest", instance="node-5"}
            value: 0
      - expr: ALERTS{alertname="ClavigerNodeBehind", alertstate="firing"}
        eval_time: 10m
        exp_samples:
          - labels: ALERTS{alertname="ClavigerNodeBehind", alertstate="firing", severity="warning", job="claviger", cluster="acme", instance="node-3"}
            value: 1

  - name: a first refusal counts as a whole; what a node did before it was scraped does not
    interval: 1m
    input_series:
      - { series: 'up{job="claviger", cluster="acme", instance="node-1"}', values: "1+0x20" }
      - { series: 'up{job="claviger", cluster="acme", instance="node-2"}', values: "_x10 1+0x10" }
      - { series: 'claviger_requests_total{job="claviger", cluster="acme", instance="node-1", operation="Encrypt", outcome="no_quorum"}', values: "_x10 4+0x10" }
      - { series: 'claviger_requests_total{job="claviger", cluster="acme", instance="node-2", operation="Encrypt", outcome="no_quorum"}', values: "_x10 9+0x10" }
    promql_expr_test:
      - expr: instance:claviger_requests:increase5m
        eval_time: 12m
        exp_samples:
          - labels: instance:claviger_requests:increase5m{job="claviger", cluster="acme", instance="node-1"}
            value: 4
          - labels: instance:claviger_requests:increase5m{job="claviger", cluster="acme", instance="node-2"}
            value: 0
      - expr: instance:claviger_requests:increase5m
        eval_time: 17m
        exp_samples:
          - labels: instance:claviger_requests:increase5m{job="claviger", cluster="acme", instance="node-1"}
            value: 0
          - labels: instance:claviger_requests:increase5m{job="claviger", cluster="acme", instance="node-2"}
            value: 0
      - expr: ALERTS{alertname="ClavigerNoQuorum", alertstate="firing"}
        eval_time: 14m
        exp_samples:
          - labels: ALERTS{alertname="ClavigerNoQuorum", alertstate="firing", severity="warning", job="claviger", cluster="acme", instance="node-1"}
            value: 1

  - name: outcomes that an operator must hear of at once
    interval: 1m
    input_series:
      - { series: 'up{job="claviger", cluster="acme", instance="node-1"}', values: "1+0x20" }
      - { series: 'up{job="claviger", cluster="acme", instance="node-2"}', values: "1+0x20" }
      - { series: 'claviger_requests_total{job="claviger", cluster="acme", instance="node-1", operation="Decrypt", outcome="ok"}', values: "0+9x20" }
      - { series: 'claviger_requests_total{job="claviger", cluster="acme", instance="node-1", operation="Decrypt", outcome="book_full"}', values: "_x10 1+0x10" }
      - { series: 'claviger_requests_total{job="claviger", cluster="acme", instance="node-1", operation="GetKey", outcome="broken"}', values: "_x10 1+0x10" }
      - { series: 'claviger_requests_total{job="claviger", cluster="acme", instance="node-1", operation="OfferShare", outcome="share"}', values: "_x10 1+0x10" }
      - { series: 'claviger_requests_total{job="claviger", cluster="acme", instance="node-2", operation="Decrypt", outcome="undecryptable"}', values: "0+9x20" }
      - { series: 'claviger_requests_total{job="claviger", cluster="acme", instance="node-2", operation="OfferShare", outcome="ok"}', values: "0+1x20" }
      - { series: 'claviger_requests_total{job="claviger", cluster="acme", instance="node-2", operation="Decrypt", outcome="book_full"}', values: "5+0x20" }
      - { series: 'claviger_requests_total{job="claviger", cluster="acme", instance="node-2", operation="GetKey", outcome="broken"}', values: "5+0x20" }
      - { series: 'claviger_requests_total{job="claviger", cluster="acme", instance="node-2", operation="OfferShare", outcome="share"}', values: "5+0x20" }
    promql_expr_test:
      - expr: ALERTS{alertname=~"ClavigerAuditBookFailed|ClavigerBroken|ClavigerShareRefused", alertstate="firing"}
        eval_time: 9m
        exp_samples: []
      - expr: ALERTS{alertname=~"ClavigerAuditBookFailed|ClavigerBroken|ClavigerShareRefused", alertstate="firing"}
        eval_time: 11m
        exp_samples:
          - labels: ALERTS{alertname="ClavigerAuditBookFailed", alertstate="firing", severity="warning", job="claviger", cluster="acme", instance="node-1"}
            value: 1
          - labels: ALERTS{alertname="ClavigerBroken", alertstate="firing", severity="warning", job="claviger", cluster="acme", instance="node-1", operation="GetKey"}
            value: 1
          - labels: ALERTS{alertname="ClavigerShareRefused", alertstate="firing", severity="warning", job="claviger", cluster="acme", instance="node-1"}
            value: 1

  - name: an audit log that grows is good, one that shrinks is not
    interval: 1m
    input_series:
      - { series: 'claviger_audit_pages{job="claviger", cluster="acme", instance="node-1"}', values: "10+5x20" }
      - { series: 'claviger_audit_pages{job="claviger", cluster="acme", instance="node-2"}', values: "10+5x9 54+5x10" }
    promql_expr_test:
      - expr: ALERTS{alertname="ClavigerAuditBookShrank", alertstate="firing"}
        eval_time: 9m
        exp_samples: []
      - expr: ALERTS{alertname="ClavigerAuditBookShrank", alertstate="firing"}
        eval_time: 10m
        exp_samples:
          - labels: ALERTS{alertname="ClavigerAuditBookShrank", alertstate="firing", severity="warning", job="claviger", cluster="acme", instance="node-2"}
            value: 1

  - name: denials are told when there are many more than usual
    interval: 1m
    input_series:
      - { series: 'up{job="claviger", cluster="acme", instance="node-1"}', values: "1+0x80" }
      - { series: 'up{job="claviger", cluster="acme", instance="node-2"}', values: "1+0x80" }
      - { series: 'up{job="claviger", cluster="acme", instance="node-3"}', values: "1+0x80" }
      # Always many, and 30 a minute after an hour: no more than usual.
      - { series: 'claviger_requests_total{job="claviger", cluster="acme", instance="node-1", operation="Encrypt", outcome="denied"}', values: "0+20x60 1230+30x19" }
      # Few, and 30 a minute after an hour.
      - { series: 'claviger_requests_total{job="claviger", cluster="acme", instance="node-2", operation="Encrypt", outcome="denied"}', values: "0+1x60 90+30x19" }
      # None ever before.
      - { series: 'claviger_requests_total{job="claviger", cluster="acme", instance="node-3", operation="Decrypt", outcome="unauthenticated"}', values: "_x62 25+0x17" }
    promql_expr_test:
      - expr: ALERTS{alertname="ClavigerDeniedSurge", alertstate="firing"}
        eval_time: 60m
        exp_samples: []
      - expr: ALERTS{alertname="ClavigerDeniedSurge", alertstate="firing"}
        eval_time: 65m
        exp_samples:
          - labels: ALERTS{alertname="ClavigerDeniedSurge", alertstate="firing", severity="warning", job="claviger", cluster="acme", instance="node-2"}
            value: 1
          - labels: ALERTS{alertname="ClavigerDeniedSurge", alertstate="firing", severity="warning", job="claviger", cluster="acme", instance="node-3"}
            value: 1

  - name: the cluster's own failures are told, callers' mistakes and a handful are not
    interval: 1m
    input_series:
      - { series: 'up{job="claviger", cluster="acme", instance="node-1"}', values: "1+0x20" }
      - { series: 'up{job="claviger", cluster="acme", instance="node-2"}', values: "1+0x20" }
      - { series: 'up{job="claviger", cluster="acme", instance="node-3"}', values: "1+0x20" }
      - { series: 'claviger_requests_total{job="claviger", cluster="acme", instance="node-1", operation="Encrypt", outcome="ok"}', values: "0+90x20" }
      - { series: 'claviger_requests_total{job="claviger", cluster="acme", instance="node-1", operation="Encrypt", outcome="deadline"}', values: "0+10x20" }
      - { series: 'claviger_requests_total{job="claviger", cluster="acme", instance="node-2", operation="Encrypt", outcome="sealed"}', values: "0+90x20" }
      - { series: 'claviger_requests_total{job="claviger", cluster="acme", instance="node-2", operation="Decrypt", outcome="undecryptable"}', values: "0+90x20" }
      - { series: 'claviger_requests_total{job="claviger", cluster="acme", instance="node-3", operation="Encrypt", outcome="deadline"}', values: "0+1x20" }
    promql_expr_test:
      - expr: instance:claviger_requests_failed:ratio5m
        eval_time: 15m
        exp_samples:
          - labels: instance:claviger_requests_failed:ratio5m{job="claviger", cluster="acme", instance="node-1"}
            value: 0.1
          - labels: instance:claviger_requests_failed:ratio5m{job="claviger", cluster="acme", instance="node-3"}
            value: 1
      - expr: ALERTS{alertname="ClavigerErrorRatio", alertstate="firing"}
        eval_time: 15m
        exp_samples:
          - labels: ALERTS{alertname="ClavigerErrorRatio", alertstate="firing", severity="warning", job="claviger", cluster="acme", instance="node-1"}
            value: 1

  - name: a disk that fills, and one that is full
    interval: 2m
    input_series:
      - { series: 'claviger_disk_free_bytes{job="claviger", cluster="acme", instance="node-1"}', values: "8589934592+0x250" }
      - { series: 'claviger_disk_free_bytes{job="claviger", cluster="acme", instance="node-2"}', values: "8589934592-8000000x250" }
      - { series: 'claviger_disk_free_bytes{job="claviger", cluster="acme", instance="node-3"}', values: "1000000000+0x250" }
      - { series: 'claviger_disk_free_bytes{job="claviger", cluster="acme", instance="node-4"}', values: "99000000000-80000000x250" }
    promql_expr_test:
      - expr: ALERTS{alertname="ClavigerDiskFilling", alertstate="firing"}
        eval_time: 8h
        exp_samples:
          - labels: ALERTS{alertname="ClavigerDiskFilling", alertstate="firing", severity="warning", job="claviger", cluster="acme", instance="node-2"}
            value: 1
      - expr: ALERTS{alertname="ClavigerDiskFull", alertstate="firing"}
        eval_time: 8h
        exp_samples:
          - labels: ALERTS{alertname="ClavigerDiskFull", alertstate="firing", severity="warning", job="claviger", cluster="acme", instance="node-3"}
            value: 1

  - name: a disk is reported 60 days ahead, and again when only its reserve is left
    interval: 2m
    input_series:
      - { series: 'claviger_disk_days_until_full{job="claviger", cluster="acme", instance="node-1"}', values: "61+0x40" }
      - { series: 'claviger_disk_days_until_full{job="claviger", cluster="acme", instance="node-2"}', values: "59+0x40" }
      - { series: 'claviger_disk_days_until_full{job="claviger", cluster="acme", instance="node-3"}', values: "0+0x40" }
      - { series: 'claviger_disk_reserve_in_use{job="claviger", cluster="acme", instance="node-2"}', values: "0+0x40" }
      - { series: 'claviger_disk_reserve_in_use{job="claviger", cluster="acme", instance="node-3"}', values: "1+0x40" }
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertname=~"ClavigerDisk.*", alertstate="firing"})
        eval_time: 70m
        exp_samples:
          - labels: '{alertname="ClavigerDiskRunsOut", instance="node-2"}'
            value: 1
          - labels: '{alertname="ClavigerDiskReserveInUse", instance="node-3"}'
            value: 1

  - name: free space is compared with the database, and old keys that stay and unreadable records fire
    interval: 1m
    input_series:
      - { series: 'claviger_disk_free_bytes{job="claviger", cluster="acme", instance="node-1"}', values: "8000000000+0x40" }
      - { series: 'claviger_disk_free_bytes{job="claviger", cluster="acme", instance="node-2"}', values: "8000000000+0x40" }
      - { series: 'claviger_database_size_bytes{job="claviger", cluster="acme", instance="node-1"}', values: "3000000000+0x40" }
      - { series: 'claviger_database_size_bytes{job="claviger", cluster="acme", instance="node-2"}', values: "5000000000+0x40" }
      - { series: 'claviger_old_keys_removal_blocked{job="claviger", cluster="acme", instance="node-1"}', values: "0+0x29 1+0x10" }
      - { series: 'claviger_old_keys_removal_blocked{job="claviger", cluster="acme", instance="node-2"}', values: "1+0x40" }
      - { series: 'claviger_records_unreadable{job="claviger", cluster="acme", instance="node-1"}', values: "0+0x40" }
      - { series: 'claviger_records_unreadable{job="claviger", cluster="acme", instance="node-2"}', values: "1+0x40" }
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname=~"ClavigerDiskSmallForState|ClavigerOldKeysStay|ClavigerRecordsUnreadable", alertstate="firing"})
        eval_time: 35m
        exp_samples:
          - labels: '{instance="node-2"}'
            value: 3

  - name: a disk that stays slow is told, one stall is not
    interval: 1m
    input_series:
      - { series: 'claviger_disk_sync_duration_seconds_count{job="claviger", cluster="acme", instance="node-1"}', values: "0+100x20" }
      - { series: 'claviger_disk_sync_duration_seconds_sum{job="claviger", cluster="acme", instance="node-1"}', values: "0+0.2x9 90+0.2x10" }
      - { series: 'claviger_disk_sync_duration_seconds_count{job="claviger", cluster="acme", instance="node-2"}', values: "0+100x20" }
      - { series: 'claviger_disk_sync_duration_seconds_sum{job="claviger", cluster="acme", instance="node-2"}', values: "0+40x20" }
    promql_expr_test:
      - expr: max by (instance) (max_over_time(ALERTS{alertname="ClavigerDiskSlow", alertstate="firing"}[20m]))
        eval_time: 20m
        exp_samples:
          - labels: '{instance="node-2"}'
            value: 1

  - name: a peer that lags is told after five minutes, replicas that differ at once
    interval: 1m
    input_series:
      - { series: 'claviger_raft_peer_lag_entries{job="claviger", cluster="acme", instance="node-1", peer="2"}', values: "0+2x20" }
      - { series: 'claviger_raft_peer_lag_entries{job="claviger", cluster="acme", instance="node-1", peer="3"}', values: "5 2000+500x19" }
      - { series: 'claviger_state_disputes_total{job="claviger", cluster="acme", instance="node-1"}', values: "0+0x20" }
      - { series: 'claviger_state_disputes_total{job="claviger", cluster="torn", instance="node-4"}', values: "0+0x10 1+0x10" }
      - { series: 'claviger_snapshots_refused_total{job="claviger", cluster="torn", instance="node-5"}', values: "0+0x10 1+0x10" }
    promql_expr_test:
      - expr: ALERTS{alertname=~"ClavigerPeerLag|ClavigerDiverged|ClavigerSnapshotRefused", alertstate="firing"}
        eval_time: 5m
        exp_samples: []
      - expr: ALERTS{alertname="ClavigerPeerLag", alertstate="firing"}
        eval_time: 7m
        exp_samples:
          - labels: ALERTS{alertname="ClavigerPeerLag", alertstate="firing", severity="warning", job="claviger", cluster="acme", instance="node-1", peer="3"}
            value: 1
      - expr: ALERTS{alertname="ClavigerSnapshotRefused", alertstate="firing"}
        eval_time: 13m
        exp_samples:
          - labels: ALERTS{alertname="ClavigerSnapshotRefused", alertstate="firing", severity="warning", job="claviger", cluster="torn", instance="node-5"}
            value: 1
      - expr: ALERTS{alertname="ClavigerDiverged", alertstate="firing"}
        eval_time: 13m
        exp_samples:
          - labels: ALERTS{alertname="ClavigerDiverged", alertstate="firing", severity="warning", job="claviger", cluster="torn", instance="node-4"}
            value: 1

  - name: a peer that has lacked an entry for more than a minute is told, one that joins is not
    interval: 15s
    input_series:
      - { series: 'claviger_raft_peer_lag_seconds{job="claviger", cluster="acme", instance="node-1", peer="2"}', values: "0+0x20" }
      - { series: 'claviger_raft_peer_lag_seconds{job="claviger", cluster="acme", instance="node-1", peer="4"}', values: "9000 9015 0+0x18" }
      - { series: 'claviger_raft_peer_lag_seconds{job="claviger", cluster="acme", instance="node-1", peer="5"}', values: "0+15x20" }
    promql_expr_test:
      - expr: ALERTS{alertname="ClavigerPeerLate", alertstate="firing"}
        eval_time: 2m
        exp_samples: []
      - expr: ALERTS{alertname="ClavigerPeerLate", alertstate="firing"}
        eval_time: 4m
        exp_samples:
          - labels: ALERTS{alertname="ClavigerPeerLate", alertstate="firing", severity="warning", job="claviger", cluster="acme", instance="node-1", peer="5"}
            value: 1

  - name: a node that comes and goes is told, one that was upgraded is not
    interval: 1m
    input_series:
      - { series: 'process_start_time_seconds{job="claviger", cluster="acme", instance="node-1"}', values: "100+0x10 900+0x10" }
      - { series: 'process_start_time_seconds{job="claviger", cluster="acme", instance="node-2"}', values: "100 100 200 200 200 300 300 400+0x13" }
      - { series: 'process_start_time_seconds{job="other", cluster="acme", instance="node-3"}', values: "100+100x20" }
    promql_expr_test:
      - expr: ALERTS{alertname="ClavigerRestarted", alertstate="firing"}
        eval_time: 6m
        exp_samples: []
      - expr: ALERTS{alertname="ClavigerRestarted", alertstate="firing"}
        eval_time: 12m
        exp_samples:
          - labels: ALERTS{alertname="ClavigerRestarted", alertstate="firing", severity="warning", job="claviger", cluster="acme", instance="node-2"}
            value: 1

  - name: pages that an open node does not sign; a sealed one cannot
    interval: 1m
    input_series:
      - { series: 'claviger_seal_open{job="claviger", cluster="acme", instance="node-1"}', values: "1+0x20" }
      - { series: 'claviger_seal_open{job="claviger", cluster="acme", instance="node-2"}', values: "0+0x20" }
      - { series: 'claviger_audit_unsigned_pages{job="claviger", cluster="acme", instance="node-1"}', values: "0 20000+1000x19" }
      - { series: 'claviger_audit_unsigned_pages{job="claviger", cluster="acme", instance="node-2"}', values: "20000+1000x20" }
    promql_expr_test:
      - expr: ALERTS{alertname="ClavigerAuditUnsigned", alertstate="firing"}
        eval_time: 5m
        exp_samples: []
      - expr: ALERTS{alertname="ClavigerAuditUnsigned", alertstate="firing"}
        eval_time: 7m
        exp_samples:
          - labels: ALERTS{alertname="ClavigerAuditUnsigned", alertstate="firing", severity="warning", job="claviger", cluster="acme", instance="node-1"}
            value: 1

  - name: a failed audit log is reported before any caller is refused
    interval: 1m
    input_series:
      - { series: 'claviger_audit_book_failed{job="claviger", cluster="acme", instance="node-1"}', values: "0+0x3 1+0x17" }
      - { series: 'claviger_audit_book_failed{job="claviger", cluster="acme", instance="node-2"}', values: "0+0x20" }
    promql_expr_test:
      - expr: ALERTS{alertname="ClavigerAuditBookFailed", alertstate="firing"}
        eval_time: 5m
        exp_samples:
          - labels: ALERTS{alertname="ClavigerAuditBookFailed", alertstate="firing", severity="warning", job="claviger", cluster="acme", instance="node-1"}
            value: 1

  - name: a listener that is full, and one that somebody knocks at
    interval: 1m
    input_series:
      - { series: 'claviger_requests_turned_away_total{job="claviger", cluster="acme", instance="node-1", listener="clients"}', values: "0+5x30" }
      - { series: 'claviger_connections_refused_total{job="claviger", cluster="acme", instance="node-1", listener="clients"}', values: "0+0x30" }
      - { series: 'claviger_requests_turned_away_total{job="claviger", cluster="acme", instance="node-2", listener="clients"}', values: "0 0 7+0x28" }
      - { series: 'claviger_connections_refused_total{job="claviger", cluster="acme", instance="node-2", listener="clients"}', values: "0+0x30" }
      - { series: 'claviger_handshakes_failed_total{job="claviger", cluster="acme", instance="node-1", listener="clients"}', values: "0+9x30" }
      - { series: 'claviger_handshakes_failed_total{job="claviger", cluster="acme", instance="node-1", listener="peers"}', values: "0+0x30" }
      - { series: 'claviger_handshakes_failed_total{job="claviger", cluster="acme", instance="node-2", listener="peers"}', values: "0+2x30" }
    promql_expr_test:
      - expr: ALERTS{alertname="ClavigerTurnedAway", alertstate="firing"}
        eval_time: 12m
        exp_samples:
          - labels: ALERTS{alertname="ClavigerTurnedAway", alertstate="firing", severity="warning", job="claviger", cluster="acme", instance="node-1", listener="clients"}
            value: 1
      - expr: ALERTS{alertname="ClavigerPeersDoNotBelieve", alertstate="firing"}
        eval_time: 25m
        exp_samples:
          - labels: ALERTS{alertname="ClavigerPeersDoNotBelieve", alertstate="firing", severity="warning", job="claviger", cluster="acme", instance="node-2", listener="peers"}
            value: 1

  - name: certificates, with their texts
    interval: 1m
    input_series:
      - { series: 'claviger_tls_certificate_expiry_seconds{job="claviger", cluster="acme", instance="node-1", certificate="tls.clients"}', values: "5184000-60x20" }
      - { series: 'claviger_tls_certificate_expiry_seconds{job="claviger", cluster="acme", instance="node-1", certificate="tls.peers"}', values: "1123800-60x20" }
      - { series: 'claviger_tls_certificate_expiry_seconds{job="claviger", cluster="acme", instance="node-2", certificate="tls.peers"}', values: "87000-60x20" }
      - { series: 'claviger_tls_certificate_expiry_seconds{job="claviger", cluster="acme", instance="node-3", certificate="tls.clients"}', values: "1209960-60x20" }
      - { series: 'claviger_tls_last_reload_successful{job="claviger", cluster="acme", instance="node-1"}', values: "1+0x20" }
      - { series: 'claviger_tls_last_reload_successful{job="claviger", cluster="acme", instance="node-2"}', values: "1+0x3 0+0x16" }
      - { series: 'claviger_handshakes_expiring_total{job="claviger", cluster="acme", instance="node-1", listener="kmip"}', values: "0+0x7 1+0x12" }
      - { series: 'claviger_handshakes_expiring_total{job="claviger", cluster="acme", instance="node-1", listener="peers"}', values: "0+1x20" }
    promql_expr_test:
      - expr: ALERTS{alertname="ClavigerCallerCertificateExpiring"}
        eval_time: 5m
        exp_samples: []
      - expr: ALERTS{alertname="ClavigerCallerCertificateExpiring"}
        eval_time: 20m
        exp_samples:
          - labels: ALERTS{alertname="ClavigerCallerCertificateExpiring", alertstate="firing", severity="warning", job="claviger", cluster="acme"}
            value: 1
      - expr: ALERTS{alertname="ClavigerCertificateNotRead", alertstate="firing"}
        eval_time: 5m
        exp_samples:
          - labels: ALERTS{alertname="ClavigerCertificateNotRead", alertstate="firing", severity="warning", job="claviger", cluster="acme", instance="node-2"}
            value: 1
      - expr: ALERTS{alertname="ClavigerCertificateExpiring", alertstate="firing"}
        eval_time: 9m
        exp_samples:
          - labels: ALERTS{alertname="ClavigerCertificateExpiring", alertstate="firing", severity="warning", job="claviger", cluster="acme", instance="node-1", certificate="tls.peers"}
            value: 1
    alert_rule_test:
      - alertname: ClavigerCertificateExpiring
        eval_time: 10m
        exp_alerts:
          - exp_labels: { severity: warning, job: claviger, cluster: acme, instance: node-1, certificate: tls.peers }
            exp_annotations:
              summary: "The certificate tls.peers of Claviger node node-1 expires in 13d 0h 0m 0s"
              description: >-
                Renew it with your own authority, or with `claviger cert renew`. A peer certificate must keep the node's
                identity key. The node reads the new file within five seconds; `claviger cert show` describes a file. A name that ends
                in .ca is an authority: add the new authority beside the old one in that file, on all nodes and callers, before you use
                any certificate that it issued.
      - alertname: ClavigerCertificateExpiresSoon
        eval_time: 10m
        exp_alerts:
          - exp_labels: { severity: warning, job: claviger, cluster: acme, instance: node-2, certificate: tls.peers }
            exp_annotations:
              summary: "The certificate tls.peers of Claviger node node-2 has 1d 0h 0m 0s left"
              description: >-
                Callers reject the node once tls.clients expires, and peers reject it once tls.peers expires. A node with an expired
                certificate cannot restart. Renew it now: `claviger cert renew`; `claviger cert show` describes a file. If
                the file is already new, the node could not read it: `journalctl -u clavigerd` says why.

  - name: backups that cannot be deleted fire after a day
    interval: 1m
    input_series:
      - { series: 'claviger_backup_undeleted{to="s3://keys/prod"}', values: "3+0x1500" }
    promql_expr_test:
      - expr: count(ALERTS{alertname="ClavigerBackupsNotDeleted", alertstate="firing"})
        eval_time: 23h
        exp_samples: []
      - expr: count(ALERTS{alertname="ClavigerBackupsNotDeleted", alertstate="firing"})
        eval_time: 25h
        exp_samples:
          - value: 1

  - name: an issuer is stale only if no node has had a refresh
    interval: 1m
    input_series:
      - { series: 'claviger_issuer_refresh_timestamp_seconds{job="claviger", cluster="acme", instance="node-1", issuer="prod"}', values: "0+0x40" }
      - { series: 'claviger_issuer_refresh_timestamp_seconds{job="claviger", cluster="acme", instance="node-2", issuer="prod"}', values: "0+60x40" }
      - { series: 'claviger_issuer_refresh_timestamp_seconds{job="claviger", cluster="acme", instance="node-1", issuer="ci"}', values: "0+0x40" }
    alert_rule_test:
      - alertname: ClavigerIssuerKeysStale
        eval_time: 19m
        exp_alerts: []
      - alertname: ClavigerIssuerKeysStale
        eval_time: 30m
        exp_alerts:
          - exp_labels: { severity: warning, job: claviger, cluster: acme, issuer: ci }
            exp_annotations:
              summary: "The keys of Claviger's issuer ci were last refreshed 30m 0s ago"
              description: >-
                Its JWTs will fail when it changes its key, and keys that it has withdrawn still work. Read the log of its timer
                (`journalctl -u 'claviger-issuer@*'`) or of its CronJob. `claviger issuer list` names its refresher.

  - name: a credential fires once for its cluster, two weeks before it expires
    interval: 1m
    input_series:
      - { series: 'claviger_credential_expiry_timestamp_seconds{job="claviger", cluster="acme", instance="node-1"}', values: "871200+0x120" }
      - { series: 'claviger_credential_expiry_timestamp_seconds{job="claviger", cluster="acme", instance="node-2"}', values: "871200+0x120" }
      - { series: 'claviger_credential_expiry_timestamp_seconds{job="claviger", cluster="other", instance="node-1"}', values: "1296000+0x120" }
    alert_rule_test:
      - alertname: ClavigerCredentialExpiring
        eval_time: 2h
        exp_alerts:
          - exp_labels: { severity: warning, job: claviger, cluster: acme }
            exp_annotations:
              summary: "A credential of Claviger that is in use expires in 10d 0h 0m 0s"
              description: >-
                `claviger credential list` shows which. Create a second one, which custodians must approve, deploy it, and delete the
                first. The alert also ends when the credential has expired.
