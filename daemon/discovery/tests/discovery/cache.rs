//! Sharing, expiry, outages and limits of the agent's cache of watched services, on a paused clock.
//!
//! On-demand keys are those that DNS and HTTP callers request; task keys are those that the templates of Nomad tasks
//! read.

use std::sync::atomic::Ordering;
use std::time::Duration;

use nomadd_discovery::{CacheFull, MAX_ON_DEMAND_KEYS};
use tokio::time::sleep;

use crate::support::{new_cache, service_instances_value, service_key};

#[tokio::test(start_paused = true)]
async fn readers_share_one_subscription_that_lingers_after_them() {
    let (servers, cache, _) = new_cache();
    let (mut first, mut second) = (cache.watch(service_key("web")), cache.watch(service_key("web")));
    tokio::join!(first.wait_for_value(), second.wait_for_value());
    servers.set(&service_key("web"), service_instances_value(2, vec![]));
    second.changed().await;
    assert_eq!(first.current().unwrap().index, 2);
    sleep(Duration::from_secs(600)).await;
    drop((first, second));
    sleep(Duration::from_secs(20)).await;
    assert!(cache.watch(service_key("web")).current().is_some());
    assert_eq!(servers.subscribe_calls.load(Ordering::Relaxed), 1);
    sleep(Duration::from_secs(120)).await;
    assert_eq!(servers.open_streams(&service_key("web")), 0);
}

#[tokio::test(start_paused = true)]
async fn the_last_value_is_served_through_an_outage() {
    let (servers, cache, _) = new_cache();
    servers.set(&service_key("web"), service_instances_value(2, vec![]));
    let mut watch = cache.watch(service_key("web"));
    watch.wait_for_value().await;
    servers.set(&service_key("web"), None);
    sleep(Duration::from_secs(100)).await;
    assert_eq!(watch.current().unwrap().index, 2);
    let attempts = servers.subscribe_calls.load(Ordering::Relaxed);
    assert!((20..70).contains(&attempts), "{attempts} attempts do not fit a capped backoff");
    servers.set(&service_key("web"), service_instances_value(3, vec![]));
    watch.changed().await;
    assert_eq!(watch.current().unwrap().index, 3);
}

#[tokio::test(start_paused = true)]
async fn on_demand_keys_never_evict_task_keys() {
    let (_, cache, _) = new_cache();
    cache.watch(service_key("template")).wait_for_value().await;
    let watch_nth_key = |number: usize| cache.watch_on_demand(service_key(&number.to_string()));
    let mut watches: Vec<_> = (0..MAX_ON_DEMAND_KEYS).map(|number| watch_nth_key(number).unwrap()).collect();
    assert_eq!(watch_nth_key(MAX_ON_DEMAND_KEYS).unwrap_err(), CacheFull);
    cache.watch(service_key("another-template")).wait_for_value().await;
    watches.pop();
    watch_nth_key(MAX_ON_DEMAND_KEYS).unwrap().wait_for_value().await;
    assert!(cache.watch(service_key("template")).current().is_some());
}
