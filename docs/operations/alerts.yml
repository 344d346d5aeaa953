# Prometheus alert rules for Accede's coordinator and proxy, written by ./dev bless.
groups:
  - name: accede
    rules:
      - alert: AccedeDown
        expr: absent(accede_leader) or 1 - max by (job) (accede_leader) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "No coordinator is the leader, so no transaction can be decided."
          console: /console/cluster
      - alert: AccedeMemberMissing
        expr: accede_members - accede_members_present > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "A cluster member is not responding; one more failure may stop the cluster."
          action: "accede cluster status; see docs/operations/cluster.md"
          console: /console/cluster
      - alert: AccedeStandbyMissing
        expr: (1 - (up == 0 and on (job, instance) last_over_time(accede_store[1d]) == 1) or accede_store * (accede_members_present < bool 2) * (avg_over_time(accede_members_present[1d]) > bool 1.5)) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "An instance on a store is down, or one runs alone that usually has a standby."
          action: "accede cluster status; start the missing instance"
          console: /console/cluster
      - alert: AccedeStuck
        expr: accede_transactions{status="stuck"} > 0
        for: 0m
        labels: { severity: critical }
        annotations:
          summary: "Stuck transactions need manual repair and still hold their row locks."
          action: "accede tx list --status stuck, then accede tx why XID"
          console: /console/tx?status=stuck
      - alert: AccedeKeepsFailing
        expr: increase(accede_late_retries_total[2m]) > 0
        for: 0m
        labels: { severity: critical }
        annotations:
          summary: "A branch has failed more than 16 times. It is still being retried, and may hold row locks."
          action: "accede tx list --status active,committing,rolling-back --older-than 2min, then accede tx why XID"
          console: /console/tx
      - alert: AccedeNotRegistered
        expr: increase(accede_registration_failures_total[2m]) > 0
        for: 3m
        labels: { severity: warning }
        annotations:
          summary: "The coordinator cannot register in Nacos, Eureka or etcd, so new clients may not find it."
          action: "the coordinator's log names the registry and the reason"
          console: /console/cluster
      - alert: AccedeNoAgent
        expr: accede_unattached_orders > 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "Branches cannot be finished because no agent is attached for their database."
          action: "accede status; start the service that serves the database"
          console: /console/tx?waits-for=agent
      - alert: AccedeUndoMissing
        expr: increase(accede_undo_missing_total[10m]) > 0
        for: 0m
        labels: { severity: critical }
        annotations:
          summary: "A database has lost branches of committed transactions, in a failover or a restore."
          action: "accede status names the transactions; see docs/operations/troubleshooting.md"
          console: /console
      - alert: AccedeWritesRefused
        expr: increase(accede_refused_writes_total[10m]) > 0
        for: 0m
        labels: { severity: warning }
        annotations:
          summary: "Writes are refused because they have neither an XID nor a mark, so some work is not being done."
          action: "accede status names the process, and its log names the table"
          console: /console/participants
      - alert: AccedeOrphans
        expr: accede_orphans > 0
        for: 0m
        labels: { severity: critical }
        annotations:
          summary: "Transactions are half done, because a database or the coordinator has reverted to an earlier state."
          action: "accede status lists them; see docs/operations/backup.md"
          console: /console/participants
      - alert: AccedeLogRewound
        expr: accede_log_rewound > 0
        for: 0m
        labels: { severity: critical }
        annotations:
          summary: "The coordinator's log has lost entries, so it decides nothing."
          action: "stop it and run accede cluster recover; see docs/operations/backup.md"
          console: /console/cluster
      - alert: AccedeDatabaseRefused
        expr: accede_refused_databases > 0
        for: 0m
        labels: { severity: warning }
        annotations:
          summary: "A database is refused, because it is a copy or has moved to another address."
          action: "accede status names it and the remedy; see docs/operations/databases.md"
          console: /console/participants
      - alert: AccedeDatabaseFailedOver
        expr: increase(accede_database_server_changes_total[10m]) > 0
        for: 0m
        labels: { severity: warning }
        annotations:
          summary: "Another server has taken over a service's database. Without synchronous replication, committed branches may be lost."
          action: "search the coordinator's log for: another server; see docs/operations/databases.md"
          console: /console/participants
      - alert: AccedeImpossiblePromise
        expr: accede_impossible_promises > 0
        for: 0m
        labels: { severity: critical }
        annotations:
          summary: "A 3PC participant holds a promise that contradicts the coordinator; a database or the coordinator has reverted to an earlier state."
          action: "search the agent's log for ImpossiblePromise; see docs/operations/troubleshooting.md"
          console: /console/participants
      - alert: AccedePlainSessionsWait
        expr: accede_plain_wait_longest_seconds > 5
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "Requests without an XID are waiting for database locks that global transactions hold."
          action: "find the blocking XID under Row locks in the console, then accede tx why XID"
          console: /console/locks
      - alert: AccedePromisesWait
        expr: accede_promises_oldest_seconds > 60
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "3PC participants are waiting for a decision and still hold their reservations."
          action: "accede tx list --older-than 30s, then accede tx why XID"
          console: /console/tx?status=open&older-than=30s
      - alert: AccedeMessagesWait
        expr: accede_messages_oldest_seconds > 300
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "A message has been waiting for delivery to a subscription for more than five minutes."
          action: "accede message list, then accede message why ID"
          console: /console/messages
      - alert: AccedeMessagesWaitInDatabase
        expr: accede_outbox_oldest_seconds > 300
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "A message has been unsent or parked in a database for more than five minutes."
          action: "accede message list URL, then accede message why URL ID"
          console: /console/messages
      - alert: AccedeNoRelay
        expr: accede_outbox_relay_silent_seconds > 60
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "A database that sends messages has no agent or relay that can reach it, so its messages are not sent."
          action: "start its service or accede relay; for a retired database, accede resource forget NAME"
          console: /console/messages
      - alert: AccedeBacklogFilling
        expr: accede_messages_backlog_ratio * (accede_messages_oldest_seconds > bool 30) > 0.25
        for: 0m
        labels: { severity: critical }
        annotations:
          summary: "A subscription's backlog is filling up. Once it is full, all subscriptions of its topic stop receiving."
          action: "accede subscription list; fix the subscriber, or remove its subscription"
          console: /console/messages
      - alert: AccedeDiskNearlyFull
        expr: increase(accede_log_prepare_failures_total[10m]) > 0
        for: 0m
        labels: { severity: critical }
        annotations:
          summary: "The next log segment could not be prepared; the coordinator will stop when the current one is full."
          action: "free up space on the file system of the data directory"
          console: /console/settings
      - alert: AccedeSlowDisk
        expr: (rate(accede_log_flush_seconds_total[5m]) / rate(accede_log_forced_writes_total[5m]) unless accede_store == 1) > 0.1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "An fsync takes more than 100 ms on average, and every commit waits for one."
          console: /console
      - alert: AccedeDiskHangs
        expr: accede_log_flush_pending_seconds > 5
        for: 0m
        labels: { severity: critical }
        annotations:
          summary: "A write to the log does not finish. A single node decides nothing meanwhile, and a cluster cannot count on this member."
          action: "check the disk of the data directory"
          console: /console/cluster
      - alert: AccedeStoreUnavailable
        expr: accede_store_trouble{cause="unavailable"} > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "An instance cannot use the database that holds the log. It resumes when the database does."
          action: "its /readyz names the error; see docs/operations/store.md"
          console: /console/cluster
      - alert: AccedeStoreNeedsRecovery
        expr: accede_store_trouble{cause="needs_recovery"} > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "The log's database was failed over or restored, and the last leader has not returned."
          action: "if that instance is gone, accede cluster recover --store URL; see docs/operations/store.md"
          console: /console/cluster
      - alert: AccedeStoreCannotRefill
        expr: accede_store_trouble{cause="cannot_refill"} > 0
        for: 0m
        labels: { severity: critical }
        annotations:
          summary: "The database has lost rows of the log that now exist only in this instance's memory."
          action: "do not restart it before accede backup FILE --read local; see docs/operations/store.md"
          console: /console/cluster
      - alert: AccedeStoreGrows
        expr: increase(accede_store_maintenance_failures_total[10m]) > 0
        for: 0m
        labels: { severity: warning }
        annotations:
          summary: "A snapshot could not be written or the log could not be trimmed, so its tables grow."
          action: "the leader's log names the reason; see docs/operations/store.md"
          console: /console/cluster
      - alert: AccedeStoreSlow
        expr: (rate(accede_log_flush_seconds_total[5m]) / rate(accede_log_forced_writes_total[5m]) * accede_store) > 0.1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "A write to the log's database takes more than 100 ms on average, and every commit waits for one."
          action: "check the load on that database, and its synchronous replica"
          console: /console
      - alert: AccedeCertificateExpires
        expr: sgn(accede_certificate_expiry_timestamp_seconds) * (time() + 14 * 86400 - accede_certificate_expiry_timestamp_seconds) > 0
        for: 0m
        labels: { severity: warning }
        annotations:
          summary: "The TLS certificate or its authority expires within 14 days, or has expired."
          action: "accede status shows the date; renew it as in docs/operations/security.md"
          console: /console/cluster
      - alert: AccedeReloadFailed
        expr: accede_reload_failed > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "A changed certificate, clients file or callback_credentials file cannot be used, and the next start may fail."
          action: "accede status, or a proxy's log, names the file and the reason"
          console: /console/cluster
      - alert: AccedeOverloaded
        expr: rate(accede_refusals_total{code="OVERLOADED"}[5m]) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "New transactions and branches are being refused because the queue is full."
          console: /console
      - alert: AccedeLockWaits
        expr: accede_waiting_requests > 100
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Many requests are waiting."
          action: "accede tx list --status active --older-than 30s, then accede tx why XID"
          console: /console/locks
      - alert: AccedeLongWait
        expr: accede_wait_longest_seconds > 30
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "Requests have been blocked for over 30 seconds."
          action: "find the blocking XID with accede lock list --waited-for, then accede tx why XID"
          console: /console/locks
      - alert: AccedeTimeOuts
        expr: sum without (reason) (rate(accede_rolled_back_total{reason=~"timed_out|lease_ended"}[10m])) > 0.1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Transactions are rolling back because they timed out or their process disappeared."
          console: /console/tx?status=rolled-back&order=newest
      - alert: AccedeProxyNotReady
        expr: 1 - (accede_proxy_ready or (up == 0 and on (job, instance) last_over_time(accede_proxy_ready[1d]))) > 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "A proxy is down or not ready, so no branch can commit through it."
          action: "the proxy's /readyz names the reason; see docs/operations/troubleshooting.md"
          console: /console/participants
      - alert: AccedeProxyRefusesCommits
        expr: sum without (result) (rate(accede_proxy_commits_total{result="refused"}[5m])) / sum without (result) (rate(accede_proxy_commits_total[5m])) > 0.05
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "A proxy refuses more than 5% of the commits under an XID, with errors that a retry does not cure."
          action: "the service's database errors name the reason; see docs/operations/troubleshooting.md"
          console: /console/tx?status=rolled-back&order=newest
      - alert: AccedeProxyHeldSessionsFull
        expr: accede_proxy_held_sessions / accede_proxy_held_sessions_limit > 0.8
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "A proxy uses more than 80% of its held sessions. At the limit, new global transactions wait and then fail."
          action: "find slow transactions with accede tx list --status active, or raise --max-held-sessions"
          console: /console/tx?status=open&order=oldest
      - alert: AccedeProxyHeldSessionsFail
        expr: sum without (result) (rate(accede_proxy_held_total{result=~"refused|doomed"}[5m])) / sum without (result) (rate(accede_proxy_held_total[5m])) > 0.05
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "More than 5% of a proxy's held sessions fail, and roll their global transactions back."
          action: "the proxy's log names the reason; see docs/operations/troubleshooting.md"
          console: /console/tx?status=rolled-back&order=newest
      - alert: AccedeProxyStuckOrders
        expr: increase(accede_proxy_orders_total{result="stuck"}[10m]) > 0
        for: 0m
        labels: { severity: critical }
        annotations:
          summary: "A proxy could not finish a branch, which now needs manual repair."
          action: "accede tx list --status stuck, then accede tx why XID"
          console: /console/tx?status=stuck
