//! Host clocks jump forward and back by an hour under a write workload. All lab hosts share the kernel's clock, so
//! agents get their own through libfaketime. Monotonic time is unaffected, as when a real clock is set.

use nomadd_tests::lab::{Host, Lab, LabCluster, Writer, on_hosts};

use super::deaths::assert_undisturbed;

/// The file with a host's clock offset, in seconds.
const CLOCK: &str = "clock";

fn set_offset(host: &Host, seconds: i64) {
    // Replaced atomically, since a partial file would be a different offset.
    host.file("clock.new", &format!("{seconds:+}\n"));
    std::fs::rename(host.path("clock.new"), host.path(CLOCK)).unwrap();
}

#[test]
fn nothing_is_lost_and_no_task_is_touched_while_clocks_jump() {
    on_hosts(jumps);
}

async fn jumps(lab: Lab) {
    let fleet = LabCluster::form(lab, 3, 5, |_| ()).await;
    fleet.service("web", 10).await;
    for host in fleet.all() {
        set_offset(host, 0);
        LabCluster::kill(host);
        let library = "LD_PRELOAD=/usr/lib/x86_64-linux-gnu/faketime/libfaketimeMT.so.1";
        let options = "FAKETIME_DONT_FAKE_MONOTONIC=1 FAKETIME_CACHE_DURATION=1";
        LabCluster::start_with(host, &format!("{library} FAKETIME_TIMESTAMP_FILE=/tmp/{CLOCK} {options}"));
    }
    let writer = Writer::start(&fleet);
    assert_undisturbed(&fleet, &writer, "start-up").await;
    for (what, seconds) in [("an hour ahead", 3600), ("correct again", 0), ("an hour behind", -3600), ("correct again", 0)]
    {
        let leader = fleet.leader().await;
        println!("== the leader's clock is {what}");
        set_offset(&fleet.servers[leader], seconds);
        until_offset_visible(&fleet.servers[leader], seconds).await;
        assert_undisturbed(&fleet, &writer, &format!("the leader's clock {what}")).await;
        println!("== the clocks of a follower and of two clients are {what}");
        for host in [&fleet.servers[(leader + 1) % 3], &fleet.clients[0], &fleet.clients[1]] {
            set_offset(host, seconds);
        }
        until_offset_visible(&fleet.clients[0], seconds).await;
        assert_undisturbed(&fleet, &writer, &format!("the clocks of others {what}")).await;
        // Any leader then has a different clock than its followers.
        fleet.all().for_each(|host| set_offset(host, 0));
    }
    let (count, failures) = writer.finish(&fleet).await;
    println!("{count} writes were acknowledged; these were not: {failures:#?}");
}

/// Waits until the timestamp in an agent's metrics shows the offset.
async fn until_offset_visible(host: &Host, seconds: i64) {
    nomadd_tests::until("the agent's clock shows the offset", || async {
        let metrics = host.get("/v1/metrics").await?;
        let reported = metrics["Timestamp"].as_str().unwrap_or_default().split('.').next().unwrap_or_default();
        let offset = host.sh(&format!("echo $(($(date -u -d '{reported}' +%s) - $(date +%s)))"));
        let offset: i64 = offset.trim().parse().map_err(|error| format!("{reported:?} {offset:?}: {error}"))?;
        if (offset - seconds).abs() < 120 { Ok(()) } else { Err(format!("the offset is {offset} s")) }
    })
    .await;
}
