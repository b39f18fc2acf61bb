//! Writes `docs/PERFORMANCE.md`.
//!
//! The measurements are divided into [slices](Slice). `measure` runs one slice, whose results go into a file. `render`
//! reads only these results, so one slice can be repeated, and the text can change without a measurement.

mod figure;
mod measure;
mod render;
mod results;
mod settings;

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Instant;

use clap::ValueEnum;

pub use self::measure::{build_programs, print_simulation};
pub use self::results::Slice;
use self::results::{AllResults, Results};
use self::settings::Settings;
use crate::cluster::programs::Programs;
use crate::cluster::report::Machine;

/// The name of the plot's file, which is in the directory of the page.
const PLOT_FILE: &str = "performance.svg";

/// The settings and the directories of a page.
#[derive(Debug)]
pub struct Page {
    settings: Settings,
    /// The directory of the slices' results.
    store: PathBuf,
    /// The directory of the page and its plot.
    output: PathBuf,
}

impl Page {
    /// Returns the page in `docs`. Its results are part of the repository, so that any checkout can repeat one slice.
    pub fn published() -> Self {
        let bench = Path::new(env!("CARGO_MANIFEST_DIR"));
        let store = bench.join("results");
        Self { settings: Settings::published(), store, output: bench.join("../docs") }
    }

    /// Returns a page with tiny clusters, which stays in the target directory.
    pub fn trial() -> Self {
        let store = Programs::of_this_workspace().target_directory().join("performance-trial");
        Self { settings: Settings::trial(), output: store.clone(), store }
    }

    /// Measures slices, and replaces their stored results. A slice that fails keeps its former results.
    ///
    /// # Errors
    /// Fails if a program cannot be built or started, or if the limits of the host are too low.
    pub fn measure(&self, slices: &[Slice]) -> Result<(), String> {
        if cfg!(debug_assertions) && !self.settings.is_trial {
            return Err("a debug build gives wrong figures; use `cargo run --release`".into());
        }
        fs::create_dir_all(&self.store).map_err(|error| file_error(&self.store, error))?;
        for &slice in slices {
            let began = Instant::now();
            let mut results = Results::new(Machine::here(), self.settings.clone());
            measure::run(slice, &mut results).map_err(|error| format!("{slice}: {error}"))?;
            self.save(slice, &results)?;
            log(&format!("{slice}: measured in {} s", began.elapsed().as_secs()));
        }
        Ok(())
    }

    /// Measures the slices without stored results, and writes the page and its plot.
    ///
    /// # Errors
    /// Fails like [`measure`](Self::measure), or if stored results are invalid.
    pub fn write(&self) -> Result<(), String> {
        let mut all = AllResults::new();
        for &slice in Slice::value_variants() {
            if !self.file(slice).exists() {
                self.measure(&[slice])?;
            }
            let results = self.load(slice)?;
            log(&format!("{slice}: results of commit {}", results.machine.commit));
            all.insert(slice, results);
        }
        let plot = render::plot(&all[&Slice::Join])?;
        write_file(&self.output.join("PERFORMANCE.md"), &render::page(&all))?;
        write_file(&self.output.join(PLOT_FILE), &plot)
    }

    fn file(&self, slice: Slice) -> PathBuf {
        self.store.join(format!("{slice}.json"))
    }

    fn save(&self, slice: Slice, results: &Results) -> Result<(), String> {
        let json = serde_json::to_string_pretty(results).map_err(|error| error.to_string())?;
        write_file(&self.file(slice), &json)
    }

    fn load(&self, slice: Slice) -> Result<Results, String> {
        let path = self.file(slice);
        let json = fs::read(&path).map_err(|error| file_error(&path, error))?;
        let parsed = serde_json::from_slice::<Results>(&json).map_err(|error| error.to_string());
        let checked = parsed.and_then(|results| results.check().map(|()| results));
        checked.map_err(|error| {
            format!("{}: {error}; repeat the slice with `measure {slice}`", path.display())
        })
    }
}

fn write_file(path: &Path, content: &str) -> Result<(), String> {
    fs::write(path, content).map_err(|error| file_error(path, error))
}

fn file_error(path: &Path, error: std::io::Error) -> String {
    format!("{}: {error}", path.display())
}

#[allow(clippy::print_stderr, reason = "the test harness captures only the output of this macro")]
fn log(line: &str) {
    eprintln!("{line}");
}

#[cfg(test)]
mod tests {
    use super::render::tests::made_up;
    use super::*;

    fn page_with_results(directory: &Path) -> Page {
        let page = Page { store: directory.into(), output: directory.into(), ..Page::published() };
        for (slice, results) in made_up() {
            page.save(slice, &results).unwrap();
        }
        page
    }

    #[test]
    fn the_page_is_written_from_stored_results_alone() {
        let directory = tempfile::tempdir().unwrap();
        page_with_results(directory.path()).write().unwrap();
        let read = |name| fs::read_to_string(directory.path().join(name)).unwrap();
        assert_eq!(read("PERFORMANCE.md"), render::page(&made_up()));
        assert!(read(PLOT_FILE).contains("Go memberlist"));
    }

    #[test]
    fn invalid_results_are_reported_with_the_command_that_replaces_them() {
        let directory = tempfile::tempdir().unwrap();
        let page = page_with_results(directory.path());
        let mut two_runs = page.load(Slice::Idle).unwrap();
        two_runs.series[0].runs.pop();
        page.save(Slice::Idle, &two_runs).unwrap();
        let error = page.write().unwrap_err();
        assert!(error.contains("has 2 runs") && error.contains("`measure idle`"), "{error}");

        fs::write(page.file(Slice::Idle), "{").unwrap();
        assert!(page.write().unwrap_err().contains("`measure idle`"));
        assert!(!directory.path().join("PERFORMANCE.md").exists());
    }
}
