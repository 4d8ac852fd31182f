//! Records the metrics of the `metrics` facade, and renders them in Nomad's JSON and Prometheus' text format.

mod distribution;

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use metrics::{Counter, Gauge, Histogram, HistogramFn, Key, KeyName, Metadata, Recorder, SharedString, Unit};
use metrics_util::registry::{Registry, Storage};
use nomadd_http::Gauge as SampledGauge;
use nomadd_model::{GaugeValue, MetricsSummary, SampledValue, Time};

use distribution::{Distribution, INTERVAL_SECS};

/// The quantiles of each histogram, as Nomad's.
const QUANTILES: [(f64, &str); 3] = [(0.5, "0.5"), (0.9, "0.9"), (0.99, "0.99")];

/// The metrics recorder of this process. Clones share its data.
#[derive(Clone)]
pub struct MetricsRecorder(Arc<Registry<Key, AggregateStorage>>);

/// The storage for metrics. It holds aggregates and never samples, so memory does not grow over time.
struct AggregateStorage;

impl Storage<Key> for AggregateStorage {
    type Counter = Arc<AtomicU64>;
    type Gauge = Arc<AtomicU64>;
    type Histogram = Arc<SharedDistribution>;

    fn counter(&self, _: &Key) -> Self::Counter {
        Arc::default()
    }
    fn gauge(&self, _: &Key) -> Self::Gauge {
        Arc::default()
    }
    fn histogram(&self, _: &Key) -> Self::Histogram {
        Arc::default()
    }
}

/// One histogram.
#[derive(Default)]
struct SharedDistribution(Mutex<Distribution>);

impl HistogramFn for SharedDistribution {
    fn record(&self, value: f64) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).record(value, current_interval());
    }
}

/// The index of the current aggregation interval.
fn current_interval() -> u64 {
    // The coarse clock is a few milliseconds off but cheap, and this runs for every sample.
    let now = rustix::time::clock_gettime(rustix::time::ClockId::MonotonicCoarse);
    now.tv_sec.unsigned_abs() / INTERVAL_SECS
}

impl MetricsRecorder {
    /// Installs the global recorder. A second recorder in the same process sees only what is recorded through it
    /// directly.
    pub fn install() -> Self {
        let recorder = Self(Arc::new(Registry::new(AggregateStorage)));
        // Fails only when one is installed already (tests).
        let _already_installed = metrics::set_global_recorder(recorder.clone());
        recorder
    }

    fn gauges(&self) -> BTreeMap<Key, f64> {
        let handles = self.0.get_gauge_handles();
        handles.into_iter().map(|(key, value)| (key, f64::from_bits(value.load(Ordering::Relaxed)))).collect()
    }
    fn counters(&self) -> BTreeMap<Key, u64> {
        self.0.get_counter_handles().into_iter().map(|(key, value)| (key, value.load(Ordering::Relaxed))).collect()
    }
    fn distributions(&self) -> BTreeMap<Key, Distribution> {
        let snapshot = |(key, shared): (Key, Arc<SharedDistribution>)| {
            let distribution = shared.0.lock().unwrap_or_else(PoisonError::into_inner).clone();
            (distribution.count > 0).then_some((key, distribution))
        };
        self.0.get_histogram_handles().into_iter().filter_map(snapshot).collect()
    }

    /// Renders Nomad's JSON format, including the gauges in `sampled`, which the caller read for this request.
    pub fn summary(&self, now: Time, sampled: &[SampledGauge]) -> MetricsSummary {
        let gauges = self.gauges().into_iter().map(|(key, value)| GaugeValue {
            name: key.name().to_owned(),
            value,
            display_labels: label_map(key_labels(&key)),
        });
        let sampled = sampled.iter().map(|gauge| GaugeValue {
            name: gauge.name.to_owned(),
            value: gauge.value,
            display_labels: label_map(gauge_labels(gauge)),
        });
        let counters = self.counters().into_iter().map(|(key, count)| {
            let count_f = count as f64;
            SampledValue {
                name: key.name().to_owned(),
                display_labels: label_map(key_labels(&key)),
                count: count.cast_signed(),
                sum: count_f,
                mean: 1.0,
                min: 1.0,
                max: 1.0,
                ..SampledValue::default()
            }
        });
        let current_interval = current_interval();
        let samples = self.distributions().into_iter().filter_map(|(key, distribution)| {
            let interval = distribution.reported_interval(current_interval)?;
            Some(SampledValue {
                name: key.name().to_owned(),
                display_labels: label_map(key_labels(&key)),
                count: interval.count() as i64,
                sum: interval.sum(),
                mean: interval.sum() / interval.count() as f64,
                min: interval.min(),
                max: interval.max(),
                // The sum per second, as Nomad reports it.
                rate: interval.sum() / INTERVAL_SECS as f64,
                stddev: interval.stddev(),
            })
        });
        MetricsSummary {
            timestamp: now.to_rfc3339().replace('T', " ").replace('Z', " +0000 UTC"),
            gauges: gauges.chain(sampled).collect(),
            points: Vec::new(),
            counters: counters.collect(),
            samples: samples.collect(),
        }
    }

    /// Renders Prometheus' text format, with underscores in Nomad's names.
    pub fn prometheus(&self, sampled: &[SampledGauge]) -> String {
        let mut text = String::new();
        let mut last_name = String::new();
        let mut write_header = |text: &mut String, name: &str, kind: &str| {
            if last_name != name {
                let _infallible = write!(text, "# HELP {name} {name}\n# TYPE {name} {kind}\n");
                last_name = name.to_owned();
            }
        };
        for (key, value) in self.gauges() {
            let name = prometheus_name(key.name());
            write_header(&mut text, &name, "gauge");
            let _infallible = writeln!(text, "{name}{} {value}", prometheus_labels(key_labels(&key)));
        }
        // Series with the same name must be adjacent.
        let mut sampled: Vec<&SampledGauge> = sampled.iter().collect();
        sampled.sort_by_key(|gauge| gauge.name);
        for gauge in sampled {
            let name = prometheus_name(gauge.name);
            write_header(&mut text, &name, "gauge");
            let _infallible = writeln!(text, "{name}{} {}", prometheus_labels(gauge_labels(gauge)), gauge.value);
        }
        for (key, value) in self.counters() {
            let name = prometheus_name(key.name());
            write_header(&mut text, &name, "counter");
            let _infallible = writeln!(text, "{name}{} {value}", prometheus_labels(key_labels(&key)));
        }
        let current_interval = current_interval();
        for (key, distribution) in self.distributions() {
            let name = prometheus_name(key.name());
            write_header(&mut text, &name, "summary");
            for (quantile, quantile_label) in QUANTILES {
                // Prometheus' client libraries report NaN if there are no recent samples.
                let value = distribution
                    .reported_interval(current_interval)
                    .map_or(f64::NAN, |interval| interval.quantile(quantile));
                let labels = prometheus_labels(key_labels(&key).chain([("quantile", quantile_label)]));
                let _infallible = writeln!(text, "{name}{labels} {value}");
            }
            let _infallible = writeln!(text, "{name}_sum{} {}", prometheus_labels(key_labels(&key)), distribution.sum);
            let _infallible =
                writeln!(text, "{name}_count{} {}", prometheus_labels(key_labels(&key)), distribution.count);
        }
        text
    }
}

fn key_labels(key: &Key) -> impl Iterator<Item = (&str, &str)> {
    key.labels().map(|label| (label.key(), label.value()))
}
fn gauge_labels(gauge: &SampledGauge) -> impl Iterator<Item = (&str, &str)> {
    gauge.labels.iter().map(|(name, value)| (*name, value.as_str()))
}
/// The name of this host, which all labels carry.
fn hostname() -> &'static str {
    static HOST: OnceLock<String> = OnceLock::new();
    HOST.get_or_init(|| rustix::system::uname().nodename().to_string_lossy().into_owned())
}
fn label_map<'a>(labels: impl Iterator<Item = (&'a str, &'a str)>) -> BTreeMap<String, String> {
    labels.chain([("host", hostname())]).map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
}
fn prometheus_name(name: &str) -> String {
    name.replace(['.', '-', ' '], "_")
}
fn prometheus_labels<'a>(labels: impl Iterator<Item = (&'a str, &'a str)>) -> String {
    let label = |(name, value): (&str, &str)| {
        format!(
            "{}=\"{}\"",
            prometheus_name(name),
            value.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n")
        )
    };
    format!("{{{}}}", labels.chain([("host", hostname())]).map(label).collect::<Vec<_>>().join(","))
}

impl Recorder for MetricsRecorder {
    fn describe_counter(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
    fn describe_gauge(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
    fn describe_histogram(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
    fn register_counter(&self, key: &Key, _: &Metadata<'_>) -> Counter {
        self.0.get_or_create_counter(key, |counter| Counter::from_arc(Arc::clone(counter)))
    }
    fn register_gauge(&self, key: &Key, _: &Metadata<'_>) -> Gauge {
        self.0.get_or_create_gauge(key, |gauge| Gauge::from_arc(Arc::clone(gauge)))
    }
    fn register_histogram(&self, key: &Key, _: &Metadata<'_>) -> Histogram {
        self.0.get_or_create_histogram(key, |histogram| Histogram::from_arc(Arc::clone(histogram)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_histogram_reports_totals_and_recent_quantiles() {
        let recorder = MetricsRecorder(Arc::new(Registry::new(AggregateStorage)));
        let key = Key::from_static_name("nomad.test");
        // An interval that does not end during this test.
        let distant_interval = u64::MAX / 2;
        let record_sample = |value, current_interval| {
            let record =
                |histogram: &Arc<SharedDistribution>| histogram.0.lock().unwrap().record(value, current_interval);
            recorder.0.get_or_create_histogram(&key, record);
        };
        record_sample(88.0, 0);
        [4.0, 2.0, 6.0].into_iter().for_each(|value| record_sample(value, distant_interval));
        let summary = recorder.summary(Time(0), &[]);
        let sample = &summary.samples[0];
        assert_eq!((sample.count, sample.sum, sample.min, sample.max, sample.mean), (3, 12.0, 2.0, 6.0, 4.0));
        assert_eq!((sample.rate, sample.stddev), (1.2, 2.0));
        let (text, host) = (recorder.prometheus(&[]), hostname());
        for line in [
            "# TYPE nomad_test summary".to_owned(),
            format!("nomad_test{{quantile=\"0.99\",host=\"{host}\"}} 6"),
            format!("nomad_test_sum{{host=\"{host}\"}} 100"),
            format!("nomad_test_count{{host=\"{host}\"}} 4"),
        ] {
            assert!(text.lines().any(|found| found == line), "{line}\n{text}");
        }
    }

    #[test]
    fn sampled_gauges_are_grouped_by_name() {
        let recorder = MetricsRecorder(Arc::new(Registry::new(AggregateStorage)));
        let gauge = |name, job: &str, value| SampledGauge { name, labels: Arc::new(vec![("job", job.into())]), value };
        let sampled = [gauge("nomad.b", "x", 1.0), gauge("nomad.a", "x", 2.0), gauge("nomad.b", "y\"", 3.0)];
        let host = hostname();
        let expected = format!(
            "# HELP nomad_a nomad_a\n# TYPE nomad_a gauge\nnomad_a{{job=\"x\",host=\"{host}\"}} 2\n\
             # HELP nomad_b nomad_b\n# TYPE nomad_b gauge\nnomad_b{{job=\"x\",host=\"{host}\"}} 1\n\
             nomad_b{{job=\"y\\\"\",host=\"{host}\"}} 3\n"
        );
        assert_eq!(recorder.prometheus(&sampled), expected);
        let gauges = recorder.summary(Time(0), &sampled).gauges;
        assert_eq!((gauges.len(), gauges[0].display_labels["job"].as_str()), (3, "x"));
    }
}
