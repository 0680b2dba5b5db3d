//! `Exposition`: collects the series of one scrape, and encodes them.

use std::fmt;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use openraft_core::TimeCounts;
use prometheus_client::encoding::{EncodeMetric, MetricEncoder, NoLabelSet, prometheus_text};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::{Metric, Registry, Unit};

use crate::host::counters::Label;

type Labels<const N: usize> = [(&'static str, String); N];

/// Names are given without the prefix `raft_`, and without `_total`. The methods for times also add `_seconds`.
pub(super) struct Exposition(Registry);

impl Exposition {
    pub(super) fn new() -> Self {
        Self(Registry::with_prefix("raft"))
    }

    pub(super) fn into_text(self) -> String {
        let mut text = String::new();
        prometheus_text::encode(&mut text, &self.0).expect("a string takes everything");
        text
    }

    /// Adds a metric that is kept between scrapes.
    pub(super) fn metric(&mut self, name: &str, help: &str, metric: impl Metric) {
        self.0.register(name, help, metric);
    }

    /// Like [`metric`](Self::metric), for one that measures time.
    pub(super) fn time_metric(&mut self, name: &str, help: &str, metric: impl Metric) {
        self.0.register_with_unit(name, help, Unit::Seconds, metric);
    }

    pub(super) fn gauge(&mut self, name: &str, help: &str, value: impl TryInto<i64>) {
        let gauge = Gauge::<i64>::default();
        gauge.set(value.try_into().unwrap_or(i64::MAX));
        self.metric(name, help, gauge);
    }

    pub(super) fn gauges<T: TryInto<i64>>(
        &mut self,
        name: &str,
        help: &str,
        values: impl IntoIterator<Item = (Label, T)>,
    ) {
        let family = Family::<Label, Gauge>::default();
        for (label, value) in values {
            family.get_or_create(&label).set(value.try_into().unwrap_or(i64::MAX));
        }
        self.metric(name, help, family);
    }

    /// A gauge for a log index. It is omitted before the first entry.
    pub(super) fn index(&mut self, name: &str, help: &str, index: Option<u64>) {
        if let Some(index) = index {
            self.gauge(name, help, index);
        }
    }

    pub(super) fn counter(&mut self, name: &str, help: &str, value: u64) {
        let counter = Counter::<u64>::default();
        counter.inc_by(value);
        self.metric(name, help, counter);
    }

    pub(super) fn counters<const N: usize>(&mut self, name: &str, help: &str, values: Vec<(Labels<N>, u64)>) {
        let family = Family::<Labels<N>, Counter>::default();
        for (labels, value) in values {
            family.get_or_create(&labels).inc_by(value);
        }
        self.metric(name, help, family);
    }

    pub(super) fn time_gauge(&mut self, name: &str, help: &str, time: Duration) {
        let gauge = Gauge::<f64, AtomicU64>::default();
        gauge.set(time.as_secs_f64());
        self.time_metric(name, help, gauge);
    }

    pub(super) fn time_counter(&mut self, name: &str, help: &str, time: Duration) {
        let counter = Counter::<f64, AtomicU64>::default();
        counter.inc_by(time.as_secs_f64());
        self.time_metric(name, help, counter);
    }

    pub(super) fn time_counters<const N: usize>(
        &mut self,
        name: &str,
        help: &str,
        microseconds: Vec<(Labels<N>, u64)>,
    ) {
        let family = Family::<Labels<N>, Counter<f64, AtomicU64>>::default();
        for (labels, value) in microseconds {
            family.get_or_create(&labels).inc_by(value as f64 / 1e6);
        }
        self.time_metric(name, help, family);
    }

    pub(super) fn histogram(&mut self, name: &str, help: &str, times: TimeCounts) {
        self.time_metric(name, help, Times(times));
    }

    pub(super) fn histograms(&mut self, name: &str, help: &str, times: Vec<(Label, TimeCounts)>) {
        self.time_metric(name, help, LabelledTimes(times));
    }
}

/// A histogram of times that were counted elsewhere.
#[derive(Debug)]
struct Times(TimeCounts);

impl EncodeMetric for Times {
    fn encode(&self, encoder: MetricEncoder<'_>) -> fmt::Result {
        encode_times(&self.0, encoder)
    }

    fn metric_type(&self) -> MetricType {
        MetricType::Histogram
    }
}

/// One such histogram for each value of a label.
#[derive(Debug)]
struct LabelledTimes(Vec<(Label, TimeCounts)>);

impl EncodeMetric for LabelledTimes {
    fn encode(&self, mut encoder: MetricEncoder<'_>) -> fmt::Result {
        for (label, times) in &self.0 {
            encode_times(times, encoder.encode_family(label)?)?;
        }
        Ok(())
    }

    fn metric_type(&self) -> MetricType {
        MetricType::Histogram
    }
}

fn encode_times(times: &TimeCounts, mut encoder: MetricEncoder<'_>) -> fmt::Result {
    let mut buckets = Vec::new();
    for &(limit, count) in &times.counts {
        let seconds = if limit == Duration::MAX { f64::INFINITY } else { limit.as_secs_f64() };
        buckets.push((seconds, count));
    }
    let total = buckets.iter().map(|(_, count)| count).sum();
    encoder.encode_histogram::<NoLabelSet>(times.sum.as_secs_f64(), total, &buckets, None)
}
