//! Output files. They are opened before the work starts, so that an invalid path is reported at
//! once.

use std::fs::{File, OpenOptions};
use std::io::Write;
use std::path::{Path, PathBuf};

use super::{Report, Table, table};

/// A file cannot be written.
#[derive(Debug)]
pub struct OutputError {
    path: PathBuf,
    reason: String,
}

impl std::fmt::Display for OutputError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "cannot write {}: {}", self.path.display(), self.reason)
    }
}

impl std::error::Error for OutputError {}

/// The paths of the requested files.
#[derive(Clone, Debug, Default)]
pub struct Files {
    /// All results as JSON.
    pub json: Option<PathBuf>,
    /// The cells of all tables as CSV.
    pub csv: Option<PathBuf>,
    /// The tables as Markdown.
    pub markdown: Option<PathBuf>,
    /// The plots as SVG.
    pub svg: Option<PathBuf>,
}

impl Files {
    fn all(&self) -> impl Iterator<Item = &Path> {
        let all = [&self.json, &self.csv, &self.markdown, &self.svg];
        all.into_iter().filter_map(|path| path.as_deref())
    }

    /// Checks that each file can be written. Existing content stays.
    ///
    /// # Errors
    /// Returns the first file that cannot be written.
    pub fn check(&self) -> Result<(), OutputError> {
        let mut seen: Vec<PathBuf> = Vec::new();
        for path in self.all() {
            // The file is not truncated, so that an interrupted run keeps the previous results.
            let opened = OpenOptions::new().write(true).create(true).truncate(false).open(path);
            opened.map_err(|error| failed(path, error))?;
            let whole = path.canonicalize().map_err(|error| failed(path, error))?;
            let device = whole.starts_with("/dev");
            if !device && seen.contains(&whole) {
                return Err(failed(path, "the same file is given for two outputs"));
            }
            seen.push(whole);
        }
        Ok(())
    }

    /// Writes all requested files.
    ///
    /// # Errors
    /// Returns the first file that cannot be written.
    pub fn write(&self, report: &Report) -> Result<(), OutputError> {
        if let Some(path) = &self.json {
            let text =
                serde_json::to_string_pretty(&report.results).map_err(|e| failed(path, e))?;
            save(path, &(text + "\n"))?;
        }
        if let Some(path) = &self.csv {
            save(path, &table::csv(report.tables.iter().chain(&report.data)))?;
        }
        if let Some(path) = &self.markdown {
            let tables: Vec<String> = report.tables.iter().map(Table::markdown).collect();
            save(path, &tables.join("\n"))?;
        }
        if let Some(path) = &self.svg {
            let drawing = super::plot::svg(&report.charts).map_err(|error| failed(path, error))?;
            save(path, &drawing)?;
        }
        Ok(())
    }
}

fn save(path: &Path, text: &str) -> Result<(), OutputError> {
    let mut file = File::create(path).map_err(|error| failed(path, error))?;
    file.write_all(text.as_bytes()).map_err(|error| failed(path, error))
}

fn failed(path: &Path, reason: impl ToString) -> OutputError {
    OutputError { path: path.to_owned(), reason: reason.to_string() }
}
