//! Host clocks jump forward and back by an hour under a write workload. The lab's hosts (test hosts in Linux
//! namespaces) share the kernel's clock, so agents get their own through libfaketime. Monotonic time is unaffected, as
//! when a real clock is set.

use nomadd_tests::lab::{BackgroundWriter, Host, Lab, LabCluster, with_lab};

use super::crashes::assert_no_restarts_or_lost_writes;

/// The file with a host's clock offset, in seconds.
const CLOCK_FILE: &str = "clock";

fn set_offset(host: &Host, seconds: i64) {
    // Replaced atomically, since a partial file would be a different offset.
    host.write_file("clock.new", &format!("{seconds:+}\n"));
    std::fs::rename(host.path("clock.new"), host.path(CLOCK_FILE)).unwrap();
}

#[test]
fn clock_jumps_lose_no_writes_and_restart_no_tasks() {
    with_lab(clock_jumps);
}

async fn clock_jumps(lab: Lab) {
    let cluster = LabCluster::form(lab, 3, 5, |_| ()).await;
    cluster.run_service("web", 10).await;
    for host in cluster.hosts() {
        set_offset(host, 0);
        LabCluster::kill_agent(host);
        let library = "LD_PRELOAD=/usr/lib/x86_64-linux-gnu/faketime/libfaketimeMT.so.1";
        let options = "FAKETIME_DONT_FAKE_MONOTONIC=1 FAKETIME_CACHE_DURATION=1";
        LabCluster::start_agent_with_env(
            host,
            &format!("{library} FAKETIME_TIMESTAMP_FILE=/tmp/{CLOCK_FILE} {options}"),
        );
    }
    let writer = BackgroundWriter::start(&cluster);
    assert_no_restarts_or_lost_writes(&cluster, &writer, "start-up").await;
    for (description, seconds) in
        [("an hour ahead", 3600), ("correct again", 0), ("an hour behind", -3600), ("correct again", 0)]
    {
        let leader = cluster.leader().await;
        println!("== the leader's clock is {description}");
        set_offset(&cluster.servers[leader], seconds);
        wait_until_offset_visible(&cluster.servers[leader], seconds).await;
        assert_no_restarts_or_lost_writes(&cluster, &writer, &format!("the leader's clock {description}")).await;
        println!("== the clocks of a follower and of two clients are {description}");
        for host in [&cluster.servers[(leader + 1) % 3], &cluster.clients[0], &cluster.clients[1]] {
            set_offset(host, seconds);
        }
        wait_until_offset_visible(&cluster.clients[0], seconds).await;
        assert_no_restarts_or_lost_writes(&cluster, &writer, &format!("the clocks of others {description}")).await;
        // Reset all clocks, so that in the next round any leader's clock differs from its followers'.
        cluster.hosts().for_each(|host| set_offset(host, 0));
    }
    let (count, failures) = writer.finish(&cluster).await;
    println!("{count} writes were acknowledged; these were not: {failures:#?}");
}

/// Waits until the timestamp in an agent's metrics shows the offset.
async fn wait_until_offset_visible(host: &Host, seconds: i64) {
    nomadd_tests::wait_until("the agent's clock shows the offset", || async {
        let metrics = host.get("/v1/metrics").await?;
        let reported = metrics["Timestamp"].as_str().unwrap_or_default().split('.').next().unwrap_or_default();
        let offset = host.sh(&format!("echo $(($(date -u -d '{reported}' +%s) - $(date +%s)))"));
        let offset: i64 = offset.trim().parse().map_err(|error| format!("{reported:?} {offset:?}: {error}"))?;
        if (offset - seconds).abs() < 120 { Ok(()) } else { Err(format!("the offset is {offset} s")) }
    })
    .await;
}
