# For `promtool test rules`. Every rule needs a case in which it fires and one in which it does not: `check` counts them.
rule_files: [../../ops/alerts.yml]
tests:
  - name: the job has another name
    interval: 1m
    input_series:
      - {series: 'up{job="nodes",instance="a"}', values: 1x20}
    alert_rule_test:
      - alertname: MosoNotScraped
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: warning, job: moso}
            exp_annotations: {summary: "Prometheus has no targets in a job named moso, so none of the other alerts can fire."}

  - name: node a restarts, node b is lost, and their shards get new leaders
    interval: 1m
    input_series:
      - {series: 'up{job="moso",instance="a"}', values: 1x4 0 1x20}
      - {series: 'up{job="moso",instance="b"}', values: 1x9 0x15}
      - {series: 'up{job="moso",instance="c"}', values: 1x25}
      - {series: 'moso_shards{job="moso",instance="c"}', values: 2x25}
      - {series: 'moso_shard_applied_index{job="moso",instance="a",shard="1"}', values: 5x4 stale 5x20}
      - {series: 'moso_shard_applied_index{job="moso",instance="b",shard="2"}', values: 5x9 stale}
      - {series: 'moso_shard_applied_index{job="moso",instance="c",shard="2"}', values: _x11 5x14}
    alert_rule_test:
      - {alertname: MosoNodeDown, eval_time: 5m, exp_alerts: []}
      - {alertname: MosoShardWithoutLeader, eval_time: 5m, exp_alerts: []}
      - {alertname: MosoShardWithoutLeader, eval_time: 20m, exp_alerts: []}
      - {alertname: MosoClusterDown, eval_time: 20m, exp_alerts: []}
      - {alertname: MosoNotScraped, eval_time: 20m, exp_alerts: []}
      - alertname: MosoNodeDown
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, job: moso, instance: b}
            exp_annotations: {summary: "b is not responding. The cluster keeps working as long as a majority of its nodes are up."}

  - name: no node answers, which is one alert and not two
    interval: 1m
    input_series:
      - {series: 'up{job="moso",instance="a"}', values: 1x4 0x10}
      - {series: 'up{job="moso",instance="b"}', values: 1x4 0x10}
      - {series: 'moso_shard_applied_index{job="moso",instance="a",shard="1"}', values: 5x4 stale}
    alert_rule_test:
      - {alertname: MosoShardWithoutLeader, eval_time: 10m, exp_alerts: []}
      - alertname: MosoClusterDown
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations: {summary: "No node is responding. If `moso cluster` works, check whether Prometheus' token has expired."}

  - name: a shard has had no leader for as long as Prometheus remembers
    interval: 1m
    input_series:
      - {series: 'up{job="moso",instance="a"}', values: 1x10}
      - {series: 'moso_shards{job="moso",instance="a"}', values: 2x10}
      - {series: 'moso_shard_applied_index{job="moso",instance="a",shard="1"}', values: 5x10}
    alert_rule_test:
      - alertname: MosoShardWithoutLeader
        eval_time: 5m
        exp_alerts: &no_leader
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: "A shard has no leader, so its jobs cannot be submitted, leased or finished. See `moso cluster`."

  - name: two nodes show the same shard for a moment, and later none shows any
    interval: 1m
    input_series:
      - {series: 'up{job="moso",instance="a"}', values: 1x30}
      - {series: 'moso_shards{job="moso",instance="a"}', values: 1x30}
      - {series: 'moso_shard_applied_index{job="moso",instance="a",shard="1"}', values: 5x5 stale}
      - {series: 'moso_shard_applied_index{job="moso",instance="b",shard="1"}', values: _x5 5x15 stale}
    alert_rule_test:
      - {alertname: MosoShardWithoutLeader, eval_time: 15m, exp_alerts: []}
      - {alertname: MosoShardWithoutLeader, eval_time: 30m, exp_alerts: *no_leader}

  - name: disks
    interval: 1m
    input_series:
      - {series: 'moso_disk_low{job="moso",instance="a"}', values: 0 1 0}
      - {series: 'moso_disk_stuck{job="moso",instance="a"}', values: 0 0 1}
    alert_rule_test:
      - {alertname: MosoDiskStuck, eval_time: 1m, exp_alerts: []}
      - {alertname: MosoDiskLow, eval_time: 2m, exp_alerts: []}
      - alertname: MosoDiskLow
        eval_time: 1m
        exp_alerts:
          - exp_labels: {severity: critical, job: moso, instance: a}
            exp_annotations: {summary: "a is rejecting submissions because its disk is almost full."}
      - alertname: MosoDiskStuck
        eval_time: 2m
        exp_alerts:
          - exp_labels: {severity: critical, job: moso, instance: a}
            exp_annotations: {summary: "The disk of a is not responding."}

  - name: node a stays in trouble, and node b recovers in time
    interval: 1m
    input_series:
      - {series: 'moso_replicas_missing{job="moso",instance="a"}', values: 0x20}
      - {series: 'moso_replicas_damaged{job="moso",instance="a"}', values: 1x20}
      - {series: 'moso_replicas_missing{job="moso",instance="b"}', values: 2x10 0x9}
      - {series: 'moso_replicas_damaged{job="moso",instance="b"}', values: 0x20}
      - {series: 'moso_shard_lag_entries{job="moso",instance="a",shard="1"}', values: 200000x20}
      - {series: 'moso_shard_lag_entries{job="moso",instance="b",shard="2"}', values: 200000x5 900x14}
      - {series: 'moso_clock_off_ms{job="moso",instance="a"}', values: -5000+0x20}
      - {series: 'moso_clock_off_ms{job="moso",instance="b"}', values: 5000x5 900x14}
      - {series: 'moso_open_files{job="moso",instance="a"}', values: 900x20}
      - {series: 'moso_open_files_limit{job="moso",instance="a"}', values: 1000x20}
      - {series: 'moso_open_files{job="moso",instance="b"}', values: 900x3 790x16}
      - {series: 'moso_open_files_limit{job="moso",instance="b"}', values: 1000x20}
      - {series: 'moso_history_failing{job="moso",instance="a"}', values: 1x20}
      - {series: 'moso_history_failing{job="moso",instance="b"}', values: 1x10 0x9}
      - {series: 'moso_history_lag_seconds{job="moso",instance="a"}', values: 3000+60x20}
      - {series: 'moso_failed_payload_quota_ratio{job="moso",instance="a"}', values: 0.5x10 0.9x9}
    alert_rule_test:
      - {alertname: MosoReplicasMissing, eval_time: 10m, exp_alerts: []}
      - {alertname: MosoReplicaBehind, eval_time: 5m, exp_alerts: []}
      - {alertname: MosoClockOff, eval_time: 5m, exp_alerts: []}
      - {alertname: MosoOpenFilesHigh, eval_time: 3m, exp_alerts: []}
      - alertname: MosoReplicasMissing
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, job: moso, instance: a}
            exp_annotations: {summary: "a has lost replicas that have not been replaced yet."}
      - alertname: MosoReplicaBehind
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, job: moso, instance: a, shard: "1"}
            exp_annotations: {summary: "A replica of shard 1 is lagging far behind the leader."}
      - alertname: MosoClockOff
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, job: moso, instance: a}
            exp_annotations: {summary: "The clock of a is off by 5000 ms."}
      - {alertname: MosoHistoryBehind, eval_time: 5m, exp_alerts: []}
      - alertname: MosoHistoryBehind
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, job: moso, instance: a}
            exp_annotations: {summary: "The history of a is over an hour behind, which delays the deletion of ended jobs."}
      - {alertname: MosoPayloadQuotaNearlyFull, eval_time: 5m, exp_alerts: []}
      - alertname: MosoPayloadQuotaNearlyFull
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, job: moso}
            exp_annotations: {summary: "A user's unsuccessful jobs fill 90% of their quota: see `moso doctor`."}
      - {alertname: MosoHistoryFails, eval_time: 10m, exp_alerts: []}
      - alertname: MosoHistoryFails
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, job: moso, instance: a}
            exp_annotations: {summary: "a cannot write the job history: see the node's log for details."}
      - alertname: MosoOpenFilesHigh
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, job: moso, instance: a}
            exp_annotations: {summary: "a uses 90% of its open file limit: raise the limit."}

  - name: certificates have 31, 30 and 7 days left, expire, and are renewed; one alert at a time
    interval: 1m
    input_series:
      - {series: 'up{job="moso",instance="a"}', values: 1x4}
      - series: 'moso_certificate_expiry_seconds{job="moso",instance="a",certificate="node"}'
        values: 2678400 2592000 604800 -1 31536000
      - series: 'moso_certificate_expiry_seconds{job="moso",instance="a",certificate="authority"}'
        values: 2678400 2592000 604800 -1 31536000
    alert_rule_test:
      - {alertname: MosoCertificateExpiresIn30Days, eval_time: 0m, exp_alerts: []}
      - {alertname: MosoCertificateExpiresIn7Days, eval_time: 1m, exp_alerts: []}
      - {alertname: MosoCertificateExpiresIn30Days, eval_time: 2m, exp_alerts: []}
      - {alertname: MosoCertificateExpired, eval_time: 2m, exp_alerts: []}
      - {alertname: MosoCertificateExpiresIn7Days, eval_time: 3m, exp_alerts: []}
      - {alertname: MosoCertificateExpired, eval_time: 4m, exp_alerts: []}
      - alertname: MosoCertificateExpiresIn30Days
        eval_time: 1m
        exp_alerts:
          - exp_labels: {severity: warning, job: moso, instance: a, certificate: node}
            exp_annotations: {summary: "The node certificate of a expires in 30d 0h 0m 0s.", description: "Run `moso cluster renew`."}
          - exp_labels: {severity: warning, job: moso, instance: a, certificate: authority}
            exp_annotations: {summary: "The authority certificate of a expires in 30d 0h 0m 0s.", description: "Replace the CA."}
      - alertname: MosoCertificateExpiresIn7Days
        eval_time: 2m
        exp_alerts:
          - exp_labels: {severity: critical, job: moso, instance: a, certificate: node}
            exp_annotations: {summary: "The node certificate of a expires in 7d 0h 0m 0s.", description: "Run `moso cluster renew`."}
          - exp_labels: {severity: critical, job: moso, instance: a, certificate: authority}
            exp_annotations: {summary: "The authority certificate of a expires in 7d 0h 0m 0s.", description: "Replace the CA."}
      - alertname: MosoCertificateExpired
        eval_time: 3m
        exp_alerts:
          - &expired
            exp_labels: {severity: critical, job: moso, instance: a, certificate: node}
            exp_annotations:
              summary: "The node certificate of a has expired: new connections to it fail."
              description: "Run `moso cluster renew`."
          - exp_labels: {severity: critical, job: moso, instance: a, certificate: authority}
            exp_annotations:
              summary: "The authority certificate of a has expired: new connections to it fail."
              description: "Replace the CA."

  - name: scrapes of node a fail once its certificate has expired, and node b is down for another reason
    interval: 1m
    input_series:
      - {series: 'up{job="moso",instance="a"}', values: 1 1 0x60 1}
      - {series: 'moso_certificate_expiry_seconds{job="moso",instance="a",certificate="node"}', values: 90 30 stale _x60 31536000}
      - {series: 'up{job="moso",instance="b"}', values: 1 1 0x61}
      - {series: 'moso_certificate_expiry_seconds{job="moso",instance="b",certificate="node"}', values: 9000060 9000000 stale}
    alert_rule_test:
      - {alertname: MosoCertificateExpired, eval_time: 1m, exp_alerts: []}
      - {alertname: MosoCertificateExpired, eval_time: 60m, exp_alerts: [*expired]}
      - {alertname: MosoCertificateExpired, eval_time: 63m, exp_alerts: []}

  - name: most jobs fail at A, some at B, and all of very few at C
    interval: 1m
    input_series:
      - {series: 'moso_jobs_ended_total{job="moso",queue="A",state="failed"}', values: 0+6x60}
      - {series: 'moso_jobs_ended_total{job="moso",queue="A",state="finished"}', values: 0+4x60}
      - {series: 'moso_jobs_ended_total{job="moso",queue="B",state="failed"}', values: 0+4x60}
      - {series: 'moso_jobs_ended_total{job="moso",queue="B",state="finished"}', values: 0+6x60}
      - {series: 'moso_jobs_ended_total{job="moso",queue="C",state="failed"}', values: 0x30 2x29}
    alert_rule_test:
      - {alertname: MosoJobsFail, eval_time: 10m, exp_alerts: []}
      - alertname: MosoJobsFail
        eval_time: 55m
        exp_alerts:
          - exp_labels: {severity: warning, queue: A}
            exp_annotations: {summary: "More than half of the jobs in queue A are failing."}

  - name: a background task fails and recovers
    interval: 1m
    input_series:
      - {series: 'moso_background_task_failing{job="moso",instance="a",task="cleanup"}', values: 0 1 1 0}
    alert_rule_test:
      - alertname: MosoBackgroundTaskFails
        eval_time: 2m
        exp_alerts:
          - exp_labels: {severity: warning, job: moso, instance: a, task: cleanup}
            exp_annotations: {summary: "The background task 'cleanup' of a has failed: see the node's log."}
      - {alertname: MosoBackgroundTaskFails, eval_time: 3m, exp_alerts: []}

  - name: A is excluded and B comes back soon; a machine of C stays excluded
    interval: 1m
    input_series:
      - {series: 'moso_queue_excluded{job="moso",instance="a",queue="A"}', values: 1x40}
      - {series: 'moso_queue_excluded{job="moso",instance="a",queue="B"}', values: 1x2 stale}
      - {series: 'moso_queue_excluded_machines{job="moso",instance="a",queue="C"}', values: 1x40}
    alert_rule_test:
      - {alertname: MosoQueueExcluded, eval_time: 2m, exp_alerts: []}
      - {alertname: MosoMachinesExcluded, eval_time: 10m, exp_alerts: []}
      - alertname: MosoQueueExcluded
        eval_time: 6m
        exp_alerts:
          - exp_labels: {severity: warning, queue: A}
            exp_annotations: {summary: "Queue A is excluded and gets only probe jobs, because jobs that fail there succeed elsewhere. See `moso queue exclusions`."}
      - alertname: MosoMachinesExcluded
        eval_time: 35m
        exp_alerts:
          - exp_labels: {severity: warning, queue: C}
            exp_annotations: {summary: "Some machines in queue C are excluded because jobs that fail on them succeed elsewhere. See `moso queue exclusions`."}

  - name: nothing runs at A; long jobs run at B, in another node's shards; short ones at C; a pool waits for B and C
    interval: 1m
    input_series:
      - {series: 'moso_queue_ready_jobs{job="moso",instance="a",queue="A"}', values: 5x70}
      - {series: 'moso_queue_leased_jobs{job="moso",instance="a",queue="A"}', values: 0x70}
      - {series: 'moso_jobs_ended_total{job="moso",instance="a",queue="A",state="cancelled"}', values: 0+1x70}
      - {series: 'moso_queue_ready_jobs{job="moso",instance="a",queue="B"}', values: 5x70}
      - {series: 'moso_queue_leased_jobs{job="moso",instance="b",queue="B"}', values: 2x70}
      - {series: 'moso_queue_ready_jobs{job="moso",instance="a",queue="C"}', values: 5x70}
      - {series: 'moso_jobs_ended_total{job="moso",instance="a",queue="C",state="finished"}', values: 0+9x70}
      - {series: 'moso_queue_ready_jobs{job="moso",instance="a",queue="B,C"}', values: 5x70}
    alert_rule_test:
      - {alertname: MosoQueueStarved, eval_time: 50m, exp_alerts: []}
      - {alertname: MosoPoolStarved, eval_time: 70m, exp_alerts: []}
      - alertname: MosoQueueStarved
        eval_time: 70m
        exp_alerts:
          - exp_labels: {severity: warning, queue: A}
            exp_annotations: {summary: "Jobs are waiting in queue A, but none are running there. See `moso explain`."}

  - name: a pool waits, and nothing runs
    interval: 1m
    input_series:
      - {series: 'moso_queue_ready_jobs{job="moso",instance="a",queue="CERN*"}', values: 5x70}
    alert_rule_test:
      - {alertname: MosoQueueStarved, eval_time: 70m, exp_alerts: []}
      - alertname: MosoPoolStarved
        eval_time: 70m
        exp_alerts:
          - exp_labels: {severity: warning, queue: "CERN*"}
            exp_annotations: {summary: "Jobs are waiting in pool CERN*, but no queue is running jobs. See `moso explain`."}

  - name: moso_ready is wrong at a, and right at b
    interval: 1m
    input_series:
      - {series: 'moso_ready{job="moso",instance="a"}', values: 0x10}
      - {series: 'moso_ready{job="moso",instance="b"}', values: 1x10}
    alert_rule_test:
      - {alertname: MosoNodeNotReady, eval_time: 0m, exp_alerts: []}
      - alertname: MosoNodeNotReady
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: warning, job: moso, instance: a}
            exp_annotations: {summary: "a is not ready. Run `moso doctor` for details."}

  - name: moso_peer_connected is wrong at a, and right at b
    interval: 1m
    input_series:
      - {series: 'moso_peer_connected{job="moso",instance="a",peer="2"}', values: 0x10}
      - {series: 'moso_peer_connected{job="moso",instance="b",peer="2"}', values: 1x10}
      - {series: 'moso_peer_connected{job="moso",instance="a",peer="3"}', values: 0x10}
    alert_rule_test:
      - {alertname: MosoLinkDown, eval_time: 0m, exp_alerts: []}
      - alertname: MosoLinkDown
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: warning, job: moso, instance: a, peer: "2"}
            exp_annotations: {summary: "a cannot connect to node 2, although other nodes can."}

  - name: moso_move_stuck is wrong at a, and right at b
    interval: 1m
    input_series:
      - {series: 'moso_move_stuck{job="moso",instance="a",shard="2"}', values: 1x10}
      - {series: 'moso_move_stuck{job="moso",instance="b",shard="2"}', values: 0x10}
    alert_rule_test:
      - {alertname: MosoMoveStuck, eval_time: 0m, exp_alerts: []}
      - alertname: MosoMoveStuck
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: warning, job: moso, instance: a, shard: "2"}
            exp_annotations: {summary: "The move of shard 2 is stuck. Run `moso cluster` to see what it is waiting for."}

  - name: moso_replicas_stale is wrong at a, and right at b
    interval: 1m
    input_series:
      - {series: 'moso_replicas_stale{job="moso",instance="a"}', values: 3x10}
      - {series: 'moso_replicas_stale{job="moso",instance="b"}', values: 0x10}
    alert_rule_test:
      - {alertname: MosoReplicasStale, eval_time: 0m, exp_alerts: []}
      - alertname: MosoReplicasStale
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: critical, job: moso, instance: a}
            exp_annotations: {summary: "a has lost acknowledged writes and has not yet recovered them from other nodes."}

  - name: moso_log_damaged is wrong at a, and right at b
    interval: 1m
    input_series:
      - {series: 'moso_log_damaged{job="moso",instance="a"}', values: 1x10}
      - {series: 'moso_log_damaged{job="moso",instance="b"}', values: 0x10}
    alert_rule_test:
      - {alertname: MosoLogDamaged, eval_time: 0m, exp_alerts: []}
      - alertname: MosoLogDamaged
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: critical, job: moso, instance: a}
            exp_annotations: {summary: "The Raft log of a is damaged. Do not restart the node: see `moso doctor`."}

  - name: warnings that come before an outage
    interval: 1m
    input_series:
      - {series: 'moso_disk_full_in_seconds{job="moso",instance="a"}', values: 7200x10}
      - {series: 'moso_replica_behind_seconds{job="moso",instance="a"}', values: 700x10}
      - {series: 'moso_bodies_damaged{job="moso",instance="a"}', values: 1x10}
      - {series: 'moso_starved{job="moso",instance="a"}', values: 1x10}
      - {series: 'moso_config_failing{job="moso",instance="a"}', values: 1x10}
    alert_rule_test:
      - {alertname: MosoDiskFilling, eval_time: 0m, exp_alerts: []}
      - alertname: MosoDiskFilling
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: warning, job: moso, instance: a}
            exp_annotations: {summary: "At the present rate, the disk of a will be full in 2h 0m 0s. `moso doctor` shows what uses it."}
      - {alertname: MosoReplicaStalled, eval_time: 0m, exp_alerts: []}
      - alertname: MosoReplicaStalled
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: warning, job: moso, instance: a}
            exp_annotations: {summary: "A follower of a is not catching up. See `moso doctor`, and stop no other node."}
      - {alertname: MosoBodiesDamaged, eval_time: 0m, exp_alerts: []}
      - alertname: MosoBodiesDamaged
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: warning, job: moso, instance: a}
            exp_annotations: {summary: "a has read damaged job bodies: check its disk."}
      - {alertname: MosoNodeStarved, eval_time: 0m, exp_alerts: []}
      - alertname: MosoNodeStarved
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: warning, job: moso, instance: a}
            exp_annotations: {summary: "a is short of CPU, so the jobs of dead workers restart late."}
      - {alertname: MosoConfigFails, eval_time: 0m, exp_alerts: []}
      - alertname: MosoConfigFails
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: warning, job: moso, instance: a}
            exp_annotations: {summary: "a may not start again with its present files. Run `moso doctor` on its machine."}

  - name: the first backup is late
    interval: 1m
    input_series:
      - {series: 'moso_ready{job="moso",instance="a"}', values: 1x400}
      - {series: 'moso_backup_age_seconds{job="moso",instance="a"}', values: _x380 0+60x20}
    alert_rule_test:
      - {alertname: MosoNeverBackedUp, eval_time: 390m, exp_alerts: []}
      - alertname: MosoNeverBackedUp
        eval_time: 370m
        exp_alerts:
          - exp_labels: {severity: warning, job: moso}
            exp_annotations: {summary: "The cluster has never been backed up. Run `moso backup create` regularly."}

  - name: the last backup gets old
    interval: 1m
    input_series:
      - {series: 'moso_backup_age_seconds{job="moso",instance="a"}', values: 172500+60x10}
    alert_rule_test:
      - {alertname: MosoBackupOld, eval_time: 2m, exp_alerts: []}
      - alertname: MosoBackupOld
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations: {summary: "The last backup is more than two days old."}
