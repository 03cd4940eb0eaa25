// SPDX-License-Identifier: GPL-2.0

//! A metric beside its baseline.

use anyhow::Context;
use anyhow::Result;
use serde::Deserialize;
use serde::Serialize;

use crate::phases::Phases;
use crate::statistics;
use crate::statistics::Ratio;

/// The name of a metric, its unit, and the factor that converts a measurement to that.
pub(crate) type Metric<'a> = (&'a str, &'a str, f64);
pub(crate) type Measurement<'a> = &'a dyn Fn() -> Result<f64>;

#[derive(Debug, Deserialize, Serialize)]
pub(crate) struct Comparison {
    pub(crate) metric: String,
    pub(crate) unit: String,
    /// The medians.
    pub(crate) value: f64,
    pub(crate) baseline: f64,
    pub(crate) ratio: Ratio,
    /// The largest ratio that meets the goal.
    pub(crate) limit: Option<f64>,
    /// Those of the migrations that have given the value.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) phases: Phases,
}

impl Comparison {
    pub(crate) fn of((metric, unit, scale): Metric<'_>, pairs: &[(f64, f64)]) -> Self {
        eprintln!("{metric}: {pairs:.3?}");
        let (values, baselines): (Vec<f64>, Vec<f64>) = pairs.iter().copied().unzip();
        Self {
            metric: metric.to_owned(),
            unit: unit.to_owned(),
            value: statistics::median(&values) * scale,
            baseline: statistics::median(&baselines) * scale,
            ratio: Ratio::of(pairs),
            limit: None,
            phases: Phases::new(),
        }
    }

    pub(crate) fn at_most(self, limit: f64) -> Self {
        Self {
            limit: Some(limit),
            ..self
        }
    }
}

/// Takes `count` pairs, after one that warms the caches.
pub(crate) fn compare(
    metric: Metric<'_>,
    count: u32,
    [own, other]: [Measurement<'_>; 2],
) -> Result<Comparison> {
    own().and(other()).context(metric.0.to_owned())?;
    Ok(Comparison::of(
        metric,
        &statistics::in_turns(count, own, other)?,
    ))
}
