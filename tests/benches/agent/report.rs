//! Prints benchmark results, one JSON line each: name, samples and goal.

use serde_json::json;

/// Whether a lower or a higher value is better.
#[derive(Clone, Copy)]
pub enum GoalDirection {
    Lower,
    Higher,
}

/// Prints one result, whose value is the median of the samples. `workload` describes the workload and setup.
pub fn print_result(name: &str, unit: &str, better: GoalDirection, samples: &[f64], goal: f64, workload: &str) {
    print_json_line(name, unit, better, samples, percentile(samples, 0.5), goal, workload);
}

/// Prints the median against its goal, and the 99th percentile against four times the median.
pub fn print_latency_results(name: &str, samples: &[f64], goal: f64, workload: &str) {
    let median = percentile(samples, 0.5);
    print_json_line(&format!("{name}, p50"), "ms", GoalDirection::Lower, samples, median, goal, workload);
    print_json_line(
        &format!("{name}, p99"),
        "ms",
        GoalDirection::Lower,
        samples,
        percentile(samples, 0.99),
        4.0 * median,
        workload,
    );
}

fn print_json_line(
    name: &str,
    unit: &str,
    better: GoalDirection,
    samples: &[f64],
    value: f64,
    goal: f64,
    workload: &str,
) {
    let round = |value: f64| (value * 1000.0).round() / 1000.0;
    let samples: Vec<f64> = samples.iter().copied().map(round).collect();
    let better = match better {
        GoalDirection::Lower => "lower",
        GoalDirection::Higher => "higher",
    };
    let command = "cargo bench -p nomadd-tests";
    let line = json!({
        "name": name, "unit": unit, "better": better, "samples": samples, "value": round(value), "goal": round(goal),
        "command": command, "load": workload,
    });
    println!("{line}");
}

/// The sample at the given quantile.
pub fn percentile(samples: &[f64], quantile: f64) -> f64 {
    let mut sorted = samples.to_vec();
    sorted.sort_by(f64::total_cmp);
    let rank = (sorted.len() as f64 * quantile).ceil() as usize;
    sorted.get(rank.max(1) - 1).copied().unwrap_or(f64::NAN)
}
