//! Scheduler speed and placement quality: `cargo bench -p nomadd-scheduler`.
//!
//! Prints one JSON object per line, with name, unit, better, samples, value and goal. No test depends on these timings.
#![expect(clippy::unwrap_used, reason = "a benchmark may panic")]

use std::collections::BTreeMap;
use std::hint::black_box;

use nomadd_model::spec::SpreadTarget;
use nomadd_model::{Affinity, Job, Node, Spread, Trigger};
use nomadd_scheduler::ask::Ask;
use nomadd_scheduler::feasible;
use nomadd_scheduler::rank::binpack::{self, Algorithm, ResourceAmount};

#[path = "../tests/scheduler/fixture.rs"]
#[expect(dead_code, reason = "the tests use the rest of it")]
mod fixture;
use fixture::{Fixture, constraint, job};

const COUNT: i64 = 1_000;
const ROUNDS: usize = 15;

fn main() {
    // `cargo bench -p nomadd-scheduler -- growth` runs one part: speed, growth (with the number of nodes), small or
    // quality.
    let filters: Vec<String> = std::env::args().skip(1).filter(|argument| !argument.starts_with('-')).collect();
    let is_selected = |name: &str| filters.is_empty() || filters.iter().any(|filter| filter == name);
    if is_selected("speed") {
        bench_speed();
    }
    if is_selected("growth") {
        bench_growth();
    }
    if is_selected("small") {
        bench_small_jobs();
    }
    if is_selected("quality") {
        bench_quality(false);
        bench_quality(true);
    }
}

fn bench_speed() {
    for (constrained, name, goal) in [
        (false, "scheduler: count 1,000 on 5,000 nodes", 100_000.0),
        (true, "scheduler: count 1,000 on 5,000 nodes with a constraint, an affinity and a spread", 30_000.0),
    ] {
        let rates = placement_rates(5_000, constrained, COUNT);
        print_result(name, "placements/s", "higher", &rates, median(&rates), goal);
        let cold: Vec<f64> = cold_placement_rates(5_000, constrained);
        print_result(
            &format!("{name}, first evaluation of a worker"),
            "placements/s",
            "higher",
            &cold,
            median(&cold),
            goal,
        );
    }
}

/// The cost per placement, compared with the logarithm of the number of nodes.
fn bench_growth() {
    for constrained in [false, true] {
        let suffix = if constrained { " with a constraint, an affinity and a spread" } else { "" };
        let (mut base, mut base_marginal) = (0.0, 0.0);
        for nodes in [500, 1_000, 2_000, 5_000, 10_000] {
            let nanos = |count: i64| -> Vec<f64> {
                placement_rates(nodes, constrained, count).iter().map(|rate| 1e9 * count as f64 / rate).collect()
            };
            let (single_nanos, double_nanos) = (nanos(COUNT), nanos(2 * COUNT));
            let cost = median(&single_nanos) / COUNT as f64;
            // The difference excludes the fixed cost of scanning all nodes.
            let marginal = (median(&double_nanos) - median(&single_nanos)) / COUNT as f64;
            if nodes == 500 {
                (base, base_marginal) = (cost, marginal);
            }
            let growth = (nodes as f64).ln() / 500f64.ln();
            let name = format!("scheduler: cost per placement, count 1,000 on {nodes} nodes{suffix}");
            print_result(&name, "ns", "lower", &[], cost, base * growth);
            let name = format!("scheduler: cost of one more placement on {nodes} nodes{suffix}");
            print_result(&name, "ns", "lower", &[], marginal, base_marginal * growth);
        }
    }
}

/// CPU time of this thread: the goals are per core, and other processes must not count.
fn cpu_seconds() -> f64 {
    let time = rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime);
    time.tv_sec as f64 + time.tv_nsec as f64 * 1e-9
}

fn median(samples: &[f64]) -> f64 {
    let mut sorted = samples.to_vec();
    sorted.sort_by(f64::total_cmp);
    sorted[sorted.len() / 2]
}

fn print_result(name: &str, unit: &str, better: &str, samples: &[f64], value: f64, goal: f64) {
    let samples: Vec<String> = samples.iter().map(|sample| format!("{sample:.1}")).collect();
    println!(
        "{{\"name\":\"{name}\",\"unit\":\"{unit}\",\"better\":\"{better}\",\"samples\":[{}],\"value\":{value:.4},\"goal\":{goal:.4},\
         \"command\":\"cargo bench -p nomadd-scheduler\",\"load\":\"one core\"}}",
        samples.join(",")
    );
}

/// A cluster with nodes of four sizes, three datacenters, some racks, filled to different degrees.
fn cluster_fixture(nodes: usize) -> Fixture {
    let mut fixture = Fixture::new();
    fixture.add_nodes(nodes, configure_node);
    fixture
}

fn configure_node(index: usize, node: &mut Node) {
    let size = [1, 2, 2, 4][index % 4];
    node.node_resources.cpu.cpu_shares = 8_000 * size;
    node.node_resources.memory.memory_mb = 16_384 * size;
    // Model existing usage as reserved resources.
    let used = (index as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 40;
    node.reserved_resources.cpu.cpu_shares = used % 4_000;
    node.reserved_resources.memory.memory_mb = (used >> 4) % 8_192;
    node.datacenter = ["dc1", "dc2", "dc3"][index % 3].into();
    node.meta.insert("rack".into(), format!("r{}", index % 40).into());
    node.attributes.insert("cpu.arch".into(), if index % 10 == 9 { "arm64" } else { "amd64" }.into());
    node.attributes.insert("unique.hostname".into(), format!("host-{index}").into());
    node.attributes.insert("os.version".into(), format!("12.{}", index % 5).into());
}

fn bench_job(id: &str, constrained: bool, count: i64) -> Job {
    let mut job = job(id, count);
    if constrained {
        job.constraints =
            vec![constraint("${attr.cpu.arch}", "=", "amd64"), constraint("${attr.os.version}", "version", ">= 12.1")];
        job.affinities = vec![Affinity {
            l_target: "${meta.rack}".into(),
            operand: "regexp".into(),
            r_target: "^r1".into(),
            weight: 50,
        }];
        let target = |value: &str, percent| SpreadTarget { value: value.into(), percent };
        job.spreads = vec![Spread {
            attribute: "${node.datacenter}".into(),
            weight: 50,
            spread_target: vec![target("dc1", 50), target("dc2", 30), target("dc3", 20)],
        }];
    }
    job
}

/// Placements per second over consecutive evaluations of different jobs, with each plan committed in between.
fn placement_rates(nodes: usize, constrained: bool, count: i64) -> Vec<f64> {
    let mut fixture = cluster_fixture(nodes);
    let mut rates = Vec::new();
    for round in 0..ROUNDS {
        let id = format!("job-{round}");
        fixture.register(bench_job(&id, constrained, count));
        let evaluation = fixture.new_evaluation(&id, Trigger::JobRegister);
        let start = cpu_seconds();
        let outcome = black_box(fixture.dry_run(&evaluation));
        let seconds = cpu_seconds() - start;
        let placed =
            outcome.plan.as_ref().map_or(0, |plan| plan.placements.iter().map(|batch| batch.placements.len()).sum());
        assert_eq!(placed as i64, count, "every allocation is placed");
        rates.push(count as f64 / seconds);
        // The cluster would be full after some rounds otherwise.
        if round % 5 == 0 {
            fixture.apply_outcome(&outcome);
        }
    }
    // The first evaluation builds the scheduler's cached table of nodes (the "fleet"), which later ones reuse, so its
    // rate is dropped.
    rates.split_off(1)
}

fn cold_placement_rates(nodes: usize, constrained: bool) -> Vec<f64> {
    let mut fixture = cluster_fixture(nodes);
    fixture.register(bench_job("cold", constrained, COUNT));
    (0..5)
        .map(|_| {
            fixture.scheduler = Default::default();
            let evaluation = fixture.new_evaluation("cold", Trigger::JobRegister);
            let start = cpu_seconds();
            black_box(fixture.dry_run(&evaluation));
            COUNT as f64 / (cpu_seconds() - start)
        })
        .collect()
}

/// Evaluations of jobs with one allocation.
fn bench_small_jobs() {
    let mut fixture = cluster_fixture(5_000);
    let mut samples = Vec::new();
    for round in 0..5 {
        let ids: Vec<String> = (0..200).map(|index| format!("small-{round}-{index}")).collect();
        for id in &ids {
            fixture.register(job(id, 1));
        }
        let evaluations: Vec<_> = ids.iter().map(|id| fixture.new_evaluation(id, Trigger::JobRegister)).collect();
        let start = cpu_seconds();
        for evaluation in &evaluations {
            black_box(fixture.dry_run(evaluation));
        }
        samples.push(evaluations.len() as f64 / (cpu_seconds() - start));
    }
    print_result(
        "scheduler: evaluations of jobs with count 1 on 5,000 nodes",
        "1/s",
        "higher",
        &samples,
        median(&samples),
        0.0,
    );
}

/// Compares plans with an exhaustive search that uses the same formulas. The search takes the group's parsed
/// requirements from `Ask`.
fn bench_quality(constrained: bool) {
    let mut fixture = cluster_fixture(5_000);
    let (mut chosen_sum, mut best_sum, mut worst_spread) = (0.0, 0.0, 0.0f64);
    let mut violations = 0;
    let rounds = 10_000 / COUNT;
    for round in 0..rounds {
        let id = format!("quality-{round}");
        let job = fixture.register(bench_job(&id, constrained, COUNT));
        let evaluation = fixture.new_evaluation(&id, Trigger::JobRegister);
        let outcome = fixture.dry_run(&evaluation);
        let mut search = ExhaustiveSearch::new(&fixture, &job);
        let plan = outcome.plan.clone().unwrap();
        // Placements are numbered in the order in which they were made.
        let mut placements: Vec<_> = plan.placements.iter().flat_map(|batch| &batch.placements).collect();
        placements.sort_by_key(|placement| placement.index);
        for placement in placements {
            let (best, chosen) = search.place(placement.node_id);
            violations += u32::from(chosen.is_none());
            chosen_sum += chosen.unwrap_or(0.0);
            best_sum += best;
        }
        worst_spread = worst_spread.max(search.spread_error());
        fixture.apply_outcome(&outcome);
    }
    let suffix = if constrained { " with a constraint, an affinity and a spread" } else { "" };
    let ratio = chosen_sum / best_sum;
    print_result(
        &format!("scheduler: mean chosen score of the exhaustive best{suffix}"),
        "share",
        "higher",
        &[ratio],
        ratio,
        0.98,
    );
    print_result(
        &format!("scheduler: hard constraints broken{suffix}"),
        "count",
        "lower",
        &[],
        f64::from(violations),
        0.0,
    );
    if constrained {
        print_result(
            "scheduler: distance from the spread targets",
            "allocations",
            "lower",
            &[worst_spread],
            worst_spread,
            1.0,
        );
    }
}

struct ExhaustiveSearch {
    nodes: Vec<SearchNode>,
    by_id: BTreeMap<nomadd_model::NodeId, usize>,
    requested_resources: ResourceAmount,
    count: f64,
    has_affinity: bool,
    spread: BTreeMap<&'static str, (f64, f64)>,
}

struct SearchNode {
    capacity: ResourceAmount,
    used: ResourceAmount,
    feasible: bool,
    affinity: f64,
    datacenter: &'static str,
    group_allocations: u32,
}

impl ExhaustiveSearch {
    fn new(fixture: &Fixture, job: &Job) -> Self {
        let ask = Ask::new(job, &job.task_groups[0], &fixture.state);
        let mut nodes = Vec::new();
        let mut by_id = BTreeMap::new();
        for node in fixture.state.nodes() {
            let usage = fixture.state.node_usage(node.id).unwrap();
            by_id.insert(node.id, nodes.len());
            nodes.push(SearchNode {
                capacity: nomadd_scheduler::fleet::capacity(node),
                used: ResourceAmount { cpu: usage.cpu_shares, memory: usage.memory_mb, disk: usage.disk_mb },
                feasible: feasible::is_in_pool_and_datacenters(job, node)
                    && feasible::check_class_and_node(&ask, node).is_ok(),
                affinity: ask.affinities.iter().map(|(rule, _)| f64::from(u8::from(rule.matches(node)))).sum(),
                datacenter: ["dc1", "dc2", "dc3"].into_iter().find(|name| node.datacenter == *name).unwrap(),
                group_allocations: 0,
            });
        }
        let targets = [("dc1", 500.0), ("dc2", 300.0), ("dc3", 200.0)];
        let spread = if job.spreads.is_empty() {
            [].into()
        } else {
            targets.map(|(name, target_count)| (name, (target_count, 0.0))).into()
        };
        Self {
            nodes,
            by_id,
            requested_resources: ask.resource_amount,
            count: COUNT as f64,
            has_affinity: !job.affinities.is_empty(),
            spread,
        }
    }

    fn score(&self, search_node: &SearchNode) -> Option<f64> {
        let used = search_node.used.plus(self.requested_resources);
        if !search_node.feasible
            || search_node.used.exceeded_dimension(self.requested_resources, search_node.capacity).is_some()
        {
            return None;
        }
        let mut scores = vec![binpack::fit_score(Algorithm::Binpack, used, search_node.capacity)];
        if search_node.group_allocations > 0 {
            scores.push(-(f64::from(search_node.group_allocations) + 1.0) / self.count);
        }
        if self.has_affinity {
            scores.push(search_node.affinity);
        }
        if let Some((target_count, used)) = self.spread.get(search_node.datacenter) {
            let boost = (target_count - (used + 1.0)) / target_count;
            if boost != 0.0 {
                scores.push(boost);
            }
        }
        Some(scores.iter().sum::<f64>() / scores.len() as f64)
    }

    /// The best available score, and the score of the chosen node.
    fn place(&mut self, node: nomadd_model::NodeId) -> (f64, Option<f64>) {
        let best =
            self.nodes.iter().filter_map(|search_node| self.score(search_node)).fold(f64::NEG_INFINITY, f64::max);
        let index = self.by_id[&node];
        let chosen = self.score(&self.nodes[index]);
        let search_node = &mut self.nodes[index];
        search_node.used = search_node.used.plus(self.requested_resources);
        search_node.group_allocations += 1;
        if let Some((_, used)) = self.spread.get_mut(search_node.datacenter) {
            *used += 1.0;
        }
        (best, chosen)
    }

    fn spread_error(&self) -> f64 {
        self.spread.values().map(|(target_count, used)| (target_count - used).abs()).fold(0.0, f64::max)
    }
}
