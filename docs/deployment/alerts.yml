# Alerts for any Balsa cluster. Those that read `balsa_kv_` metrics fire only for
# the etcd server. Add this file to `rule_files` of Prometheus.
# After a change in the repository:
# promtool test rules contrib/etcd/deploy/monitoring/alerts_test.yml
groups:
  - name: balsa
    rules:
      - alert: BalsaMemberDown
        expr: up{job="balsa"} == 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} does not respond"
          action: Start the process, or replace the member. Another failure can stop the cluster.

      - alert: BalsaNoQuorum
        # Some of the members may be learners, which a quorum does not need. A leader
        # steps down without a quorum.
        expr: |
          sum by (cluster, job) (up{job="balsa"})
            <= count by (cluster, job) (up{job="balsa"}) / 2
            unless on (cluster, job) balsa_raft_role{group=~"1|number:1",role="leader"} == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: Half or more of the members do not respond, so writes fail
          action: Start the processes. If their data is lost, see docs/runbooks/lost-quorum.md.

      - alert: BalsaNoLeader
        # The followers know the leader even if Prometheus cannot reach it. Learners
        # remember a lost leader, so one member that knows none is enough.
        # A host with over 100 groups omits some, and it may be their leader. If a group
        # is omitted anywhere, at least half of those hosts must know no leader.
        expr: |
          min by (cluster, job, group) (balsa_raft_leader_id) == 0
            unless on (cluster, job, group) balsa_raft_role{role="leader"} == 1
            unless on (cluster, job, group) (
              count by (cluster, job, group) (balsa_raft_leader_id)
                < on (cluster, job) group_left count by (cluster, job) (sum without (role) (balsa_raft_groups) > 100)
              and 2 * count by (cluster, job, group) (balsa_raft_leader_id == 0)
                < on (cluster, job) group_left count by (cluster, job) (sum without (role) (balsa_raft_groups) > 100)
            )
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: Group {{ $labels.group }} has no leader and accepts no writes
          action: Ask a member for the reason with `balsa explain`.

      - alert: BalsaGroupsWithoutLeader
        # Also counts the groups that have no time series of their own.
        expr: balsa_raft_groups_without_leader > 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} knows no leader of {{ $value }} groups"
          action: Ask this member for the reason with `balsa explain`.

      - alert: BalsaNotReady
        expr: balsa_raft_ready == 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot serve group {{ $labels.group }}"
          action: Ask this member for the reason with `balsa explain`.

      - alert: BalsaLostLog
        expr: balsa_raft_member_lost_log == 1
        labels: { severity: critical }
        annotations:
          summary: Member {{ $labels.member }} of group {{ $labels.group }} has lost its log
          action: Remove the member, and add one with a new id.

      - alert: BalsaMemberStopped
        # Only for programs that continue without the member. The etcd server ends
        # 2 seconds after its member. Most scrape intervals are longer. For the
        # server, use BalsaRestarted and BalsaMemberDown.
        expr: balsa_raft_stopped_total{code!~"stopped|removed"} > 0
        labels: { severity: critical }
        annotations:
          summary: "A member on {{ $labels.instance }} has stopped: {{ $labels.code }}"
          action: Read the log of the process.

      - alert: BalsaRestarted
        # A member that has failed usually runs again before BalsaMemberDown fires. No
        # metric says why a process has ended, so planned restarts count too.
        expr: changes(process_start_time_seconds{job="balsa"}[15m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has restarted"
          action: If nobody restarted the process on purpose, read its log from before the restart.

      - alert: BalsaManyRestarts
        # A process that restarts every few seconds can respond so often that
        # BalsaMemberDown stays silent.
        expr: changes(process_start_time_seconds{job="balsa"}[15m]) > 2
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has restarted at least {{ $value }} times in 15 minutes"
          action: Read the log of the process.

      - alert: BalsaManyElections
        expr: |
          increase(balsa_raft_leader_changes_total[10m])
            / on (job, instance) clamp_min(sum by (job, instance) (balsa_raft_groups), 1) > 5
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has seen {{ $value | humanize }} new leaders per group in 10 minutes"
          action: Look for slow disks, a busy event loop or an unstable network.

      - alert: BalsaUnstableGroup
        # BalsaManyElections misses one unstable group among many.
        expr: max by (cluster, job, group) (changes(balsa_raft_term[10m])) > 5
        labels: { severity: warning }
        annotations:
          summary: Group {{ $labels.group }} has had at least {{ $value }} elections in 10 minutes
          action: Ask the members of this group for the reason with `balsa explain`.

      - alert: BalsaFollowerBehind
        expr: balsa_raft_member_lag_entries > 10000
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: Member {{ $labels.member }} of group {{ $labels.group }} is {{ $value }} entries behind
          action: Check the disk and the network of this member.

      - alert: BalsaSnapshotsFail
        expr: increase(balsa_raft_snapshot_problems_total[1h]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot take or send snapshots, and its log grows"
          action: Free some space on the disk. The log of the process contains the reason.

      - alert: BalsaDiskAlmostFull
        expr: balsa_kv_disk_free_bytes < 1e9
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "The disk of {{ $labels.instance }} has only {{ $value | humanize1024 }}B left"
          action: Free some space. The member stops when it cannot write its log.

      - alert: BalsaStoreAlmostFull
        expr: balsa_raft_state_bytes > 0.8 * balsa_raft_state_quota_bytes
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "The state on {{ $labels.instance }} needs {{ $value | humanize1024 }}B of memory"
          action: Delete data or add memory. At its quota, the group refuses new data.

      - alert: BalsaSlowDisk
        expr: histogram_quantile(0.99, sum by (job, instance, le) (rate(balsa_raft_disk_write_seconds_bucket[5m]))) > 0.25
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: Writes to the disk of {{ $labels.instance }} take {{ $value | humanizeDuration }}
          action: Find out what else uses this disk.

      - alert: BalsaBusyEventLoop
        expr: histogram_quantile(0.99, sum by (job, instance, le) (rate(balsa_raft_event_loop_delay_seconds_bucket[5m]))) > 0.25
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: The process {{ $labels.instance }} responds up to {{ $value | humanizeDuration }} late
          action: Give the process more CPU time, or send it fewer requests.

      - alert: BalsaEtcdCallsFail
        # Streams are left out, because they all end as Unavailable when a member stops.
        expr: |
          sum by (cluster, job) (rate(balsa_kv_etcd_calls_total{code=~"Unavailable|ResourceExhausted", method!~"Watch|LeaseKeepAlive|Observe"}[5m]))
            / sum by (cluster, job) (rate(balsa_kv_etcd_calls_total[5m])) > 0.01
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $value | humanizePercentage }} of the calls of etcd clients fail"
          action: Ask each member for the reason with `balsa explain`, and look for a full store with `etcdctl alarm list`.

      - alert: BalsaCallsFail
        # Also works for your own program. No metric of the library counts all calls,
        # so the limit is not a percentage. Errors that clients cause are not counted.
        expr: |
          sum by (cluster, job) (rate(balsa_raft_failed_calls_total{code=~"noLeader|leadershipLost|overloaded|timeout"}[5m]))
            > 0.1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value | humanize }} writes and reads per second fail"
          action: Ask each member for the reason with `balsa explain`.

      - alert: BalsaProblem
        expr: balsa_raft_problems > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has the problem {{ $labels.code }}"
          action: Ask the member for advice with `balsa explain`.

      - alert: BalsaCertificateExpires
        expr: (balsa_kv_certificate_expiry_timestamp_seconds > 0) - time() < 30 * 86400
        labels: { severity: warning }
        annotations:
          summary: A certificate of {{ $labels.instance }} expires within 30 days
          action: Replace the files of the certificate. The member reads them again.

      - alert: BalsaTooManyClients
        expr: increase(balsa_kv_http_connections_closed_for_room_total[10m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} closes connections because it has too many clients"
          action: Raise the limit of open files (ulimit -n), add members, or find the clients that do not read their responses.
