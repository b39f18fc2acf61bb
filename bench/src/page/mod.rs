//! Writes `docs/PERFORMANCE.md`, and the table of figures in the README.
//!
//! The measurements are divided into [slices](Slice). `measure` runs one slice, whose results go
//! into a file. `render` reads only these results, so one slice can be repeated, and the text can
//! change without a measurement.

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
    /// The README, unless this is a trial.
    readme: Option<PathBuf>,
}

impl Page {
    /// Returns the page in `docs`. Its results are part of the repository, so that any checkout can
    /// repeat one slice.
    pub fn published() -> Self {
        let bench = Path::new(env!("CARGO_MANIFEST_DIR"));
        let store = bench.join("results");
        let readme = Some(bench.join("../README.md"));
        Self { settings: Settings::published(), store, output: bench.join("../docs"), readme }
    }

    /// Returns a page with tiny clusters, which stays in the target directory.
    pub fn trial() -> Self {
        let store = Programs::of_this_workspace().target_directory().join("performance-trial");
        Self { settings: Settings::trial(), output: store.clone(), store, readme: None }
    }

    /// Measures slices, and replaces their stored results. A slice that fails keeps its former
    /// results.
    ///
    /// # Errors
    /// Fails if a program cannot be built or started, or if the limits of the host are too low.
    pub fn measure(&self, slices: &[Slice]) -> Result<(), String> {
        if env!("OPT_LEVEL") != "3" && !self.settings.is_trial {
            return Err("this profile gives wrong figures; use `cargo run --profile bench`".into());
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

    /// Measures the slices without stored results, and writes the page, its plot and the README's
    /// table.
    ///
    /// # Errors
    /// Fails like [`measure`](Self::measure), or if stored results are invalid. After it has
    /// written the files, it fails if the results contradict a comparison in the text.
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

        let page = render::page(&all);
        write_file(&self.output.join("PERFORMANCE.md"), &page.text)?;
        write_file(&self.output.join(PLOT_FILE), &render::plot(&all[&Slice::Join])?)?;
        if let Some(path) = &self.readme {
            let former = fs::read_to_string(path).map_err(|error| file_error(path, error))?;
            write_file(path, &render::readme(&former, &all)?)?;
        }

        // A trial lacks libraries, and its tiny clusters compare differently.
        if page.errors.is_empty() || self.settings.is_trial {
            return Ok(());
        }
        Err(format!(
            "the results do not support these parts of bench/src/page/render/page.txt; rewrite \
             their sentences:\n{}",
            page.errors.join("\n")
        ))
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
    use super::*;

    /// Returns a page in this directory, with copies of the published results and of the README.
    fn page_with_results(directory: &Path) -> Page {
        let published = Page::published();
        let readme = directory.join("README.md");
        fs::copy(published.readme.as_ref().unwrap(), &readme).unwrap();
        let page = Page {
            settings: Settings::published(),
            store: directory.into(),
            output: directory.into(),
            readme: Some(readme),
        };
        for &slice in Slice::value_variants() {
            page.save(slice, &published.load(slice).unwrap()).unwrap();
        }
        page
    }

    #[test]
    fn the_published_figures_are_those_of_the_stored_results() {
        let directory = tempfile::tempdir().unwrap();
        page_with_results(directory.path()).write().unwrap();
        let read = |path: PathBuf| fs::read_to_string(path).unwrap();
        let docs = Page::published().output;
        for (name, place) in [("PERFORMANCE.md", "."), ("README.md", "..")] {
            let is_current = read(directory.path().join(name)) == read(docs.join(place).join(name));
            assert!(is_current, "{name} is stale; run `cargo run -p memberlist-bench -- page`");
        }
        assert!(read(directory.path().join(PLOT_FILE)).contains("Go memberlist"));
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
