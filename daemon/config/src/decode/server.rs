//! Decodes the `server`, `server_join` and `autopilot` blocks.

use super::integrations::parse_size;
use super::*;

/// The scheduler types that `enabled_schedulers` may name.
const SCHEDULERS: [&str; 5] = ["service", "batch", "system", "sysbatch", "_core"];

impl Decoder {
    pub(super) fn server(&mut self, block: Block<'_>, development: bool) -> Server {
        const HOUR: i64 = 3600;
        let scheduler = block.block("default_scheduler_config");
        let preemption = scheduler.block("preemption_config");
        self.check_one_of(scheduler, "scheduler_algorithm", &["binpack", "spread"]);
        let enabled = block.bool_or("enabled", false) || development;
        let join = self.server_join(block);
        // With join addresses and no `bootstrap_expect`, a server waits to join an existing cluster.
        let default_bootstrap_expect = i64::from(join.start.is_empty() && join.retry.is_empty());
        let bootstrap_expect = self.integer(block, "bootstrap_expect", default_bootstrap_expect, 0..=15).unsigned_abs();
        let max_priority = self.integer(block, "job_max_priority", 100, 100..=32_766);
        let source_size = block.text("job_max_source_size").unwrap_or("1M");
        let job_max_source_size = parse_size(source_size).unwrap_or_else(|| {
            self.error(
                block.position("job_max_source_size"),
                format!("\"job_max_source_size\" must be a size such as \"1M\" or \"512K\", not {source_size:?}"),
            );
            1_000_000
        });
        // The minimum is Nomad's. Zero would make the check a busy loop.
        let snapshot_interval = block.duration("raft_snapshot_interval", seconds(120));
        if snapshot_interval < Duration(5_000_000) {
            let message = format!("\"raft_snapshot_interval\" must be at least 5ms, not {snapshot_interval}");
            self.error(block.position("raft_snapshot_interval"), message);
        }
        Server {
            enabled,
            bootstrap_expect,
            encrypt: Secret(block.text_or("encrypt", "")),
            authoritative_region: block.text_or("authoritative_region", ""),
            oidc_issuer: self.url(block, "oidc_issuer", ""),
            join,
            data_dir: block.path("data_dir"),
            num_schedulers: block
                .number("num_schedulers")
                .map(|_| self.integer(block, "num_schedulers", 1, 0..=1024) as usize),
            gc: ServerGc {
                node: block.duration("node_gc_threshold", seconds(24 * HOUR)),
                job_interval: block.duration("job_gc_interval", seconds(300)),
                job: block.duration("job_gc_threshold", seconds(4 * HOUR)),
                evaluation: block.duration("eval_gc_threshold", seconds(HOUR)),
                batch_evaluation: block.duration("batch_eval_gc_threshold", seconds(24 * HOUR)),
                deployment: block.duration("deployment_gc_threshold", seconds(HOUR)),
                acl_token: self.non_negative_duration(block, "acl_token_gc_threshold", seconds(HOUR)),
            },
            heartbeat_grace: block.duration("heartbeat_grace", seconds(10)),
            min_heartbeat_ttl: block.duration("min_heartbeat_ttl", seconds(10)),
            max_heartbeats_per_second: block
                .number("max_heartbeats_per_second")
                .filter(|rate| *rate > 0.0)
                .unwrap_or(50.0),
            failover_heartbeat_ttl: block.duration("failover_heartbeat_ttl", seconds(300)),
            raft_snapshot_threshold: self.integer(block, "raft_snapshot_threshold", 8192, 1..=i64::MAX).unsigned_abs(),
            raft_snapshot_interval: snapshot_interval,
            raft_trailing_logs: self.integer(block, "raft_trailing_logs", 10_240, 0..=i64::MAX).unsigned_abs(),
            job_default_priority: self.integer(block, "job_default_priority", 50, 1..=max_priority),
            job_max_priority: max_priority,
            job_max_count: self.count_or_default(block, "job_max_count", 50_000),
            job_max_source_size: usize::try_from(job_max_source_size).unwrap_or(usize::MAX),
            enabled_schedulers: self.enabled_schedulers(block),
            search: self.search(block.block("search")),
            job_tracked_versions: self.integer(block, "job_tracked_versions", 6, 1..=1000).unsigned_abs(),
            scheduler: Scheduler {
                algorithm: scheduler.text_or("scheduler_algorithm", "binpack").to_ascii_lowercase(),
                memory_oversubscription: scheduler.bool_or("memory_oversubscription_enabled", false),
                reject_job_registration: scheduler.bool_or("reject_job_registration", false),
                pause_eval_broker: scheduler.bool_or("pause_eval_broker", false),
                max_scored_nodes: self
                    .integer(scheduler, "node_limit_for_feasibility_checks", 0, 0..=1_000_000)
                    .unsigned_abs(),
                preempt_batch: preemption.bool_or("batch_scheduler_enabled", false),
                preempt_system: preemption.bool_or("system_scheduler_enabled", true),
                preempt_service: preemption.bool_or("service_scheduler_enabled", false),
                preempt_system_batch: preemption.bool_or("sysbatch_scheduler_enabled", false),
            },
        }
    }

    /// Reads `server_join` and the deprecated keys of the same names in the enclosing block.
    pub(super) fn server_join(&mut self, block: Block<'_>) -> Join {
        let server_join = block.block("server_join");
        let mut join = Join {
            start: block.strings("start_join"),
            retry: block.strings("retry_join"),
            retry_max: self.integer(block, "retry_max", 0, 0..=1_000_000).unsigned_abs(),
            retry_interval: block.duration("retry_interval", seconds(30)),
        };
        join.start.extend(server_join.strings("start_join"));
        join.retry.extend(server_join.strings("retry_join"));
        join.retry_max = self.integer(server_join, "retry_max", join.retry_max as i64, 0..=1_000_000).unsigned_abs();
        join.retry_interval = server_join.duration("retry_interval", join.retry_interval);
        let position_of =
            |key| if server_join.entry(key).is_some() { server_join.position(key) } else { block.position(key) };
        if !join.start.is_empty() && !join.retry.is_empty() {
            self.error(
                position_of("start_join"),
                "\"start_join\" and \"retry_join\" are mutually exclusive: put all addresses in \"retry_join\"".into(),
            );
        }
        for text in join.start.iter().chain(&join.retry).filter(|text| text.contains("provider=")) {
            // Only the provider is quoted, because the other arguments may be credentials.
            let provider = text.split_whitespace().find(|word| word.starts_with("provider=")).unwrap_or("provider=");
            self.error(
                position_of(if join.start.is_empty() { "retry_join" } else { "start_join" }),
                format!(
                    "{provider:?}: cloud auto-join is not supported; list addresses, or use a command that prints \
                     them: \"exec:COMMAND\""
                ),
            );
        }
        join
    }

    pub(super) fn autopilot(&mut self, block: Block<'_>) -> Autopilot {
        Autopilot {
            cleanup_dead_servers: block.bool_or("cleanup_dead_servers", true),
            last_contact_threshold: block.duration("last_contact_threshold", Duration(200_000_000)),
            max_trailing_logs: self.integer(block, "max_trailing_logs", 250, 0..=i64::MAX).unsigned_abs(),
            min_quorum: self.integer(block, "min_quorum", 0, 0..=15).unsigned_abs(),
            server_stabilization_time: block.duration("server_stabilization_time", seconds(10)),
        }
    }

    fn enabled_schedulers(&mut self, block: Block<'_>) -> Vec<String> {
        let (known, unknown): (Vec<String>, Vec<String>) =
            block.strings("enabled_schedulers").into_iter().partition(|name| SCHEDULERS.contains(&name.as_str()));
        for name in unknown {
            let message =
                format!("\"enabled_schedulers\": {name:?} is ignored; the schedulers are {}", SCHEDULERS.join(", "));
            self.warn(block.position("enabled_schedulers"), message);
        }
        known
    }

    fn search(&mut self, block: Block<'_>) -> Search {
        Search {
            fuzzy_enabled: block.bool_or("fuzzy_enabled", true),
            limit_query: self.count_or_default(block, "limit_query", 20) as usize,
            limit_results: self.count_or_default(block, "limit_results", 100) as usize,
            min_term_length: self.count_or_default(block, "min_term_length", 2) as usize,
        }
    }

    /// Reads a count. An invalid one is only a warning, because release 0.1 accepts any number for these keys.
    fn count_or_default(&mut self, block: Block<'_>, key: &str, default: i64) -> i64 {
        let Some(number) = block.number(key) else { return default };
        if number >= 0.0 && number.fract() == 0.0 {
            return number as i64;
        }
        let message = format!("{key:?} must be a non-negative integer, not {number}; the default, {default}, is used");
        self.warn(block.position(key), message);
        default
    }
}
