# Recording and alert rules for Claviger nodes. docs/metrics.md lists the metrics.
#
# They need a scrape job named `claviger` and a label `instance` that names the node; a label `cluster` where one Prometheus
# follows several clusters. claviger.rules.test.yml shows each alert firing and not firing: `make deploy-check`.
#
# severity: `critical` means that the cluster cannot answer, and nothing else. ClavigerClusterDown fires in every outage; the other
# critical alerts fire beside it, and name the cause. `warning` needs action today. If you want pages for more than outages, begin with
# ClavigerCutOff, ClavigerDiverged, ClavigerBackupWentBack, ClavigerKeysUnreadable, ClavigerDiskFull and
# ClavigerCertificateExpiresSoon.
#
# risk: `data loss` means that keys or data are or will be lost. `claviger doctor` reports each of these too, and a test checks that.

groups:
  - name: claviger-records
    rules:
      # A series starts above zero with its first refusal, and increase() misses that step. So a series that did not exist five
      # minutes ago counts in full, if its node was scraped then.
      - record: instance_operation_outcome:claviger_requests:increase5m
        expr: |
          (claviger_requests_total unless claviger_requests_total offset 5m)
            and on (job, cluster, instance) (up{job="claviger"} offset 5m == 1)
          or increase(claviger_requests_total[5m])
      - record: instance:claviger_requests:increase5m
        expr: sum by (job, cluster, instance) (instance_operation_outcome:claviger_requests:increase5m)
      # Calls that lack the required right or a trusted identity.
      - record: instance:claviger_requests_denied:increase5m
        expr: |
          sum by (job, cluster, instance) (
            instance_operation_outcome:claviger_requests:increase5m{outcome=~"denied|unauthenticated"}
          )
      # The cluster's own failures. This excludes caller errors. It also excludes nodes that are sealed, stopping or not founded:
      # they have their own alerts and redirect callers.
      - record: instance:claviger_requests_failed:increase5m
        expr: |
          sum by (job, cluster, instance) (
            instance_operation_outcome:claviger_requests:increase5m{
              outcome=~"broken|no_quorum|deadline|overloaded|contended|behind|book_full|unknown"
            }
          )
      - record: instance:claviger_requests_failed:ratio5m
        expr: instance:claviger_requests_failed:increase5m / (instance:claviger_requests:increase5m > 0)
      # Entries that a node is behind the furthest one. Nodes are scraped at different moments, so a busy cluster shows a few.
      - record: instance:claviger_raft_applied_lag:entries
        expr: |
          max by (job, cluster) (claviger_raft_applied_index)
            - on (job, cluster) group_right () claviger_raft_applied_index
      # Each leader change is two changes: one node stops leading, one begins.
      - record: cluster:claviger_raft_is_leader:changes15m
        expr: sum by (job, cluster) (changes(claviger_raft_is_leader[15m])) / 2
      - record: cluster:claviger_raft_term:growth15m
        expr: |
          max by (job, cluster) (claviger_raft_term)
            - max by (job, cluster) (claviger_raft_term offset 15m)

  # One group, because its rules are evaluated in order: the alerts see what was recorded in the same round.
  - name: claviger-availability
    rules:
      # When a host is lost together with its agent, Prometheus shows its last samples for five more minutes. They count for 90 seconds,
      # which allows for a scrape interval of a minute.
      - record: instance:claviger_scraped:bool
        expr: up{job="claviger"} == 1 and timestamp(up{job="claviger"}) > time() - 90
      # Nodes of the last day, unless they last said that they do not vote. Nodes before 0.3.0 do not say.
      - record: instance:claviger_voter:scraped
        expr: |
          (instance:claviger_scraped:bool or 0 * last_over_time(up{job="claviger"}[1d]))
            unless on (job, cluster, instance) last_over_time(claviger_raft_is_voter[1d]) == 0
      # A node before 0.3.0 has no claviger_serving. It counts as serving if it is open, half of the voters are scraped, it knows a
      # leader, its audit log works, and it has not been refusing callers for two minutes. So a partition between such nodes shows
      # only when callers ask.
      - record: instance:claviger_serving:bool
        expr: |
          (
            claviger_serving
            or on (job, cluster, instance) (
              claviger_seal_open == 1
                and on (job, cluster) avg by (job, cluster) (instance:claviger_voter:scraped) >= 0.5
                unless on (job, cluster, instance) claviger_raft_leader_id == 0
                unless on (job, cluster, instance) claviger_audit_book_failed == 1
                unless on (job, cluster, instance) (
                  claviger_requests_total{outcome="no_quorum"} > claviger_requests_total offset 1m
                    and claviger_requests_total offset 1m > claviger_requests_total offset 2m
                    unless on (job, cluster, instance) claviger_barrier_age_seconds < 60
                )
            )
          ) and on (job, cluster, instance) instance:claviger_scraped:bool
      # Each cluster that was scraped within the last day has a value.
      - record: cluster:claviger_serving:nodes
        expr: |
          sum by (job, cluster) (instance:claviger_serving:bool)
            or 0 * count by (job, cluster) (last_over_time(up{job="claviger"}[1d]))

      - alert: ClavigerClusterDown
        expr: cluster:claviger_serving:nodes == 0 or absent(cluster:claviger_serving:nodes)
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: "No node of Claviger cluster {{ $labels.cluster }} can answer"
          description: >-
            No key can be used, or no node is scraped any more. The first line of `claviger operator status` says why. If the cluster
            answers, repair the scraping. If you have removed the cluster, silence this alert for a day.
      - alert: ClavigerMajorityUnreachable
        expr: |
          sum by (job, cluster) (instance:claviger_voter:scraped) <= count by (job, cluster) (instance:claviger_voter:scraped) / 2
            unless cluster:claviger_serving:nodes > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "Claviger cluster {{ $labels.cluster }} has no majority; voters that answer scrapes: {{ $value }}"
          description: >-
            Without a majority of the voters no key can be used, and nothing can be changed. `claviger operator status` says which nodes
            are missing: bring up enough of them for a majority. Never wipe a node's disk to get it started.
      - alert: ClavigerClusterSealed
        expr: max by (job, cluster) (claviger_seal_open) == 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "No node of Claviger cluster {{ $labels.cluster }} is open"
          description: >-
            No key can be used until custodians have opened the cluster: call them, each runs `claviger custodian offer`.
            `claviger operator status` shows the threshold and the ceremony. If the nodes did not restart, a person sealed them:
            ask why before you open.
      - alert: ClavigerNoLeader
        expr: sum by (job, cluster) (claviger_raft_is_leader) == 0 unless cluster:claviger_serving:nodes > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "No scraped node of Claviger cluster {{ $labels.cluster }} is the leader"
          description: >-
            The cluster serves no reads or writes without a leader. `claviger operator status` shows each node's role and which
            nodes are unreachable. Check the network between the nodes (the peer port), their peer certificates and their clocks.
      - alert: ClavigerNodeNotServing
        expr: instance:claviger_serving:bool == 0 unless on (job, cluster, instance) claviger_witness == 1
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "Claviger node {{ $labels.instance }} cannot answer"
          description: >-
            Callers that know other nodes go there. `claviger operator status` gives the reason, and the peers that this node
            cannot reach.
      - alert: ClavigerCutOff
        expr: claviger_cut_off_time_left_seconds and on (job, cluster, instance) instance:claviger_scraped:bool
        for: 30s
        labels:
          severity: warning
        annotations:
          summary: "Claviger node {{ $labels.instance }} is cut off from the voters, and stops in {{ $value | humanizeDuration }}"
          description: >-
            It keeps using keys under the rule `serve_cut_off`, but accepts no changes, and no revocation reaches it. Repair the link,
            or take over if the voters are lost. `claviger operator status` names the next command.

  - name: claviger-nodes
    rules:
      - alert: ClavigerNodeUnreachable
        expr: up{job="claviger"} == 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "Claviger node {{ $labels.instance }} does not answer scrapes"
          description: >-
            Its process has exited, or its metrics are unreachable. `claviger operator status` shows how the other nodes see it. If
            it is down, `journalctl -u clavigerd` on its host says why. Start it; custodians or its HSM then open it.
      - alert: ClavigerNodeMissing
        expr: count_over_time(up{job="claviger"}[6h]) unless up{job="claviger"}
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Claviger node {{ $labels.instance }} is not scraped any more"
          description: >-
            It was scraped within the last six hours. The agent on its host is silent, or the scrape configuration lost the node.
            Check the node with `claviger operator status`, then fix the scraping.

      - alert: ClavigerRestarted
        expr: changes(process_start_time_seconds{job="claviger"}[1h]) > 2
        labels:
          severity: warning
        annotations:
          summary: "Claviger node {{ $labels.instance }} was restarted {{ $value | printf \"%.0f\" }} times within the hour"
          description: >-
            After each restart it was sealed until custodians or its HSM opened it. `journalctl -u clavigerd` on its host says why
            it exited. `claviger operator status` shows whether the other nodes have a majority without it.

  - name: claviger-seal
    rules:
      - alert: ClavigerNodeSealed
        expr: claviger_seal_open == 0 unless claviger_witness == 1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Claviger node {{ $labels.instance }} is sealed"
          description: >-
            It votes and stores data, but serves no callers. It was restarted or sealed by hand, or its cluster was never founded.
            `claviger operator status` says which, and whose shares a ceremony still needs. Custodians open it with
            `claviger custodian offer`. The log on its host distinguishes a restart from a manual seal. Once the node is open, its
            audit log shows who sealed it.

      - alert: ClavigerHsmAway
        expr: claviger_hsm_up == 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "The HSM of Claviger node {{ $labels.instance }} does not answer"
          description: >-
            The node cannot use HSM keys. It keeps serving all other keys, unless `[hsm] needed` is set. A node that starts
            now waits for its custodians. `journalctl -u clavigerd` on its host shows the module's error. After a refused PIN, the
            node tries again only when the PIN file holds a different one.

      - alert: ClavigerHsmKeysMissing
        # Vendors replicate a new key with a delay.
        expr: claviger_hsm_keys_missing > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          risk: data loss
          summary: "The HSM of Claviger node {{ $labels.instance }} lacks key versions: {{ $value }}"
          description: >-
            The node cannot use these versions, and snapshots do not hold them. `claviger operator status` shows which
            other nodes lack versions. `journalctl -u clavigerd` on the node's host has the IDs of the objects. Copy the objects
            from another HSM, or restore them from the HSM's backup.

      - alert: ClavigerCannotOpenItself
        # A sealed node and an HSM that does not answer have alerts of their own.
        expr: claviger_hsm_opens_node == 0 unless claviger_hsm_up == 0 unless claviger_seal_open == 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Claviger node {{ $labels.instance }} would stay sealed after a restart"
          description: >-
            The key of its HSM or program fits no slot, or its configuration has lost [hsm]. `claviger operator status` says which.
            Put the old key back, or run `claviger operator slot add` for this node while it is open.

      - alert: ClavigerPeerReopened
        expr: increase(claviger_peers_reopened_total[15m]) > 0
        labels:
          severity: warning
        annotations:
          summary: "Claviger node {{ $labels.instance }} has opened a peer without custodians"
          description: >-
            A node restarted and asked its peers for the root key, as `[unseal] by_peers` allows. If you expected no restart, an
            attacker may have copied its disk: identify the node (`journalctl -u clavigerd`), remove it
            (`claviger operator remove`), then rotate the keys.

      - alert: ClavigerRecordsUnreadable
        expr: claviger_records_unreadable > 0
        labels:
          severity: warning
        annotations:
          risk: data loss
          summary: "Claviger node {{ $labels.instance }} has skipped {{ $value }} records that it cannot decrypt"
          description: >-
            Lists leave these records out, and calls that need them fail. `journalctl -u clavigerd` names them. Keep every backup:
            an older one may hold the only good copy. If the log says that this node's copy is damaged, replace the node.

      - alert: ClavigerKeysUnreadable
        expr: claviger_keys_unreadable > 0
        labels:
          severity: warning
        annotations:
          risk: data loss
          summary: "Claviger node {{ $labels.instance }} cannot read the records of {{ $value }} keys"
          description: >-
            These keys do not work at this node; all others are still rotated and destroyed by schedule. If only one node says so,
            replace it. If all do, keep every backup: an older one may hold the only good copy.

      - alert: ClavigerClockOffset
        expr: abs(claviger_clock_offset_seconds) > 30
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The clock of Claviger node {{ $labels.instance }} is {{ $value | humanizeDuration }} off"
          description: >-
            A node with a wrong clock refuses JWTs, AWS calls and security keys. Run `timedatectl status` on its host, and fix its
            time source. `claviger doctor` compares all clocks.

      - alert: ClavigerClockLeapt
        expr: claviger_clock_leapt == 1
        labels:
          severity: warning
        annotations:
          summary: "The clock of Claviger node {{ $labels.instance }} has leapt"
          description: >-
            The node destroys nothing until it has run for a day after the leap. Check the time of all nodes today: if most
            clocks stay ahead, key versions are then destroyed before their wait is over.

      - alert: ClavigerClusterTimeWrong
        expr: abs(claviger_cluster_time_seconds - time()) > 3600 and claviger_seal_open == 1
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "Cluster time at Claviger node {{ $labels.instance }} is {{ $value | humanizeDuration }} off"
          description: >-
            Check the clocks of all nodes. Cluster time never goes back: if it is ahead, it stands still until the clocks reach it.
            Until then join tickets, waiting approvals and request ids do not expire.

      # A busy cluster always has some new material, so the alert also needs backups that have stopped.
      - alert: ClavigerKeysWithoutBackup
        expr: max by (cluster) (claviger_key_material_without_backup == 1 and changes(claviger_confirmed_backup_revision[5m]) == 0)
        for: 5m
        labels:
          severity: warning
        annotations:
          risk: data loss
          summary: "Claviger cluster {{ $labels.cluster }} has key material that is in no backup"
          description: >-
            A restore would lose that material, and all data that it has encrypted. Start or fix `claviger-backup run`, or upgrade
            it if it is older than 0.5.0. Until then, run `claviger operator snapshot save`.

      - alert: ClavigerSharesWithoutBackup
        expr: max by (cluster) (claviger_shares_without_backup) == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          risk: data loss
          summary: "The current shares of Claviger cluster {{ $labels.cluster }} open no backup"
          description: >-
            Tell the custodians to keep their old shares. Then start or fix `claviger-backup run`, or run
            `claviger operator snapshot save`.

      - alert: ClavigerRotationWaiting
        expr: max by (cluster) (claviger_keys_rotation_waiting) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value }} rotations in Claviger cluster {{ $labels.cluster }} wait for a copy of their new version"
          description: >-
            The old versions still encrypt. `claviger doctor` names the keys, and says whether the backups or the second region
            are behind.

      - alert: ClavigerRotationOverdue
        expr: claviger_keys_rotation_overdue > 0
        labels:
          severity: warning
        annotations:
          summary: "Claviger node {{ $labels.instance }} sees {{ $value }} keys whose rotation is more than a day late"
          description: >-
            If a key has 4,096 versions, the node's log names its id: destroy old versions. Otherwise run `claviger doctor`:
            the rotation waits for a backup, or the clocks of most voters are a day behind.

      # The counter appears with the first refusal, which increase() alone would miss.
      - alert: ClavigerKeyPendingDestructionUsed
        expr: >-
          sum by (job, cluster) (
            increase(claviger_requests_total{outcome="destroy_scheduled"}[1h]) > 0
            or (claviger_requests_total{outcome="destroy_scheduled"} unless claviger_requests_total offset 1h)
          )
        labels:
          severity: warning
        annotations:
          risk: data loss
          summary: "A caller of Claviger cluster {{ $labels.cluster }} needs a key that is scheduled for destruction"
          description: >-
            `claviger audit search --refused` names the caller and the key. `claviger key restore --enable` brings the version
            back until its wait ends.

      # Some products fetch a key for each file, so only a rise counts: ten times the hourly average of the day before.
      - alert: ClavigerManyObjectsExported
        expr: >-
          sum by (job, cluster) (increase(claviger_objects_exported_total[1h]))
          > 100 + 10 * sum by (job, cluster) (increase(claviger_objects_exported_total[1d] offset 1h)) / 24
        labels:
          severity: warning
        annotations:
          summary: "Callers of Claviger cluster {{ $labels.cluster }} fetch far more raw keys than usual"
          description: >-
            `claviger audit search --operation ExportObject --since 1h` names them. A database that restarts does this too.
            Otherwise lock the caller out with `claviger role deny`, and replace the keys that it has fetched.

      - alert: ClavigerOldTermStays
        expr: max by (job, cluster) (claviger_barrier_terms) > 1
        for: 6h
        labels:
          severity: warning
        annotations:
          summary: "Records of Claviger cluster {{ $labels.cluster }} are still sealed under an older barrier term"
          description: >-
            The cluster normally reseals its records within minutes of a root key rotation or a node's removal. Until then, the keys
            that the removed node knew can open a copy of the state. `journalctl -u clavigerd` on an open node says what blocks the
            resealing.

      - alert: ClavigerShareNotProven
        expr: time() - max by (job, cluster, share) (claviger_share_proven_time_seconds) > 400 * 86400
        for: 1h
        labels:
          severity: warning
        annotations:
          risk: data loss
          summary: "Share {{ $labels.share }} of Claviger cluster {{ $labels.cluster }} is unverified and may be lost"
          description: >-
            Its holder has not proven it for 400 days, or never has. `claviger operator shares` names the holder. Ask them to run
            `claviger custodian rehearse`, which does not unseal anything. If the share is lost, deal new shares
            (`deploy/runbooks/new-shares.md`) while enough others remain.

  - name: claviger-raft
    rules:
      - alert: ClavigerTwoLeaders
        expr: sum by (job, cluster) (claviger_raft_is_leader) > 1
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value }} nodes of Claviger cluster {{ $labels.cluster }} believe that they lead"
          description: >-
            Only the node with the highest term leads. The other is cut off from the majority, and cannot encrypt or decrypt. Run
            `claviger operator status` against each node with --addr to see which peers it reaches, then fix the network.
      - alert: ClavigerNoQuorum
        expr: |
          sum by (job, cluster, instance) (
            instance_operation_outcome:claviger_requests:increase5m{outcome="no_quorum"}
          ) > 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "Claviger node {{ $labels.instance }} refuses callers: it reaches no majority"
          description: >-
            It cannot make sure that its answers are fresh. `claviger operator status --addr` with this node's address shows which
            peers it cannot reach; callers of the other nodes may be unaffected.
      - alert: ClavigerLeaderFlapping
        expr: cluster:claviger_raft_is_leader:changes15m > 4
        labels:
          severity: warning
        annotations:
          summary: "The leader of Claviger cluster {{ $labels.cluster }} changed {{ $value | printf \"%.0f\" }} times in 15 minutes"
          description: >-
            Each change stops all callers for a moment. Nodes lose heartbeats: a slow network, a disk that hangs, or a starved processor.
            `claviger operator status --watch` shows who leads. Where the network is slow, set round_trip_ms in [raft]
            on every node.
      - alert: ClavigerElectionsFail
        expr: cluster:claviger_raft_term:growth15m > 10
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "Claviger cluster {{ $labels.cluster }} held {{ $value | printf \"%.0f\" }} elections in 15 minutes"
          description: >-
            A node keeps asking for votes: its link to the leader is down or works in one direction only. Run
            `claviger operator status` against each node with --addr to see which peers it reaches and whose term runs ahead.
      - alert: ClavigerNodeBehind
        expr: |
          claviger_raft_applied_index
            < on (job, cluster) group_left () max by (job, cluster) (claviger_raft_applied_index offset 2m)
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Claviger node {{ $labels.instance }} is more than two minutes behind"
          description: >-
            It has applied {{ $value | printf "%.0f" }} entries. For five minutes it has had fewer than another node had two minutes
            earlier. Its reads wait, and it is a poor candidate for leader. `claviger operator status` shows `log` and `applied` of
            each node. If `log` is stuck, check the network. If `applied` is stuck behind `log`, check the disk and the processor.

      - alert: ClavigerPeerLag
        expr: claviger_raft_peer_lag_entries > 1000
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Node {{ $labels.peer }} lacks {{ $value | printf \"%.0f\" }} entries of its leader, Claviger node {{ $labels.instance }}"
          description: >-
            The node has not acknowledged them: it is down, cut off, or too slow for the load. Losing another node now may cost the
            majority. `claviger operator status` shows whether it answers, and `log` and `applied` of each node.
      - alert: ClavigerPeerLate
        expr: claviger_raft_peer_lag_seconds > 60
        for: 1m
        labels:
          severity: warning
        annotations:
          risk: data loss
          summary: "Node {{ $labels.peer }} lacks what Claviger node {{ $labels.instance }} wrote {{ $value | printf \"%.0f\" }} seconds ago"
          description: >-
            If only node {{ $labels.peer }} survived a disaster now, the writes since then would be lost. It is down, cut off, or its link
            is too slow for the write rate. `claviger operator status` shows whether it answers, and `log` of each node.
      - alert: ClavigerDiverged
        expr: increase(claviger_state_disputes_total[15m]) > 0
        labels:
          severity: warning
        annotations:
          risk: data loss
          summary: "Claviger node {{ $labels.instance }} found that another node has a different state"
          description: >-
            Two replicas applied the same entries and differ. Memory or a disk flipped bits, or two releases compute different
            results. Stop any upgrade. `claviger operator status` shows which nodes are up: an outvoted node exits, and its log
            names the entry. Preserve that node's data folder and log for investigation.
      - alert: ClavigerSnapshotRefused
        expr: increase(claviger_snapshots_refused_total[15m]) > 0
        labels:
          severity: warning
        annotations:
          summary: "Claviger node {{ $labels.instance }} refused a fully received snapshot"
          description: >-
            The snapshot failed verification when the node read it back from disk. A bit flipped on disk or in memory, on this node
            or on the sender. The node requests the snapshot again, and the sender rechecks its own state. A sender with a corrupt
            state exits with status 3 and is not restarted. The log says what was wrong. Check the disk for errors, and replace it
            if this happens again.

  - name: claviger-audit
    rules:
      - alert: ClavigerAuditBookFailed
        expr: |
          claviger_audit_book_failed == 1
            or sum by (job, cluster, instance) (
              instance_operation_outcome:claviger_requests:increase5m{outcome="book_full"}
            ) > 0
        labels:
          severity: warning
        annotations:
          summary: "Claviger node {{ $labels.instance }} cannot write its audit log and refuses callers"
          description: >-
            The disk is full, or a write or sync failed, and the node answers no call that it cannot record. The node's log says
            which. If the disk is full, free some space: the node stays open and answers again within seconds. If it does not, or
            if a sync failed, check the kernel log for errors, then restart the node. `claviger operator status` shows whether the
            other nodes answer.
      - alert: ClavigerAuditUnsigned
        expr: claviger_audit_unsigned_pages > 10000 and claviger_seal_open == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value | printf \"%.0f\" }} records of Claviger node {{ $labels.instance }}'s audit log are unsigned"
          description: >-
            An open node signs its audit log every second. Until it does, a person with access to its disk could change these
            records unnoticed. The node's log says why signing is delayed; `claviger operator status` shows whether it reaches a
            majority.
      - alert: ClavigerAuditBookShrank
        expr: claviger_audit_pages < max_over_time(claviger_audit_pages[1h])
        labels:
          severity: warning
        annotations:
          summary: "The audit log of Claviger node {{ $labels.instance }} has fewer records than before"
          description: >-
            A power cut can lose the records of the last 100 ms ([audit] strict = true prevents that). Otherwise the audit log or
            the disk was replaced. Check the files with `claviger audit verify`, and compare them with an earlier copy. If the audit
            log lacks records that the cluster knows of, the node logs that at startup and stays sealed.

  - name: claviger-callers
    rules:
      - alert: ClavigerDeniedSurge
        expr: |
          instance:claviger_requests_denied:increase5m > 20
            unless instance:claviger_requests_denied:increase5m
              <= 5 * avg_over_time(instance:claviger_requests_denied:increase5m[1d] offset 10m)
        labels:
          severity: warning
        annotations:
          summary: "Claviger node {{ $labels.instance }} denied {{ $value | printf \"%.0f\" }} calls in 5 minutes"
          description: >-
            More than five times as many as usual: a program lost its role or its certificate, or a caller is probing for access.
            `claviger audit tail --last 1000` at this node shows who asked for what. `claviger role list` shows who has which
            rights; `claviger role deny` shuts a certificate out at once.
      - alert: ClavigerErrorRatio
        expr: |
          instance:claviger_requests_failed:ratio5m > 0.05
            and instance:claviger_requests:increase5m > 20
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Claviger node {{ $labels.instance }} fails {{ $value | humanizePercentage }} of its requests"
          description: >-
            These are the cluster's failures, not caller errors. The label `outcome` of claviger_requests_total gives the cause:
            no_quorum and behind point to the network, deadline and overloaded to load, book_full to the disk. For broken, read the
            node's log. `claviger operator status` and `claviger audit tail` at this node show more.
      - alert: ClavigerBroken
        expr: |
          sum by (job, cluster, instance, operation) (
            instance_operation_outcome:claviger_requests:increase5m{outcome="broken"}
          ) > 0
        labels:
          severity: warning
        annotations:
          summary: "Claviger node {{ $labels.instance }} answered {{ $labels.operation }} with `broken`"
          description: >-
            The node hit an internal error, such as a record that does not decrypt or an audit log that is too short. Preserve its
            log and data folder. `claviger audit tail` shows the call, and `claviger operator status` shows whether the other nodes
            are healthy. If they are, seal this node (`claviger operator seal --addr` with its address) and investigate.
      - alert: ClavigerShareRefused
        expr: |
          sum by (job, cluster, instance) (
            instance_operation_outcome:claviger_requests:increase5m{operation="OfferShare", outcome="share"}
          ) > 0
        labels:
          severity: warning
        annotations:
          summary: "Claviger node {{ $labels.instance }} refused a custodian's share"
          description: >-
            The share was damaged, came from another cluster, was offered twice, or did not belong to the caller.
            `claviger audit tail` names the caller. Ask them, and have them run `claviger custodian verify`, which checks a share
            offline.

      - alert: ClavigerTurnedAway
        expr: |
          sum by (job, cluster, instance, listener) (
            increase(claviger_requests_turned_away_total[5m]) + increase(claviger_connections_refused_total[5m])
          ) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Claviger node {{ $labels.instance }} turns requests or connections away at its listener for {{ $labels.listener }}"
          description: >-
            limits.requests_in_flight or limits.connections is reached. If the load is expected, raise the limit or add nodes; if not,
            `claviger audit tail --last 1000` at this node shows who asks, and `claviger role deny` shuts a certificate out.
      - alert: ClavigerPeersDoNotBelieve
        expr: increase(claviger_handshakes_failed_total{listener="peers"}[10m]) > 10
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Handshakes fail at the peers' listener of Claviger node {{ $labels.instance }}"
          description: >-
            Only nodes should connect there. Either a peer's certificate or authority expired or was replaced, or an outsider is
            trying to connect. `claviger operator status` shows which peers this node cannot reach; `claviger cert show` describes
            their certificate files.

  - name: claviger-host
    rules:
      - alert: ClavigerCertificateExpiring
        expr: >-
          (claviger_tls_certificate_expiry_seconds < 14 * 86400) >= 3 * 86400
          unless claviger_tls_certificate_expiry_seconds > claviger_tls_certificate_lifetime_seconds / 6
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The certificate {{ $labels.certificate }} of Claviger node {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
          description: >-
            Renew it with your own authority, or with `claviger cert renew`. A peer certificate must keep the node's
            identity key. The node reads the new file within five seconds; `claviger cert show` describes a file. A name that ends
            in .ca is an authority: add the new authority beside the old one in that file, on all nodes and callers, before you use
            any certificate that it issued.
      - alert: ClavigerCertificateExpiresSoon
        expr: >-
          claviger_tls_certificate_expiry_seconds < 3 * 86400
          unless claviger_tls_certificate_expiry_seconds > claviger_tls_certificate_lifetime_seconds / 6
        labels:
          severity: warning
        annotations:
          summary: "The certificate {{ $labels.certificate }} of Claviger node {{ $labels.instance }} has {{ $value | humanizeDuration }} left"
          description: >-
            Callers reject the node once tls.clients expires, and peers reject it once tls.peers expires. A node with an expired
            certificate cannot restart. Renew it now: `claviger cert renew`; `claviger cert show` describes a file. If
            the file is already new, the node could not read it: `journalctl -u clavigerd` says why.
      - alert: ClavigerCallerCertificateExpiring
        # A day, because many callers connect only once a day.
        expr: sum by (job, cluster) (increase(claviger_handshakes_expiring_total{listener!="peers"}[25h])) > 0
        labels:
          severity: warning
        annotations:
          summary: "A caller of Claviger has a certificate that expires soon"
          description: >-
            `journalctl -u clavigerd --grep 'expires soon'` on each node names the caller and the date. Its owner renews it with
            `claviger cert renew`. The alert ends a day after the last handshake with such a certificate.
      - alert: ClavigerCertificateNotRead
        expr: claviger_tls_last_reload_successful == 0
        labels:
          severity: warning
        annotations:
          summary: "Claviger node {{ $labels.instance }} could not read its new certificate files and keeps the old"
          description: >-
            It would not start with them either. `journalctl -u clavigerd` names the file and what is wrong with it; put good ones
            there, and the node reads them within five seconds. `claviger cert show` shows what a file says.
      - alert: ClavigerDiskSlow
        expr: rate(claviger_disk_sync_duration_seconds_sum[5m]) / rate(claviger_disk_sync_duration_seconds_count[5m]) > 0.1
        for: 6m
        labels:
          severity: warning
        annotations:
          summary: "The disk of Claviger node {{ $labels.instance }} takes {{ $value | humanizeDuration }} for a sync"
          description: >-
            Calls, changes and elections take longer, and may fail above one second. Check what else uses the disk, and whether its
            provider throttles it. `claviger doctor` shows which other nodes are affected.
      - alert: ClavigerDiskFilling
        expr: |
          claviger_disk_free_bytes < 10 * 1024 * 1024 * 1024
            and predict_linear(claviger_disk_free_bytes[6h], 2 * 86400) < 0
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: "The disk of Claviger node {{ $labels.instance }} will be full in two days; {{ $value | humanize1024 }}B are left"
          description: >-
            `claviger doctor` shows how fast the audit log grows, and which caller writes most. Add space, or limit the log with
            `[audit] keep_bytes`: deploy/runbooks/disk-full.md.
      - alert: ClavigerDiskRunsOut
        expr: claviger_disk_days_until_full < 60 unless claviger_disk_reserve_in_use == 1
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: "The disk of Claviger node {{ $labels.instance }} will be full in {{ $value | printf \"%.0f\" }} days"
          description: >-
            No limit stops the growth in time. `claviger doctor` names the caller that writes most. Add space, or limit the audit
            log with `[audit] keep_bytes`: deploy/runbooks/disk-full.md.
      - alert: ClavigerDiskReserveInUse
        expr: claviger_disk_reserve_in_use == 1
        labels:
          severity: warning
        annotations:
          summary: "The disk of Claviger node {{ $labels.instance }} is full, and the node refuses the use of keys"
          description: >-
            The other nodes now get its calls, and fill faster. `claviger doctor`, backups and administrators' changes still work.
            Do not restart the node; follow deploy/runbooks/disk-full.md.
      - alert: ClavigerDiskSmallForState
        expr: claviger_disk_free_bytes < 2 * claviger_database_size_bytes + 32 * 1024 * 1024
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Claviger node {{ $labels.instance }} has {{ $value | humanize1024 }}B of disk left, too little to rewrite its database"
          description: >-
            A node needs room for a second copy of its state to remove destroyed and replaced keys from its disk, and to receive a
            snapshot. Give it a larger disk, or move older audit files away after they pass `claviger audit verify`.
      - alert: ClavigerOldKeysStay
        expr: claviger_old_keys_removal_blocked == 1
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: "Claviger node {{ $labels.instance }} cannot remove destroyed or replaced keys from its disk"
          description: >-
            The node keeps trying, and answers calls meanwhile. `journalctl -u clavigerd` says why it fails. Usually the disk lacks
            free space, and the log says how much is needed.
      - alert: ClavigerDiskFull
        expr: claviger_disk_free_bytes < 1024 * 1024 * 1024
        labels:
          severity: warning
        annotations:
          summary: "Claviger node {{ $labels.instance }} has {{ $value | humanize1024 }}B of disk left"
          description: >-
            A node with a full disk refuses programs as `book_full` until space is free. If its database cannot write, the node
            exits, and is sealed after a restart. Free space now, but do not delete the node's files. Check the other nodes with
            `claviger operator status`: they have the same load.

  # claviger-backup exports these metrics through node_exporter, so they carry node_exporter's job label.
  - name: claviger-backups
    rules:
      - alert: ClavigerBackupOld
        expr: time() - claviger_backup_last_success_timestamp_seconds > 3 * claviger_backup_interval_seconds
        labels:
          severity: warning
        annotations:
          risk: data loss
          summary: "The newest good backup of Claviger in {{ $labels.to }} is {{ $value | humanizeDuration }} old"
          description: >-
            Three backups are missing. `journalctl -u claviger-backup` says why, and what to do next.
      - alert: ClavigerBackupsMissing
        expr: absent(claviger_backup_last_success_timestamp_seconds)
        for: 1h
        labels:
          severity: warning
        annotations:
          risk: data loss
          summary: "There are no metrics about backups of Claviger"
          description: >-
            claviger-backup was never set up, or node_exporter does not read its file of metrics: the runbook `backups` says how. If you
            save snapshots another way, remove this alert.
      - alert: ClavigerBackupsGone
        expr: claviger_backup_gone_timestamp_seconds > 0 and time() - claviger_backup_gone_timestamp_seconds < 86400
        labels:
          severity: warning
        annotations:
          risk: data loss
          summary: "The earlier backups of Claviger in {{ $labels.to }} are gone"
          description: >-
            The destination was empty. Check that its disk is mounted: new backups may be going to another disk. Otherwise find out
            who deleted the backups. If the destination is new, ignore this alert; it ends after a day.
      - alert: ClavigerBackupWentBack
        expr: claviger_backup_went_back == 1
        labels:
          severity: warning
        annotations:
          risk: data loss
          summary: "A backup of Claviger in {{ $labels.to }} holds a later state than the cluster has now"
          description: >-
            The cluster was rolled back: old disks were restored, or another cluster answers. No backup is deleted until you move
            the later backups away. Find the cause before you move them.

  # `claviger audit unusual --metrics` exports these through node_exporter, too.
  - name: claviger-unusual-use
    rules:
      - alert: ClavigerUnusualUse
        expr: claviger_unusual_findings > 0
        labels:
          severity: warning
        annotations:
          summary: "Claviger's keys were used in an unusual way in the last 24 hours"
          description: >-
            `claviger audit unusual` says by whom. Ask the owner of that program; docs/unusual-use.md says how to stop a thief.
      - alert: ClavigerUnusualUseUnwatched
        expr: time() - claviger_unusual_last_run_timestamp_seconds > 3 * 3600 or max_over_time(claviger_unusual_complete[3h]) == 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "Claviger's audit logs are not all searched for unusual use"
          description: >-
            Its timer does not run, or cannot read the log of every node. Run `claviger audit unusual` by hand: it says which.
      - alert: ClavigerBackupsNotDeleted
        expr: claviger_backup_undeleted > 0
        for: 1d
        labels:
          severity: warning
        annotations:
          summary: "{{ $value }} old backups of Claviger in {{ $labels.to }} cannot be deleted"
          description: >-
            They take room, and replaced shares still open them. `journalctl -u claviger-backup` says why. If the bucket forbids
            deletion on purpose, leave out --keep, --keep-daily and --old-shares.

  - name: claviger-credentials
    rules:
      - alert: ClavigerIssuerKeysStale
        # A refresher reaches one node each minute, so the newest counts.
        expr: time() - max by (job, cluster, issuer) (claviger_issuer_refresh_timestamp_seconds) > 15 * 60
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The keys of Claviger's issuer {{ $labels.issuer }} were last refreshed {{ $value | humanizeDuration }} ago"
          description: >-
            Its JWTs will fail when it changes its key, and keys that it has withdrawn still work. Read the log of its timer
            (`journalctl -u 'claviger-issuer@*'`) or of its CronJob. `claviger issuer list` names its refresher.
      - alert: ClavigerCredentialExpiring
        expr: min by (job, cluster) (claviger_credential_expiry_timestamp_seconds) - time() < 14 * 86400
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: "A credential of Claviger that is in use expires in {{ $value | humanizeDuration }}"
          description: >-
            `claviger credential list` shows which. Create a second one, which custodians must approve, deploy it, and delete the
            first. The alert also ends when the credential has expired.
