//! Failure detection: all members detect every failure in time, with no false positives.

use std::time::Duration;

use super::{World, name};
use crate::member::Status;

const SECOND: Duration = Duration::from_secs(1);

/// `GOSSIP_ROUNDS` multiplies the seeds and the duration for longer runs.
fn rounds() -> u64 {
    std::env::var("GOSSIP_ROUNDS").ok().and_then(|text| text.parse().ok()).unwrap_or(1)
}

fn time_to_detect_failure(seed: u64, members: usize, loss: f64) -> Duration {
    let mut world = World::joined(seed, members);
    world.loss = loss;
    world.run(5 * SECOND);
    let dead = 1 + (seed as usize) % (members - 1);
    world.hosts[dead].alive = false;
    let survivors = world.live_hosts();
    world.run_until(10 * SECOND, "all members detect the failure", |world| {
        survivors.iter().all(|host| world.status(*host, &name(dead)) == Some(Status::Failed))
    })
}

#[test]
fn a_death_is_known_to_all_within_ten_seconds() {
    for (members, seeds) in [(3, 20), (5, 10), (50, 3)] {
        let mut longest = Duration::ZERO;
        let mut all = Duration::ZERO;
        let seeds = seeds * rounds();
        for seed in 0..seeds {
            let took = time_to_detect_failure(seed, members, 0.0);
            longest = longest.max(took);
            all += took;
        }
        println!("{members} members: mean {:?}, max {longest:?}", all / seeds as u32);
        assert!(longest <= 10 * SECOND);
    }
}

#[test]
fn a_death_is_known_to_all_in_time_while_packets_are_lost() {
    for (members, seeds) in [(3, 10), (20, 3)] {
        for seed in 0..seeds * rounds() {
            time_to_detect_failure(seed, members, 0.1);
        }
    }
}

#[test]
fn no_false_failures_at_ten_percent_loss() {
    for (members, seconds) in [(3, 600), (50, 120)] {
        let mut world = World::joined(7, members);
        world.loss = 0.1;
        world.run(Duration::from_secs(seconds * rounds()));
        let suspicions: u64 = world.hosts.iter().map(|host| host.core.suspicions()).sum();
        println!("{members} members, {seconds} s: {} packets, {suspicions} suspicions", world.packets);
        assert!(suspicions > 0, "packet loss must cause suspicions");
        assert_eq!(world.failures, [], "{members} members");
    }
}

#[test]
fn members_whose_datagrams_are_all_dropped_live_on_by_tcp() {
    let mut world = World::joined(3, 4);
    world.no_udp = true;
    world.run(120 * SECOND);
    assert_eq!(world.failures, []);
    // A real failure is still detected.
    world.hosts[2].alive = false;
    world.run_until(20 * SECOND, "all members detect the failure", |world| {
        [0, 1, 3].iter().all(|host| world.status(*host, &name(2)) == Some(Status::Failed))
    });
}

#[test]
fn stalled_process_does_not_declare_others_failed() {
    for (pause, harmless) in [(Duration::from_millis(1200), true), (30 * SECOND, false)] {
        let mut world = World::joined(5, 5);
        world.loss = 0.1;
        for round in 0..10 {
            let paused = round % 5;
            world.pause(paused);
            world.run(pause);
            world.resume(paused);
            let own: Vec<_> = world.failures.iter().filter(|(_, at, _)| *at == paused).collect();
            assert!(own.is_empty(), "after {pause:?}: {own:?}");
            world.run_until(30 * SECOND, "all members see each other as alive", |world| {
                (0..5).all(|host| world.count(host, Status::Alive) == 5)
            });
            assert!(!harmless || world.failures.is_empty(), "{:?}", world.failures);
            world.failures.clear();
        }
    }
}

#[test]
fn partition_heals_despite_clock_steps() {
    let mut world = World::joined(11, 6);
    world.partitioned = [0, 1, 2].into();
    world.run_until(15 * SECOND, "each side marks the other as failed", |world| {
        (0..6).all(|host| world.count(host, Status::Failed) == 3)
    });
    world.started_at.0 += 2 * 24 * 3_600_000_000_000;
    world.run(60 * SECOND);
    world.partitioned.clear();
    world.run_until(60 * SECOND, "all members see each other as alive", |world| {
        (0..6).all(|host| world.count(host, Status::Alive) == 6)
    });
}
