//! Gossip failure detection on a simulated network: all members detect every failure in time, with no false positives.

use std::time::Duration;

use super::{Simulation, name};
use crate::member::Status;

const SECOND: Duration = Duration::from_secs(1);

/// `GOSSIP_ROUNDS` multiplies the seeds and the duration for longer runs.
fn workload_multiplier() -> u64 {
    std::env::var("GOSSIP_ROUNDS").ok().and_then(|text| text.parse().ok()).unwrap_or(1)
}

fn time_to_detect_failure(seed: u64, members: usize, loss: f64) -> Duration {
    let mut sim = Simulation::with_joined_members(seed, members);
    sim.loss_rate = loss;
    sim.run_for(5 * SECOND);
    let dead = 1 + (seed as usize) % (members - 1);
    sim.hosts[dead].alive = false;
    let survivors = sim.live_hosts();
    sim.run_until(10 * SECOND, "all members detect the failure", |sim| {
        survivors.iter().all(|host| sim.status(*host, &name(dead)) == Some(Status::Failed))
    })
}

#[test]
fn all_members_detect_a_failure_within_ten_seconds() {
    for (members, seeds) in [(3, 20), (5, 10), (50, 3)] {
        let mut longest = Duration::ZERO;
        let mut total = Duration::ZERO;
        let seeds = seeds * workload_multiplier();
        for seed in 0..seeds {
            let elapsed = time_to_detect_failure(seed, members, 0.0);
            longest = longest.max(elapsed);
            total += elapsed;
        }
        println!("{members} members: mean {:?}, max {longest:?}", total / seeds as u32);
        assert!(longest <= 10 * SECOND);
    }
}

#[test]
fn all_members_detect_a_failure_despite_packet_loss() {
    for (members, seeds) in [(3, 10), (20, 3)] {
        for seed in 0..seeds * workload_multiplier() {
            time_to_detect_failure(seed, members, 0.1);
        }
    }
}

#[test]
fn no_false_failures_at_ten_percent_loss() {
    for (members, seconds) in [(3, 600), (50, 120)] {
        let mut sim = Simulation::with_joined_members(7, members);
        sim.loss_rate = 0.1;
        sim.run_for(Duration::from_secs(seconds * workload_multiplier()));
        let suspicions: u64 = sim.hosts.iter().map(|host| host.core.suspicion_count()).sum();
        println!("{members} members, {seconds} s: {} packets, {suspicions} suspicions", sim.packet_count);
        assert!(suspicions > 0, "packet loss must cause suspicions");
        assert_eq!(sim.observed_failures, [], "{members} members");
    }
}

#[test]
fn members_stay_alive_over_tcp_when_udp_is_blocked() {
    let mut sim = Simulation::with_joined_members(3, 4);
    sim.drop_udp = true;
    sim.run_for(120 * SECOND);
    assert_eq!(sim.observed_failures, []);
    // A real failure is still detected.
    sim.hosts[2].alive = false;
    sim.run_until(20 * SECOND, "all members detect the failure", |sim| {
        [0, 1, 3].iter().all(|host| sim.status(*host, &name(2)) == Some(Status::Failed))
    });
}

#[test]
fn stalled_process_does_not_declare_others_failed() {
    for (stall, is_short_stall) in [(Duration::from_millis(1200), true), (30 * SECOND, false)] {
        let mut sim = Simulation::with_joined_members(5, 5);
        sim.loss_rate = 0.1;
        for round in 0..10 {
            let paused = round % 5;
            sim.pause(paused);
            sim.run_for(stall);
            sim.resume(paused);
            let false_failures: Vec<_> =
                sim.observed_failures.iter().filter(|(_, observer, _)| *observer == paused).collect();
            assert!(false_failures.is_empty(), "after {stall:?}: {false_failures:?}");
            sim.run_until(30 * SECOND, "all members see each other as alive", |sim| {
                (0..5).all(|host| sim.count_members(host, Status::Alive) == 5)
            });
            assert!(!is_short_stall || sim.observed_failures.is_empty(), "{:?}", sim.observed_failures);
            sim.observed_failures.clear();
        }
    }
}

#[test]
fn partition_heals_despite_clock_steps() {
    let mut sim = Simulation::with_joined_members(11, 6);
    sim.partitioned = [0, 1, 2].into();
    sim.run_until(15 * SECOND, "each side marks the other as failed", |sim| {
        (0..6).all(|host| sim.count_members(host, Status::Failed) == 3)
    });
    sim.wall_clock_origin.0 += 2 * 24 * 3_600_000_000_000;
    sim.run_for(60 * SECOND);
    sim.partitioned.clear();
    sim.run_until(60 * SECOND, "all members see each other as alive", |sim| {
        (0..6).all(|host| sim.count_members(host, Status::Alive) == 6)
    });
}
