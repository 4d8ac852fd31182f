//! Gossip on a simulated network: joining, tags, leaving, force-leave, rejoining and name conflicts.
//!
//! `core` is a member's state machine. A member's generation is a number, taken from its clock, that increases with
//! every restart.

use std::collections::BTreeMap;
use std::time::Duration;

use nomadd_model::SharedStr;

use super::{Simulation, address, name};
use crate::error::ForceLeaveError;
use crate::member::{Prune, Status};

const SECOND: Duration = Duration::from_secs(1);

fn tags_of<'a>(sim: &'a Simulation, host: usize, member: &str) -> &'a BTreeMap<SharedStr, SharedStr> {
    &sim.hosts[host].core.member_table().get(member).unwrap().tags
}

#[test]
fn new_member_learns_the_list_at_once_and_its_tags_propagate() {
    let mut sim = Simulation::with_joined_members(1, 30);
    sim.start(30, "late.global");
    sim.join(30, 17);
    sim.run_for(Duration::from_millis(20));
    assert_eq!(sim.count_members(30, Status::Alive), 31, "one exchange is enough");
    for host in 0..30 {
        assert_eq!(tags_of(&sim, 30, &name(host))["host"], host.to_string().as_str());
    }
    let elapsed = sim.run_until(5 * SECOND, "all members have the new member's tags", |sim| {
        (0..31).all(|host| sim.hosts[host].core.member_table().get("late.global").is_some_and(|r| !r.tags.is_empty()))
    });
    println!("tags propagated after {elapsed:?}");
}

#[test]
fn latest_tags_propagate_to_all_members() {
    let mut sim = Simulation::with_joined_members(2, 20);
    sim.loss_rate = 0.1;
    for count in 0..5 {
        let tags = BTreeMap::from([("leader".into(), count.to_string().into())]);
        sim.with_core(4, |core, now| core.set_tags(now, tags)).unwrap();
        sim.run_for(Duration::from_millis(30));
    }
    sim.run_until(60 * SECOND, "all members have the latest tags", |sim| {
        (0..20).all(|host| tags_of(sim, host, &name(4)).get("leader").is_some_and(|leader| leader == "4"))
    });
    let large = BTreeMap::from([("long".into(), "x".repeat(2000).into())]);
    assert!(sim.with_core(4, |core, now| core.set_tags(now, large)).is_err());
}

fn leave(sim: &mut Simulation, host: usize) {
    assert!(sim.with_core(host, |core, now| core.start_leave(now)));
    for _ in 0..5 {
        sim.run_for(Duration::from_millis(200));
    }
    for (peer, request) in sim.with_core(host, |core, now| core.finish_leave(now)) {
        sim.send_request(host, peer.address, crate::core::ExchangeReason::Sync, request, 0);
    }
    sim.run_for(Duration::from_millis(50));
    sim.hosts[host].alive = false;
}

#[test]
fn graceful_leave_is_never_reported_as_a_failure() {
    for (members, seed) in [(3, 1), (3, 2), (30, 3)] {
        let mut sim = Simulation::with_joined_members(seed, members);
        sim.loss_rate = 0.05;
        leave(&mut sim, 1);
        let others = sim.live_hosts();
        sim.run_until(60 * SECOND, "all members see the leave", |sim| {
            others.iter().all(|host| sim.status(*host, &name(1)) == Some(Status::Left))
        });
        assert_eq!(sim.observed_failures, []);
        // It returns in a new generation.
        sim.run_for(SECOND);
        sim.start(1, &name(1));
        sim.join(1, 2);
        sim.run_until(10 * SECOND, "the member has rejoined", |sim| {
            (0..members).all(|host| sim.status(host, &name(1)) == Some(Status::Alive))
        });
    }
}

#[test]
fn failed_member_can_be_forced_to_leave_and_rejoin() {
    for prune in [Prune::Keep, Prune::Remove] {
        let mut sim = Simulation::with_joined_members(4, 12);
        let failed_name = name(5);
        sim.hosts[5].alive = false;
        sim.run_until(10 * SECOND, "the failure is detected", |sim| {
            sim.status(3, &failed_name) == Some(Status::Failed)
        });
        let unknown = sim.with_core(3, |core, now| core.force_leave(now, &"nobody".into(), prune));
        assert_eq!(unknown, Err(ForceLeaveError::UnknownMember("nobody".into())));
        sim.with_core(3, |core, now| core.force_leave(now, &failed_name.as_str().into(), prune)).unwrap();
        let expected = match prune {
            Prune::Keep => Some(Status::Left),
            Prune::Remove => None,
        };
        let others = sim.live_hosts();
        sim.run_until(10 * SECOND, "all members apply the force-leave", |sim| {
            others.iter().all(|host| sim.status(*host, &failed_name) == expected)
        });
        // Exchanges of the full member list do not reintroduce it.
        sim.run_for(120 * SECOND);
        assert!(others.iter().all(|host| sim.status(*host, &failed_name) == expected));
        sim.start(5, &failed_name);
        sim.join(5, 0);
        sim.run_until(10 * SECOND, "the member has rejoined", |sim| {
            (0..12).all(|host| sim.status(host, &failed_name) == Some(Status::Alive))
        });
    }
}

#[test]
fn force_leave_before_failure_detection_applies_despite_clock_steps() {
    let mut sim = Simulation::with_joined_members(14, 5);
    let failed_name = name(2);
    sim.hosts[2].alive = false;
    sim.with_core(3, |core, now| core.force_leave(now, &failed_name.as_str().into(), Prune::Keep)).unwrap();
    assert_eq!(sim.status(3, &failed_name), Some(Status::Alive), "the failure is not detected yet");
    sim.wall_clock_origin.0 += 3_600_000_000_000;
    sim.run_until(10 * SECOND, "the failure is detected", |sim| sim.status(3, &failed_name) != Some(Status::Alive));
    assert_eq!(sim.status(3, &failed_name), Some(Status::Left));
}

#[test]
fn live_member_is_reported_as_leaving_for_a_minute_after_force_leave() {
    for target in [2, 3] {
        let mut sim = Simulation::with_joined_members(15, 5);
        let target = SharedStr::from(name(target));
        let all_report = |sim: &Simulation, expected: Status| {
            sim.hosts.iter().all(|host| {
                let member =
                    host.core.member_table().members().into_iter().find(|member| member.name == target).unwrap();
                member.status == Status::Alive && member.reported_status() == expected
            })
        };
        sim.with_core(3, |core, now| core.force_leave(now, &target, Prune::Keep)).unwrap();
        sim.run_until(10 * SECOND, "the member is reported as leaving", |sim| all_report(sim, Status::Leaving));
        sim.run_for(80 * SECOND);
        assert!(all_report(&sim, Status::Alive));
    }
}

#[test]
fn restarted_member_rejoins_with_a_higher_generation() {
    let mut sim = Simulation::with_joined_members(6, 5);
    let before = sim.hosts[2].core.identity().generation;
    sim.run_for(SECOND);
    sim.start(2, &name(2));
    sim.join(2, 0);
    sim.run_until(5 * SECOND, "all members see the new generation", |sim| {
        (0..5).all(|host| {
            let record = sim.hosts[host].core.member_table().get(&name(2)).unwrap();
            record.identity.generation > before && record.status == Status::Alive
        })
    });
    sim.run_for(30 * SECOND);
    assert_eq!(sim.observed_failures, []);
}

#[test]
fn member_rejoins_after_its_clock_went_back() {
    let mut sim = Simulation::with_joined_members(8, 4);
    // The others remember a generation far in the future.
    let future_generation = sim.hosts[1].core.identity().generation + 1_000_000_000;
    sim.with_core(1, |core, now| core.set_generation_for_test(now, future_generation));
    sim.run_until(10 * SECOND, "all members see the future generation", |sim| {
        (0..4).all(|host| {
            sim.hosts[host].core.member_table().get(&name(1)).unwrap().identity.generation >= future_generation
        })
    });
    sim.start(1, &name(1));
    sim.join(1, 0);
    sim.run_until(10 * SECOND, "all members see the next generation", |sim| {
        (0..4).all(|host| {
            let record = sim.hosts[host].core.member_table().get(&name(1)).unwrap();
            record.identity.generation > future_generation && record.status == Status::Alive
        })
    });
}

#[test]
fn duplicate_name_is_rejected_and_the_first_member_stays() {
    let mut sim = Simulation::with_joined_members(9, 3);
    sim.start(3, &name(1));
    sim.join(3, 0);
    sim.run_for(SECOND);
    assert_eq!(sim.name_conflicts, [(3, address(1))]);
    for host in [0, 3] {
        let reported = sim.hosts[host].core.name_conflict().unwrap();
        assert!(reported.contains("10.0.0.2:4648") && reported.contains("10.0.0.4:4648"), "{reported}");
    }
    sim.run_for(30 * SECOND);
    for host in 0..3 {
        let record = sim.hosts[host].core.member_table().get(&name(1)).unwrap();
        assert_eq!((record.identity.address, record.status), (address(1), Status::Alive));
    }
    assert_eq!(sim.count_members(3, Status::Alive), 1, "the duplicate must not join");
    // The name is free when its holder is gone.
    sim.hosts[1].alive = false;
    sim.run_until(10 * SECOND, "the first holder has failed", |sim| sim.status(0, &name(1)) == Some(Status::Failed));
    sim.join(3, 0);
    sim.run_until(10 * SECOND, "the second member holds the name", |sim| {
        [0, 2, 3].iter().all(|host| {
            let record = sim.hosts[*host].core.member_table().get(&name(1)).unwrap();
            record.identity.address == address(3) && record.status == Status::Alive
        })
    });
}

#[test]
fn failed_members_are_reaped_on_all_members() {
    let mut sim = Simulation::new(10);
    sim.timing.reap_timeout = 60 * SECOND;
    for host in 0..4 {
        sim.start(host, &name(host));
        if host > 0 {
            sim.join(host, 0);
        }
        sim.run_for(SECOND);
    }
    sim.hosts[3].alive = false;
    sim.run_until(10 * SECOND, "the failure is detected", |sim| sim.status(0, &name(3)) == Some(Status::Failed));
    sim.run_until(90 * SECOND, "the failed member is reaped", |sim| {
        (0..3).all(|host| sim.status(host, &name(3)).is_none())
    });
    sim.run_for(120 * SECOND);
    assert!((0..3).all(|host| sim.status(host, &name(3)).is_none()));
}

#[test]
fn merging_pools_keep_the_older_member_of_a_name() {
    let mut sim = Simulation::with_joined_members(12, 3);
    sim.run_for(SECOND);
    for (host, member_name) in [(3, name(3)), (4, name(1))] {
        sim.start(host, &member_name);
        sim.run_for(SECOND);
    }
    sim.join(4, 3);
    sim.run_until(5 * SECOND, "the second pool has formed", |sim| sim.count_members(3, Status::Alive) == 2);
    sim.join(3, 0);
    sim.run_until(60 * SECOND, "all other members list the older holder of the name", |sim| {
        (0..4).all(|host| {
            let record = sim.hosts[host].core.member_table().get(&name(1)).unwrap();
            record.identity.address == address(1)
                && record.status == Status::Alive
                && sim.count_members(host, Status::Alive) == 4
        })
    });
    sim.run_until(60 * SECOND, "the newer holder learns of the conflict", |sim| {
        sim.hosts[4].core.name_conflict().is_some()
    });
    sim.run_for(60 * SECOND);
    assert!((0..4).all(|host| sim.count_members(host, Status::Alive) == 4), "the membership must stay stable");
}

#[test]
fn new_member_receives_thousands_of_entries_in_one_exchange() {
    let mut sim = Simulation::new(13);
    sim.timing.max_members = 10_000;
    sim.start(0, &name(0));
    sim.start(1, &name(1));
    let now = sim.now();
    let others = (2..5000).map(|host| {
        let identity =
            crate::identity::MemberIdentity { name: name(host).into(), address: address(host), generation: 5 };
        let tags = BTreeMap::from([("build".into(), "0.1.0".into())]);
        let (incarnation, tags_version) = (0, (5, 0));
        crate::wire::MemberEntry {
            identity,
            incarnation,
            state: crate::wire::MemberState::Alive,
            state_since: now.wall.0,
            tags_version,
            tags,
        }
    });
    let response = crate::wire::Response::Entries { entries: others.collect() };
    let bytes = crate::wire::encode(&response).unwrap();
    let started_at = std::time::Instant::now();
    let response = crate::wire::decode(&bytes).unwrap();
    sim.with_core(0, |core, now| core.handle_response(now, crate::core::ExchangeReason::Join, response));
    println!("4,998 members, {} bytes, merged in {:?}", bytes.len(), started_at.elapsed());
    assert_eq!(sim.count_members(0, Status::Alive), 4999);
    let started_at = std::time::Instant::now();
    sim.join(1, 0);
    println!("join request sent after {:?}", started_at.elapsed());
    sim.run_for(SECOND);
    assert_eq!(sim.count_members(1, Status::Alive), 5000);
    println!("list merged by a second member after {:?}", started_at.elapsed());
}
