//! Writes the Prometheus text format, version 0.0.4.

use std::collections::BTreeMap;
use std::fmt::Write;

/// A page of metrics, grouped by family name. Prometheus requires all samples of a family to appear together.
#[derive(Default)]
pub struct MetricsPage(BTreeMap<String, MetricFamily>);

/// The text of one metric with all its samples.
pub struct MetricFamily {
    name: String,
    text: String,
}

impl MetricsPage {
    /// Returns the metric family called `name`, adding it to the page if it is new. `kind` is a Prometheus metric type,
    /// such as `gauge`.
    pub fn family(&mut self, name: &str, kind: &str, help: &str) -> &mut MetricFamily {
        self.0.entry(name.to_owned()).or_insert_with(|| MetricFamily {
            name: name.to_owned(),
            text: format!("# HELP {name} {help}\n# TYPE {name} {kind}\n"),
        })
    }

    /// Adds a gauge without labels.
    pub fn gauge(&mut self, name: &str, help: &str, value: f64) {
        self.family(name, "gauge", help).add(&[], value);
    }

    /// Adds a counter without labels.
    pub fn counter(&mut self, name: &str, help: &str, value: f64) {
        self.family(name, "counter", help).add(&[], value);
    }

    /// Returns the text of all families.
    pub fn finish(self) -> String {
        self.0.into_values().map(|family| family.text).collect()
    }
}

impl MetricFamily {
    /// Adds a sample.
    pub fn add(&mut self, labels: &[(&str, String)], value: f64) {
        self.add_part("", labels, value);
    }

    /// Adds a sample whose name has a suffix, such as `_sum`.
    pub fn add_part(&mut self, suffix: &str, labels: &[(&str, String)], value: f64) {
        let pairs: Vec<_> = labels
            .iter()
            .map(|(name, text)| format!("{name}=\"{}\"", escape(text)))
            .collect();
        let _always = match pairs.is_empty() {
            true => writeln!(self.text, "{}{suffix} {value}", self.name),
            false => writeln!(self.text, "{}{suffix}{{{}}} {value}", self.name, pairs.join(",")),
        };
    }
}

fn escape(label: &str) -> String {
    label
        .replace('\\', "\\\\")
        .replace('"', "\\\"")
        .replace('\n', "\\n")
}
