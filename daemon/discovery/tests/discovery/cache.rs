//! Sharing, expiry, outages and limits of the cache, on a paused clock.

use std::sync::atomic::Ordering;
use std::time::Duration;

use nomadd_discovery::{CacheFull, MAX_ON_DEMAND_KEYS};
use tokio::time::sleep;

use crate::support::{cache, key, value};

#[tokio::test(start_paused = true)]
async fn readers_share_one_subscription_which_outlives_them_for_a_while() {
    let (servers, cache, _) = cache();
    let (mut first, mut second) = (cache.watch(key("web")), cache.watch(key("web")));
    tokio::join!(first.value(), second.value());
    servers.set(&key("web"), value(2, vec![]));
    second.changed().await;
    assert_eq!(first.current().unwrap().index, 2);
    sleep(Duration::from_secs(600)).await;
    drop((first, second));
    sleep(Duration::from_secs(20)).await;
    assert!(cache.watch(key("web")).current().is_some());
    assert_eq!(servers.subscribed.load(Ordering::Relaxed), 1);
    sleep(Duration::from_secs(120)).await;
    assert_eq!(servers.streams(&key("web")), 0);
}

#[tokio::test(start_paused = true)]
async fn the_last_value_is_served_through_an_outage() {
    let (servers, cache, _) = cache();
    servers.set(&key("web"), value(2, vec![]));
    let mut watch = cache.watch(key("web"));
    watch.value().await;
    servers.set(&key("web"), None);
    sleep(Duration::from_secs(100)).await;
    assert_eq!(watch.current().unwrap().index, 2);
    let attempts = servers.subscribed.load(Ordering::Relaxed);
    assert!((20..70).contains(&attempts), "{attempts} attempts do not fit a capped backoff");
    servers.set(&key("web"), value(3, vec![]));
    watch.changed().await;
    assert_eq!(watch.current().unwrap().index, 3);
}

#[tokio::test(start_paused = true)]
async fn names_that_callers_choose_never_crowd_out_those_of_tasks() {
    let (_, cache, _) = cache();
    cache.watch(key("template")).value().await;
    let ask = |number: usize| cache.watch_on_demand(key(&number.to_string()));
    let mut watches: Vec<_> = (0..MAX_ON_DEMAND_KEYS).map(|number| ask(number).unwrap()).collect();
    assert_eq!(ask(MAX_ON_DEMAND_KEYS).unwrap_err(), CacheFull);
    cache.watch(key("another-template")).value().await;
    watches.pop();
    ask(MAX_ON_DEMAND_KEYS).unwrap().value().await;
    assert!(cache.watch(key("template")).current().is_some());
}
