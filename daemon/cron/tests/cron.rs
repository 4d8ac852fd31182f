//! Tests of launch times: a comparison with recorded results of Nomad (the corpus), daylight saving, and invalid
//! blocks.

#![expect(clippy::unwrap_used, reason = "test helpers fail by panicking")]

use std::path::Path;

use nomadd_cron::{Error, Timestamp, next_launch, validate, warnings};
use nomadd_model::PeriodicConfig;

/// The cases in which Nomad skips or doubles a launch, with nomadd's first three launches.
const DAYLIGHT_SAVING: [(&str, [&str; 3]); 4] = [
    (
        "30 2 * * *|America/New_York|2026-03-06T12:00:00Z",
        ["2026-03-07T02:30:00-05:00", "2026-03-08T03:00:00-04:00", "2026-03-09T02:30:00-04:00"],
    ),
    (
        "0 30 2 * * * *|Europe/Berlin|2026-03-27T12:00:00Z",
        ["2026-03-28T02:30:00+01:00", "2026-03-29T03:00:00+02:00", "2026-03-30T02:30:00+02:00"],
    ),
    (
        "30 1 * * *|America/New_York|2026-10-30T12:00:00Z",
        ["2026-10-31T01:30:00-04:00", "2026-11-01T01:30:00-04:00", "2026-11-02T01:30:00-05:00"],
    ),
    (
        "*/30 1 * * *|America/New_York|2026-10-31T12:00:00Z",
        ["2026-11-01T01:00:00-04:00", "2026-11-01T01:30:00-04:00", "2026-11-02T01:00:00-05:00"],
    ),
];

fn config(expressions: &[&str], zone: &str) -> PeriodicConfig {
    let specs = expressions.iter().map(|text| (*text).to_owned()).collect();
    PeriodicConfig { enabled: true, specs, spec_type: "cron".into(), time_zone: zone.into(), ..Default::default() }
}

fn time(text: &str) -> Timestamp {
    text.parse().unwrap()
}

fn launches(config: &PeriodicConfig, after: &str, count: usize) -> Vec<Timestamp> {
    std::iter::successors(Some(time(after)), |last| next_launch(config, *last).unwrap()).skip(1).take(count).collect()
}

fn parse_case(line: &str) -> (PeriodicConfig, &str) {
    let [expression, zone, after] = line.split('|').collect::<Vec<_>>().try_into().unwrap();
    (config(&[expression], zone), after)
}

#[test]
fn launch_times_match_the_nomad_corpus() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../shared/corpus/cron/expected.jsonl");
    let Ok(corpus) = std::fs::read_to_string(path) else { return nomadd_testkit::skip("the cron corpus is absent") };
    assert!(corpus.lines().count() >= 48);
    for line in corpus.lines() {
        let expected: serde_json::Value = serde_json::from_str(line).unwrap();
        let input = expected["in"].as_str().unwrap();
        let (config, after) = parse_case(input);
        let times: Vec<_> =
            expected["next"].as_array().into_iter().flatten().map(|t| time(t.as_str().unwrap())).collect();
        // An expression that Nomad accepts but never launches is an error in nomadd.
        assert_eq!(validate(&config).is_ok(), !times.is_empty(), "{input}: {:?}", validate(&config));
        if !times.is_empty() && DAYLIGHT_SAVING.iter().all(|(exception, _)| *exception != input) {
            assert_eq!(launches(&config, after, 6), times, "{input}");
        }
    }
}

#[test]
fn a_time_that_daylight_saving_skips_or_repeats_launches_once() {
    for (input, expected) in DAYLIGHT_SAVING {
        let (config, after) = parse_case(input);
        assert_eq!(launches(&config, after, 3), expected.map(time), "{input}");
    }
}

#[test]
fn a_search_from_the_repeated_hour_does_not_launch_again() {
    let config = config(&["30 1 * * *"], "America/New_York");
    assert_eq!(launches(&config, "2026-11-01T01:10:00-05:00", 1), [time("2026-11-02T01:30:00-05:00")]);
}

#[test]
fn the_earliest_of_several_expressions_wins_and_equal_times_launch_once() {
    let config = config(&["0 */6 * * *", "0 6,7 * * *"], "UTC");
    let expected = ["2026-03-01T06:00:00Z", "2026-03-01T07:00:00Z", "2026-03-01T12:00:00Z"];
    assert_eq!(launches(&config, "2026-03-01T00:00:00Z", 3), expected.map(time));
}

#[test]
fn a_launch_is_on_a_whole_second() {
    let config = config(&["* * * * * * *"], "UTC");
    assert_eq!(launches(&config, "2026-03-01T00:00:00.999Z", 1), [time("2026-03-01T00:00:01Z")]);
}

#[test]
fn invalid_blocks_report_their_cause() {
    let daily = config(&["@daily"], "UTC");
    assert_eq!(validate(&config(&[], "UTC")), Err(Error::MissingSpec));
    assert_eq!(validate(&PeriodicConfig { spec: "@daily".into(), ..daily.clone() }), Err(Error::BothCronAndCrons));
    assert_eq!(validate(&PeriodicConfig { spec_type: "x".into(), ..daily }), Err(Error::UnknownSpecType("x".into())));
    assert_eq!(validate(&config(&["@daily"], "Mars/Olympus")), Err(Error::UnknownTimeZone("Mars/Olympus".into())));
    assert_eq!(validate(&config(&["0 0 30 2 *"], "UTC")), Err(Error::NeverFires("0 0 30 2 *".into())));
    assert_eq!(validate(&config(&["@daily"; 65], "UTC")), Err(Error::TooMany(65)));
    assert_eq!(validate(&config(&[&"1,".repeat(600)], "UTC")), Err(Error::TooLong(1200)));
    assert!(matches!(validate(&config(&["é * * * *"], "UTC")), Err(Error::Syntax { .. })));
    assert_eq!(warnings(&config(&["* * * * * * * *", "@daily"], "UTC")).len(), 1);
}

#[test]
fn a_disabled_block_is_not_checked_and_never_launches() {
    let config = PeriodicConfig { enabled: false, ..config(&["nonsense"], "UTC") };
    assert_eq!((validate(&config), next_launch(&config, Timestamp::UNIX_EPOCH)), (Ok(()), Ok(None)));
}
