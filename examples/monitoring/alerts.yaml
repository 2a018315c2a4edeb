# Prometheus alerting rules for one Argon cluster. The names of the scrape jobs must start with "argon".
groups:
  - name: argon
    rules:
      - alert: ArgonServerDown
        expr: up{job=~"argon.*"} == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "The server is not responding."
      - alert: ArgonNoLeader
        expr: absent(argon_cluster_warnings)
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "The cluster has no leader because quorum is lost."
      - alert: ArgonClusterWarnings
        expr: argon_cluster_warnings > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "`argon status` has a warning, such as a failed server, expiring certificates or a nearly full catalog."
      - alert: ArgonVolumeStalled
        expr: argon_volume_waiting == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "A volume's I/O is stalled. `argon volume show` gives the reason."
      - alert: ArgonVolumeDegraded
        expr: argon_volume_replicas_in_sync < argon_volume_replicas_desired
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: "A volume is degraded and may not survive another failure."
      - alert: ArgonMachinesNotRunning
        expr: argon_machines{state=~"paused|failed"} > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Machines that should be running are not."
      - alert: ArgonAppInstancesNotRunning
        expr: argon_app_instances{state=~"paused|failed"} > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "App instances that should be running are not."
      - alert: ArgonGuestsFrozen
        expr: argon_guests_frozen > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "The server has no lease, and has frozen workloads. Their last reported state is still `running`."
      - alert: ArgonMachinesPending
        expr: argon_machines{state="pending"} > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Machines are waiting for capacity, or for a lost server."
      - alert: ArgonDiskFailed
        expr: argon_disk_unusable == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "A disk has failed."
      - alert: ArgonDiskSpaceLow
        expr: argon_disk_free_bytes / argon_disk_size_bytes < 0.1
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "Free space is low. Writes block when it runs out."
      - alert: ArgonLeaseAlmostLost
        expr: increase(argon_lease_margin_seconds_bucket{le="0.5"}[10m]) > 0
        labels:
          severity: warning
        annotations:
          summary: "The server nearly lost its lease. The voters, or the network to them, are slow."
      - alert: ArgonCatalogStale
        expr: argon_catalog_behind_seconds > 10
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "The server is acting on a stale view of the catalog."
      - alert: ArgonCatalogDiskSlow
        expr: rate(etcd_disk_wal_fsync_duration_seconds_sum[5m]) / rate(etcd_disk_wal_fsync_duration_seconds_count[5m]) > 0.1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "A voter's disk is too slow for the catalog."
      - alert: ArgonServerCPUSaturated
        expr: rate(argon_server_cpu_seconds_total[5m]) / argon_server_cpus > 0.9
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: "The server's CPUs are saturated."
      - alert: ArgonServerMemoryLow
        expr: argon_server_memory_bytes / argon_server_memory_size_bytes > 0.95
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "The server is almost out of memory."
      - alert: ArgonBackupFailed
        expr: argon_backup_last_failed == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "A policy's last backup of a subject failed."
      - alert: ArgonBackupStale
        expr: time() - (argon_backup_last_success_timestamp_seconds > 0) > 36 * 3600
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "The last successful backup is more than 36 hours old. This limit suits a daily schedule."
      - alert: ArgonBackupDamaged
        expr: argon_backup_target_damaged_backups > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Verification has found missing or damaged chunks."
