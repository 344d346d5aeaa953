//! The list of alerts, from which the Prometheus rules, the dashboard and the console's alerts are
//! generated.

use super::history::Sample;
use crate::limits::RELAY_SILENCE;

/// An alert that fires when a value stays above a threshold.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Alert {
    /// The name of the rule.
    pub name: &'static str,
    /// The PromQL expression for the value.
    pub query: &'static str,
    /// The threshold.
    pub above: f64,
    /// How many minutes the value must stay above the threshold.
    pub minutes: u64,
    /// Whether the alert should page an operator.
    pub critical: bool,
    /// What is wrong.
    pub summary: &'static str,
    /// What to do; may be empty.
    pub action: &'static str,
    /// The path of the console page with details.
    pub page: &'static str,
    pub(super) value: Value,
}

/// How the daemon computes an alert's value for the console.
#[derive(Clone, Copy, Debug)]
pub(super) enum Value {
    /// The daemon does not compute the value, because the console shows this problem directly, or
    /// only a proxy has the value.
    NotNeeded,
    Now(fn(&Sample) -> f64),
    /// The value is computed by this function from two metric samples: that of this many minutes
    /// ago, and the newest.
    Over(u64, fn(&Sample, &Sample) -> f64),
}

/// All alerts.
pub const ALERTS: &[Alert] = &[
    Alert {
        name: "AccedeDown",
        query: "absent(accede_leader) or 1 - max by (job) (accede_leader)",
        above: 0.0,
        minutes: 1,
        critical: true,
        summary: "No coordinator is the leader, so no transaction can be decided.",
        action: "",
        page: "/console/cluster",
        value: Value::NotNeeded,
    },
    Alert {
        name: "AccedeMemberMissing",
        query: "accede_members - accede_members_present",
        above: 0.0,
        minutes: 5,
        critical: false,
        summary: "A cluster member is not responding; one more failure may stop the cluster.",
        action: "accede cluster status; see docs/operations/cluster.md",
        page: "/console/cluster",
        value: Value::Now(|s| s.members_missing as f64),
    },
    Alert {
        name: "AccedeStuck",
        query: r#"accede_transactions{status="stuck"}"#,
        above: 0.0,
        minutes: 0,
        critical: true,
        summary: "Stuck transactions need manual repair and still hold their row locks.",
        action: "accede tx list --status stuck, then accede tx why XID",
        page: "/console/tx?status=stuck",
        value: Value::NotNeeded,
    },
    Alert {
        name: "AccedeKeepsFailing",
        query: "increase(accede_late_retries_total[2m])",
        above: 0.0,
        minutes: 0,
        critical: true,
        summary: "A branch has failed more than 16 times. It is still being retried, and may hold row locks.",
        action: "accede tx list --status active,committing,rolling-back --older-than 2min, then accede tx why XID",
        page: "/console/tx",
        value: Value::Over(2, |a, b| (b.late_retries - a.late_retries) as f64),
    },
    Alert {
        name: "AccedeNotRegistered",
        query: "increase(accede_registration_failures_total[2m])",
        above: 0.0,
        minutes: 3,
        critical: false,
        summary: "The coordinator cannot register in Nacos, Eureka or etcd, so new clients may not find it.",
        action: "the coordinator's log names the registry and the reason",
        page: "/console/cluster",
        value: Value::Over(2, |a, b| {
            (b.registration_failures - a.registration_failures) as f64
        }),
    },
    Alert {
        name: "AccedeNoAgent",
        query: "accede_unattached_orders",
        above: 0.0,
        minutes: 2,
        critical: true,
        summary: "Branches cannot be finished because no agent is attached for their database.",
        action: "accede status; start the service that serves the database",
        page: "/console/tx?waits-for=agent",
        value: Value::Now(|s| s.orders.unattached as f64),
    },
    Alert {
        name: "AccedeUndoMissing",
        query: "increase(accede_undo_missing_total[10m])",
        above: 0.0,
        minutes: 0,
        critical: true,
        summary: "A database has probably lost branches of committed transactions, in a failover or a restore.",
        action: "search the coordinator's log for: no undo record; see docs/operations/troubleshooting.md",
        page: "/console/participants",
        value: Value::Over(10, |a, b| (b.lost_branches - a.lost_branches) as f64),
    },
    Alert {
        name: "AccedeImpossiblePromise",
        query: "accede_impossible_promises",
        above: 0.0,
        minutes: 0,
        critical: true,
        summary: "A 3PC participant holds a promise that contradicts the coordinator; a database or \
         the coordinator has reverted to an earlier state.",
        action: "search the agent's log for ImpossiblePromise; see docs/operations/troubleshooting.md",
        page: "/console/participants",
        value: Value::Now(|s| s.orders.promises.impossible as f64),
    },
    Alert {
        name: "AccedePlainSessionsWait",
        query: "accede_plain_wait_longest_seconds",
        above: 5.0,
        minutes: 1,
        critical: false,
        summary: "Requests without an XID are waiting for database locks that global transactions hold.",
        action: "find the blocking XID under Row locks in the console, then accede tx why XID",
        page: "/console/locks",
        value: Value::Now(|s| s.longest_plain_wait_ms as f64 / 1e3),
    },
    Alert {
        name: "AccedePromisesWait",
        query: "accede_promises_oldest_seconds",
        above: 60.0,
        minutes: 1,
        critical: false,
        summary: "3PC participants are waiting for a decision and still hold their reservations.",
        action: "accede tx list --older-than 30s, then accede tx why XID",
        page: "/console/tx?status=open&older-than=30s",
        value: Value::Now(|s| s.orders.promises.oldest_ms as f64 / 1e3),
    },
    Alert {
        name: "AccedeMessagesWait",
        query: "accede_messages_oldest_seconds",
        above: 300.0,
        minutes: 1,
        critical: false,
        summary: "A message has been waiting for delivery to a subscription for more than five minutes.",
        action: "accede message list, then accede message why ID",
        page: "/console/messages",
        value: Value::Now(|s| s.oldest_message_ms as f64 / 1e3),
    },
    Alert {
        name: "AccedeMessagesWaitInDatabase",
        query: "accede_outbox_oldest_seconds",
        above: 300.0,
        minutes: 1,
        critical: false,
        summary: "A message has been unsent or parked in a database for more than five minutes.",
        action: "accede message list URL, then accede message why URL ID",
        page: "/console/messages",
        value: Value::Now(|s| s.oldest_in_outbox_ms as f64 / 1e3),
    },
    Alert {
        name: "AccedeNoRelay",
        query: "accede_outbox_relay_silent_seconds",
        above: RELAY_SILENCE.as_secs_f64(),
        minutes: 1,
        critical: true,
        summary: "A database that sends messages has no agent or relay that can reach it, so its messages are not sent.",
        action: "start its service or accede relay; for a retired database, accede resource forget NAME",
        page: "/console/messages",
        value: Value::Now(|s| s.relay_silent_ms as f64 / 1e3),
    },
    Alert {
        name: "AccedeBacklogFilling",
        query: "accede_messages_backlog_ratio * (accede_messages_oldest_seconds > bool 30)",
        above: 0.25,
        minutes: 0,
        critical: true,
        summary: "A subscription's backlog is filling up. Once it is full, all subscriptions of its topic stop receiving.",
        action: "accede subscription list; fix the subscriber, or remove its subscription",
        page: "/console/messages",
        value: Value::Now(|s| s.backlog_ratio),
    },
    Alert {
        name: "AccedeDiskNearlyFull",
        query: "increase(accede_log_prepare_failures_total[10m])",
        above: 0.0,
        minutes: 0,
        critical: true,
        summary: "The next log segment could not be prepared; the coordinator will stop when the \
         current one is full.",
        action: "free up space on the file system of the data directory",
        page: "/console/settings",
        value: Value::Over(10, |a, b| {
            (b.log.prepare_failures - a.log.prepare_failures) as f64
        }),
    },
    Alert {
        name: "AccedeSlowDisk",
        query: "rate(accede_log_flush_seconds_total[5m]) / rate(accede_log_forced_writes_total[5m])",
        above: 0.1,
        minutes: 5,
        critical: false,
        summary: "An fsync takes more than 100 ms on average, and every commit waits for one.",
        action: "",
        page: "/console",
        value: Value::Over(5, |a, b| b.mean_fsync_since(a).as_secs_f64()),
    },
    Alert {
        name: "AccedeDiskHangs",
        query: "accede_log_flush_pending_seconds",
        above: 5.0,
        minutes: 0,
        critical: true,
        summary: "A write to the log does not finish. A single node decides nothing meanwhile, and a \
         cluster cannot count on this member.",
        action: "check the disk of the data directory",
        page: "/console/cluster",
        value: Value::Now(|s| s.log.flush_time_pending.as_secs_f64()),
    },
    Alert {
        name: "AccedeCertificateExpires",
        query: "sgn(accede_certificate_expiry_timestamp_seconds) * (time() + 14 * 86400 - accede_certificate_expiry_timestamp_seconds)",
        above: 0.0,
        minutes: 0,
        critical: false,
        summary: "The TLS certificate or its authority expires within 14 days, or has expired.",
        action: "accede status shows the date; renew it as in docs/operations/security.md",
        page: "/console/cluster",
        value: Value::Now(|s| f64::from(s.access.certificate_expires_soon)),
    },
    Alert {
        name: "AccedeReloadFailed",
        query: "accede_reload_failed",
        above: 0.0,
        minutes: 1,
        critical: false,
        summary: "A changed certificate, clients file or callback_credentials file cannot be used, and the next start may fail.",
        action: "accede status names the file and the reason",
        page: "/console/cluster",
        value: Value::Now(|s| f64::from(s.access.reload_failed)),
    },
    Alert {
        name: "AccedeOverloaded",
        query: r#"rate(accede_refusals_total{code="OVERLOADED"}[5m])"#,
        above: 0.0,
        minutes: 5,
        critical: false,
        summary: "New transactions and branches are being refused because the queue is full.",
        action: "",
        page: "/console",
        value: Value::Over(5, |a, b| (b.overloaded - a.overloaded) as f64 / 300.0),
    },
    Alert {
        name: "AccedeLockWaits",
        query: "accede_waiting_requests",
        above: 100.0,
        minutes: 5,
        critical: false,
        summary: "Many requests are waiting for row locks.",
        action: "accede tx list --status active --older-than 30s, then accede tx why XID",
        page: "/console/locks",
        value: Value::Now(|s| s.waiting as f64),
    },
    Alert {
        name: "AccedeTimeOuts",
        query: r#"sum without (reason) (rate(accede_rolled_back_total{reason=~"timed_out|lease_ended"}[10m]))"#,
        above: 0.1,
        minutes: 10,
        critical: false,
        summary: "Transactions are rolling back because they timed out or their process disappeared.",
        action: "",
        page: "/console/tx?status=rolled-back&order=newest",
        value: Value::Over(10, |a, b| (b.timed_out - a.timed_out) as f64 / 600.0),
    },
    Alert {
        name: "AccedeProxyNotReady",
        // A proxy that has died reports nothing, so also match scrape targets that are down and
        // reported proxy metrics within the last day.
        query: "1 - (accede_proxy_ready or (up == 0 and on (job, instance) last_over_time(accede_proxy_ready[1d])))",
        above: 0.0,
        minutes: 2,
        critical: true,
        summary: "A proxy is down or not ready, so no branch can commit through it.",
        action: "the proxy's /readyz names the reason; see docs/operations/troubleshooting.md",
        page: "/console/participants",
        value: Value::NotNeeded,
    },
    Alert {
        name: "AccedeProxyRefusesCommits",
        // Alert on the share of refused commits instead of their count, because a busy service
        // always has a few commits that arrive after a timeout.
        query: r#"sum without (result) (rate(accede_proxy_commits_total{result="refused"}[5m])) / sum without (result) (rate(accede_proxy_commits_total[5m]))"#,
        above: 0.05,
        minutes: 5,
        critical: false,
        summary: "A proxy refuses more than 5% of the commits under an XID, with errors that a retry does not cure.",
        action: "the service's database errors name the reason; see docs/operations/troubleshooting.md",
        page: "/console/tx?status=rolled-back&order=newest",
        value: Value::NotNeeded,
    },
    Alert {
        name: "AccedeProxyHeldSessionsFull",
        query: "accede_proxy_held_sessions / accede_proxy_held_sessions_limit",
        above: 0.8,
        minutes: 5,
        critical: false,
        summary: "A proxy uses more than 80% of its held sessions. At the limit, new global transactions wait and then fail.",
        action: "find slow transactions with accede tx list --status active, or raise --max-held-sessions",
        page: "/console/tx?status=open&order=oldest",
        value: Value::NotNeeded,
    },
    Alert {
        name: "AccedeProxyHeldSessionsFail",
        query: r#"sum without (result) (rate(accede_proxy_held_total{result=~"refused|doomed"}[5m])) / sum without (result) (rate(accede_proxy_held_total[5m]))"#,
        above: 0.05,
        minutes: 5,
        critical: false,
        summary: "More than 5% of a proxy's held sessions fail, and roll their global transactions back.",
        action: "the proxy's log names the reason; see docs/operations/troubleshooting.md",
        page: "/console/tx?status=rolled-back&order=newest",
        value: Value::NotNeeded,
    },
    Alert {
        name: "AccedeProxyStuckOrders",
        query: r#"increase(accede_proxy_orders_total{result="stuck"}[10m])"#,
        above: 0.0,
        minutes: 0,
        critical: true,
        summary: "A proxy could not finish a branch, which now needs manual repair.",
        action: "accede tx list --status stuck, then accede tx why XID",
        page: "/console/tx?status=stuck",
        value: Value::NotNeeded,
    },
];
