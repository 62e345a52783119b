# Prometheus alert rules. The scrape job is expected to be named "moso", and to have the nodes of one cluster.
groups:
  - name: moso
    rules:
      - alert: MosoNotScraped
        expr: absent(up{job="moso"})
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Prometheus has no targets in a job named moso, so none of the other alerts can fire."
      - alert: MosoNodeDown
        expr: up{job="moso"} == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is not responding. The cluster keeps working as long as a majority of its nodes are up."
      - alert: MosoClusterDown
        expr: max(up{job="moso"}) == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "No node is responding. If `moso cluster` works, check whether Prometheus' token has expired."
      - alert: MosoShardWithoutLeader
        # Only leaders show their shards, and around a change of leader two may show the same one.
        expr: |
          (count(count by (shard) (moso_shard_applied_index{job="moso"})) or vector(0))
            < max(moso_shards{job="moso"})
            and on () max(up{job="moso"}) == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "A shard has no leader, so its jobs cannot be submitted, leased or finished. See `moso cluster`."
      - alert: MosoDiskLow
        expr: moso_disk_low{job="moso"} == 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} is rejecting submissions because its disk is almost full."
      - alert: MosoDiskFilling
        expr: moso_disk_full_in_seconds{job="moso"} < 3 * 86400
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "At the present rate, the disk of {{ $labels.instance }} will be full in {{ $value | humanizeDuration }}. `moso doctor` shows what uses it."
      - alert: MosoReplicaStalled
        expr: moso_replica_behind_seconds{job="moso"} > 600
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "A follower of {{ $labels.instance }} is not catching up. See `moso doctor`, and stop no other node."
      - alert: MosoBodiesDamaged
        expr: moso_bodies_damaged{job="moso"} > 0 or increase(moso_bodies_replaced_total{job="moso"}[1h]) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has read damaged job bodies: check its disk."
      - alert: MosoNodeStarved
        expr: moso_starved{job="moso"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is short of CPU, so the jobs of dead workers restart late."
      - alert: MosoConfigFails
        expr: moso_config_failing{job="moso"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} may not start again with its present files. Run `moso doctor` on its machine."
      - alert: MosoDiskStuck
        expr: moso_disk_stuck{job="moso"} == 1
        labels: {severity: critical}
        annotations:
          summary: "The disk of {{ $labels.instance }} is not responding."
      - alert: MosoReplicasMissing
        expr: moso_replicas_missing{job="moso"} + moso_replicas_damaged{job="moso"} > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has lost replicas that have not been replaced yet."
      - alert: MosoReplicaBehind
        expr: moso_shard_lag_entries{job="moso"} > 100000
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "A replica of shard {{ $labels.shard }} is lagging far behind the leader."
      - alert: MosoNodeNotReady
        expr: moso_ready{job="moso"} == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is not ready. Run `moso doctor` for details."
      - alert: MosoLinkDown
        expr: moso_peer_connected{job="moso"} == 0 and on (peer) max by (peer) (moso_peer_connected{job="moso"}) == 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot connect to node {{ $labels.peer }}, although other nodes can."
      - alert: MosoMoveStuck
        expr: moso_move_stuck{job="moso"} == 1 or moso_move_age_seconds{job="moso"} > 1800
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The move of shard {{ $labels.shard }} is stuck. Run `moso cluster` to see what it is waiting for."
      - alert: MosoReplicasStale
        expr: moso_replicas_stale{job="moso"} > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has lost acknowledged writes and has not yet recovered them from other nodes."
      - alert: MosoLogDamaged
        expr: moso_log_damaged{job="moso"} == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The Raft log of {{ $labels.instance }} is damaged. Do not restart the node: see `moso doctor`."
      - alert: MosoNeverBackedUp
        expr: absent(moso_backup_age_seconds{job="moso"}) and on () max(moso_ready{job="moso"}) == 1
        for: 6h
        labels: {severity: warning}
        annotations:
          summary: "The cluster has never been backed up. Run `moso backup create` regularly."
      - alert: MosoBackupOld
        expr: min(moso_backup_age_seconds{job="moso"}) > 2 * 86400
        labels: {severity: warning}
        annotations:
          summary: "The last backup is more than two days old."
      - alert: MosoClockOff
        expr: abs(moso_clock_off_ms{job="moso"}) > 1000
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The clock of {{ $labels.instance }} is off by {{ $value }} ms."
      - alert: MosoCertificateExpiresIn30Days
        expr: moso_certificate_expiry_seconds{job="moso"} <= 30 * 86400 > 7 * 86400
        labels: {severity: warning}
        annotations:
          summary: "The {{ $labels.certificate }} certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}."
          description: &renew >-
            {{ if eq $labels.certificate "authority" }}Replace the CA.{{ else }}Run `moso cluster renew`.{{ end }}
      - alert: MosoCertificateExpiresIn7Days
        expr: moso_certificate_expiry_seconds{job="moso"} <= 7 * 86400 > 0
        labels: {severity: critical}
        annotations:
          summary: "The {{ $labels.certificate }} certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}."
          description: *renew
      - alert: MosoCertificateExpired
        # Prometheus refuses an expired certificate too, so the last value that it got may be just above zero.
        expr: |
          moso_certificate_expiry_seconds{job="moso"} <= 0
            or (last_over_time(moso_certificate_expiry_seconds{job="moso"}[7d]) < 300 and on (instance) up{job="moso"} == 0)
        labels: {severity: critical}
        annotations:
          summary: "The {{ $labels.certificate }} certificate of {{ $labels.instance }} has expired: new connections to it fail."
          description: *renew
      - alert: MosoOpenFilesHigh
        expr: moso_open_files{job="moso"} / (moso_open_files_limit{job="moso"} > 0) > 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its open file limit: raise the limit."
      - alert: MosoHistoryFails
        expr: moso_history_failing{job="moso"} == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot write the job history: see the node's log for details."
      - alert: MosoHistoryBehind
        expr: moso_history_lag_seconds{job="moso"} > 3600
        labels: {severity: warning}
        annotations:
          summary: "The history of {{ $labels.instance }} is over an hour behind, which delays the deletion of ended jobs."
      - alert: MosoPayloadQuotaNearlyFull
        expr: max by (job) (moso_failed_payload_quota_ratio{job="moso"}) > 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A user's unsuccessful jobs fill {{ $value | humanizePercentage }} of their quota: see `moso doctor`."
      - alert: MosoBackgroundTaskFails
        expr: moso_background_task_failing{job="moso"} == 1
        labels: {severity: warning}
        annotations:
          summary: "The background task '{{ $labels.task }}' of {{ $labels.instance }} has failed: see the node's log."
      - alert: MosoJobsFail
        expr: |
          sum by (queue) (rate(moso_jobs_ended_total{job="moso",state="failed"}[30m]))
            > 0.5 * sum by (queue) (rate(moso_jobs_ended_total{job="moso"}[30m])) > 0.01
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "More than half of the jobs in queue {{ $labels.queue }} are failing."
      - alert: MosoQueueExcluded
        expr: max by (queue) (moso_queue_excluded{job="moso"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Queue {{ $labels.queue }} is excluded and gets only probe jobs, because jobs that fail there
            succeed elsewhere. See `moso queue exclusions`."
      - alert: MosoMachinesExcluded
        expr: max by (queue) (moso_queue_excluded_machines{job="moso"}) > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "Some machines in queue {{ $labels.queue }} are excluded because jobs that fail on them
            succeed elsewhere. See `moso queue exclusions`."
      - alert: MosoQueueStarved
        # Only names of pools have one of *?,! in them. Short jobs may begin and end between two scrapes.
        expr: |
          sum by (queue) (moso_queue_ready_jobs{job="moso",queue!~".*[*?,!].*"}) > 0
            unless sum by (queue) (moso_queue_leased_jobs{job="moso"}) > 0
            unless sum by (queue) (rate(moso_jobs_ended_total{job="moso",state=~"finished|failed"}[10m])) > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "Jobs are waiting in queue {{ $labels.queue }}, but none are running there. See `moso explain`."
      - alert: MosoPoolStarved
        # A pool's job counts for its worker's queue once it runs, so all that can be known is that nothing runs at all.
        expr: |
          sum by (queue) (moso_queue_ready_jobs{job="moso",queue=~".*[*?,!].*"}) > 0
            unless on () sum(moso_queue_leased_jobs{job="moso"}) > 0
            unless on () sum(rate(moso_jobs_ended_total{job="moso",state=~"finished|failed"}[10m])) > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "Jobs are waiting in pool {{ $labels.queue }}, but no queue is running jobs. See `moso explain`."
