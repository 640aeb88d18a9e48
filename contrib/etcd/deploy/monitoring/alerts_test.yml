# Tests of the alerts. Run them with: promtool test rules alerts_test.yml
rule_files: [../../../../docs/deployment/alerts.yml]
evaluation_interval: 15s
tests:
  - name: a stopped process, and a group without a leader
    interval: 15s
    input_series:
      - series: up{job="balsa",instance="a"}
        values: "1 0x20"
      - series: balsa_raft_leader_id{job="balsa",instance="b",group="1"}
        values: "1 1 0x20"
      - series: balsa_raft_leader_id{job="balsa",instance="c",group="1"}
        values: "0x22"
      - series: balsa_raft_role{job="balsa",instance="b",group="1",role="leader"}
        values: "1 1 stale"
      - series: balsa_raft_role{job="balsa",instance="c",group="1",role="leader"}
        values: "0x22"
      # A learner, which does not notice that the leader is lost.
      - series: balsa_raft_leader_id{job="balsa",instance="d",group="1"}
        values: "1x22"
      # Prometheus cannot reach the leader of this group, but its follower can.
      - series: balsa_raft_leader_id{job="balsa",instance="a",group="2"}
        values: "1 1 stale"
      - series: balsa_raft_leader_id{job="balsa",instance="c",group="2"}
        values: "1x22"
    alert_rule_test:
      - eval_time: 45s
        alertname: BalsaNoLeader
      - eval_time: 2m
        alertname: BalsaNoLeader
        exp_alerts:
          - exp_labels: { severity: critical, job: balsa, group: "1" }
            exp_annotations:
              summary: Group 1 has no leader and accepts no writes
              action: Ask a member for the reason with `balsa explain`.
      - eval_time: 2m
        alertname: BalsaMemberDown
        exp_alerts:
          - exp_labels: { severity: warning, job: balsa, instance: a }
            exp_annotations:
              summary: a does not respond
              action: Start the process, or replace the member. Another failure can stop the cluster.

  - name: half of the members are down, in one cluster only learners
    interval: 15s
    input_series:
      - series: up{job="balsa",cluster="learners",instance="a"}
        values: "1x20"
      - series: up{job="balsa",cluster="learners",instance="b"}
        values: "0x20"
      - series: balsa_raft_role{job="balsa",cluster="learners",instance="a",group="1",role="leader"}
        values: "1x20"
      - series: up{job="balsa",cluster="voters",instance="a"}
        values: "1x20"
      - series: up{job="balsa",cluster="voters",instance="b"}
        values: "0x20"
      - series: balsa_raft_role{job="balsa",cluster="voters",instance="a",group="1",role="leader"}
        values: "0x20"
      # Another group can still have a quorum.
      - series: balsa_raft_role{job="balsa",cluster="voters",instance="a",group="2",role="leader"}
        values: "1x20"
    alert_rule_test:
      - eval_time: 2m
        alertname: BalsaNoQuorum
        exp_alerts:
          - exp_labels: { severity: critical, job: balsa, cluster: voters }
            exp_annotations:
              summary: Half or more of the members do not respond, so writes fail
              action: Start the processes. If their data is lost, see docs/runbooks/lost-quorum.md.

  - name: a slow disk, an almost full one, and an almost full store
    interval: 1m
    input_series:
      - series: balsa_kv_disk_free_bytes{job="balsa",instance="a"}
        values: "2e9-1e8x20"
      - series: balsa_kv_disk_free_bytes{job="balsa",instance="b"}
        values: "2e9x20"
      - series: balsa_raft_state_bytes{job="balsa",instance="a"}
        values: "1e9+1e8x20"
      - series: balsa_raft_state_bytes{job="balsa",instance="b"}
        values: "1e9x20"
      - series: balsa_raft_state_quota_bytes{job="balsa",instance="a"}
        values: "2e9x20"
      - series: balsa_raft_state_quota_bytes{job="balsa",instance="b"}
        values: "2e9x20"
      - series: balsa_raft_disk_write_seconds_bucket{job="balsa",instance="a",le="0.25"}
        values: "0+1x20"
      - series: balsa_raft_disk_write_seconds_bucket{job="balsa",instance="a",le="0.5"}
        values: "0+100x20"
      - series: balsa_raft_disk_write_seconds_bucket{job="balsa",instance="a",le="+Inf"}
        values: "0+100x20"
    promql_expr_test:
      - expr: count(ALERTS{alertname="BalsaSlowDisk",alertstate="firing"})
        eval_time: 15m
        exp_samples: [{ labels: "{}", value: 1 }]
      - expr: count by (instance) (ALERTS{alertname="BalsaDiskAlmostFull",alertstate="firing"})
        eval_time: 18m
        exp_samples: [{ labels: '{instance="a"}', value: 1 }]
      - expr: count by (instance) (ALERTS{alertname="BalsaStoreAlmostFull",alertstate="firing"})
        eval_time: 18m
        exp_samples: [{ labels: '{instance="a"}', value: 1 }]

  - name: many elections, and a host whose only group was stopped after one
    interval: 1m
    input_series:
      - series: balsa_raft_leader_changes_total{job="balsa",instance="a"}
        values: "0+1x20"
      - series: balsa_raft_groups{job="balsa",instance="a",role="follower"}
        values: "1x20"
      - series: balsa_raft_leader_changes_total{job="balsa",instance="b"}
        values: "0 0 1x18"
      - series: balsa_raft_groups{job="balsa",instance="b",role="follower"}
        values: "1 1 1 0x17"
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="BalsaManyElections"})
        eval_time: 10m
        exp_samples: [{ labels: '{instance="a"}', value: 1 }]

  - name: one group among 100 with many elections
    interval: 1m
    input_series:
      - series: balsa_raft_leader_changes_total{job="balsa",instance="a"}
        values: "0+1x20"
      - series: balsa_raft_groups{job="balsa",instance="a",role="follower"}
        values: "100x20"
      - series: balsa_raft_term{job="balsa",instance="a",group="7"}
        values: "1+1x20"
      - series: balsa_raft_term{job="balsa",instance="b",group="7"}
        values: "1+1x20"
      - series: balsa_raft_term{job="balsa",instance="a",group="8"}
        values: "1 1 2x18"
    promql_expr_test:
      - expr: count by (alertname, group) (ALERTS)
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="BalsaUnstableGroup", group="7"}', value: 1 }

  - name: calls of etcd clients that fail because of the server, and because of the client
    interval: 1m
    input_series:
      - series: balsa_raft_failed_calls_total{job="balsa",cluster="server",instance="a",call="write",code="timeout"}
        values: "0+30x20"
      - series: balsa_raft_failed_calls_total{job="balsa",cluster="client",instance="a",call="write",code="invalidCommand"}
        values: "0+30x20"
    promql_expr_test:
      - expr: count by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - {
              labels: '{alertname="BalsaCallsFail", cluster="server"}',
              value: 1,
            }

  - name: one failed snapshot, one election, and a member that was stopped in order
    interval: 1m
    input_series:
      - series: balsa_raft_snapshot_problems_total{job="balsa",instance="a"}
        values: "0 0 1x20"
      - series: balsa_raft_leader_changes_total{job="balsa",instance="a"}
        values: "0 0 1x20"
      - series: balsa_raft_stopped_total{job="balsa",instance="a",code="stopped"}
        values: "1x22"
      - series: balsa_raft_stopped_total{job="balsa",instance="a",code="machineFailed"}
        values: "_ _ 1x20"
    promql_expr_test:
      - expr: count by (alertname, code) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="BalsaSnapshotsFail"}', value: 1 }
          - {
              labels: '{alertname="BalsaMemberStopped", code="machineFailed"}',
              value: 1,
            }

  - name: a process that restarts again and again, and one restart of another process
    interval: 15s
    input_series:
      # Prometheus reaches the process in every second attempt.
      - series: up{job="balsa",instance="a"}
        values: "1 0 1 0 1 0 1 0 1 0 1 0"
      - series: process_start_time_seconds{job="balsa",instance="a"}
        values: "100 _ 130 _ 160 _ 190 _ 220 _ 250 _"
      - series: process_start_time_seconds{job="balsa",instance="b"}
        values: "100 100 100 150x9"
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 2m
        exp_samples:
          - {
              labels: '{alertname="BalsaManyRestarts", instance="a"}',
              value: 1,
            }
          - { labels: '{alertname="BalsaRestarted", instance="a"}', value: 1 }
          - { labels: '{alertname="BalsaRestarted", instance="b"}', value: 1 }

  - name: calls of etcd clients fail, and streams end
    interval: 1m
    input_series:
      - series: balsa_kv_etcd_calls_total{job="balsa",cluster="a",method="Txn",code="OK"}
        values: "0+90x20"
      - series: balsa_kv_etcd_calls_total{job="balsa",cluster="a",method="Txn",code="Unavailable"}
        values: "0+10x20"
      - series: balsa_kv_etcd_calls_total{job="balsa",cluster="b",method="Watch",code="Unavailable"}
        values: "0+10x20"
      - series: balsa_kv_etcd_calls_total{job="balsa",cluster="b",method="Range",code="OutOfRange"}
        values: "0+10x20"
    alert_rule_test:
      - eval_time: 15m
        alertname: BalsaEtcdCallsFail
        exp_alerts:
          - exp_labels: { severity: critical, job: balsa, cluster: a }
            exp_annotations:
              summary: 10% of the calls of etcd clients fail
              action: Ask each member for the reason with `balsa explain`, and look for a full store with `etcdctl alarm list`.

  - name: hosts that omit some of their groups
    interval: 15s
    input_series:
      - series: balsa_raft_groups{job="balsa",instance="a",role="follower"}
        values: "300x10"
      - series: balsa_raft_groups{job="balsa",instance="b",role="follower"}
        values: "300x10"
      - series: balsa_raft_groups{job="balsa",instance="c",role="follower"}
        values: "300x10"
      # Host c is cut off, and the leader omits this group.
      - series: balsa_raft_leader_id{job="balsa",instance="c",group="healthy"}
        values: "0x10"
      - series: balsa_raft_leader_id{job="balsa",instance="a",group="lost"}
        values: "0x10"
      - series: balsa_raft_leader_id{job="balsa",instance="b",group="lost"}
        values: "0x10"
    alert_rule_test:
      - eval_time: 2m
        alertname: BalsaNoLeader
        exp_alerts:
          - exp_labels: { severity: critical, job: balsa, group: lost }
            exp_annotations:
              summary: Group lost has no leader and accepts no writes
              action: Ask a member for the reason with `balsa explain`.
