//! Draws medians by the number of nodes.

use memberlist_bench_fleet::table::Spread;
use memberlist_simulator::report::plot::{Axis, Chart, Series, svg};

/// The runs of one library: the number of nodes, and the figure at that size.
pub(crate) type Points = Vec<(usize, Spread)>;

/// One chart, with logarithmic axes.
pub(crate) struct Plot {
    pub(crate) title: String,
    /// The label of the vertical axis.
    pub(crate) unit: &'static str,
    /// Converts the figures to that unit.
    pub(crate) divisor: f64,
    /// The libraries by name. The position of a library determines its colour.
    pub(crate) lines: Vec<(String, Points)>,
}

impl Plot {
    fn chart(&self) -> Chart {
        let point = |(nodes, spread): &(usize, Spread)| {
            Some((*nodes as f64, spread.finite_median()? / self.divisor))
        };
        let series = |(name, points): &(String, Points)| {
            Series::measured(name, points.iter().filter_map(point).collect())
        };
        Chart {
            title: self.title.clone(),
            x: Axis::logarithmic("nodes"),
            y: Axis::logarithmic(self.unit),
            series: self.lines.iter().map(series).collect(),
        }
    }
}

/// Returns the charts as one SVG image. It omits unfinished medians, and charts without points.
pub(crate) fn draw(plots: &[Plot]) -> Result<String, String> {
    let mut charts: Vec<_> = plots.iter().map(Plot::chart).collect();
    charts.retain(|chart| chart.series.iter().any(|series| !series.points.is_empty()));
    svg(&charts).map_err(|error| error.to_string())
}
