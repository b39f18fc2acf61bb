//! Metrics in Prometheus: their names, and whether the dashboard and the alerts in `docs` work with
//! them.

mod documents;
mod exporter;
mod incidents;
mod names;
mod promtool;
mod scraper;
