//! The table of one cluster size, with the targets.

use std::fmt;

use memberlist_bench_fleet::table::{Table, Unit, number, quantity};

use crate::cluster::ENTRY_BYTES;
use crate::run::{Figure, Library, Outcome, Part};
use crate::{KEYS, SCALE_FACTOR};

/// The condition that this library's figure must meet.
#[derive(Clone, Copy, Debug)]
enum Target {
    /// At most this share of the figure of chitchat with 1 s gossip.
    ShareOfChitchat(f64),
    /// At most this multiple of another figure of the same library.
    MultipleOf(Figure, f64),
    /// At most this multiple of the bytes of all keys and values.
    MultipleOfStored(f64),
    /// At most this many seconds.
    Seconds(f64),
}

/// A row of the table.
struct Row {
    title: String,
    figure: Figure,
    target: Option<Target>,
}

impl Row {
    fn new(title: impl Into<String>, figure: Figure) -> Self {
        Self { title: title.into(), figure, target: None }
    }

    fn target(self, target: Target) -> Self {
        Self { target: Some(target), ..self }
    }
}

fn rows(part: Part) -> Vec<Row> {
    match part {
        Part::Change => vec![
            Row::new("one change is at all members", Figure::Change)
                .target(Target::ShareOfChitchat(0.1)),
        ],
        Part::Joiner => vec![
            Row::new("a late joiner has everything", Figure::Joiner)
                .target(Target::ShareOfChitchat(0.2)),
        ],
        Part::ShortPartition | Part::LongPartition => {
            let seconds = part.partition().unwrap_or_default().as_secs();
            let row = |text, figure| Row::new(format!("partition of {seconds} s: {text}"), figure);
            vec![
                row("views agree, from the heal", Figure::ViewsAfterHeal(part)),
                row("maps agree, from the heal", Figure::MapsAfterHeal(part)),
                row("maps agree, after the views", Figure::MapsAfterViews(part))
                    .target(Target::Seconds(2.0)),
            ]
        }
        Part::Idle => vec![
            Row::new("idle traffic per node, without state", Figure::IdleTrafficWithoutState),
            Row::new("idle traffic per node", Figure::IdleTraffic)
                .target(Target::MultipleOf(Figure::IdleTrafficWithoutState, 1.1)),
            Row::new("idle CPU of the cluster", Figure::IdleCpu),
            Row::new("heap for state per node", Figure::StateHeap)
                .target(Target::MultipleOfStored(2.0)),
        ],
        Part::Scale => [
            scale_rows("fill the cluster", Figure::ScaleFill),
            scale_rows("late joiner", Figure::ScaleJoiner),
            scale_rows("heap for state per node", Figure::ScaleHeap),
        ]
        .into_iter()
        .flatten()
        .collect(),
    }
}

fn scale_rows(title: &str, figure: fn(usize) -> Figure) -> [Row; 2] {
    let row = |keys| Row::new(format!("scale, {keys} keys: {title}"), figure(keys));
    [row(KEYS), row(KEYS * SCALE_FACTOR).target(Target::MultipleOf(figure(KEYS), 12.0))]
}

/// The results of all libraries at one size of the cluster.
#[derive(Debug)]
pub struct Report {
    members: usize,
    parts: Vec<Part>,
    columns: Vec<(Library, Outcome)>,
}

impl Report {
    /// Creates a report without figures.
    pub fn new(members: usize, libraries: &[Library], parts: &[Part]) -> Self {
        let columns = libraries.iter().map(|&library| (library, Outcome::default())).collect();
        Self { members, parts: parts.to_vec(), columns }
    }

    /// Adds the results of a run.
    pub fn add(&mut self, library: Library, outcome: Outcome) {
        if let Some((_, all)) = self.columns.iter_mut().find(|(column, _)| *column == library) {
            all.samples.extend(outcome.samples);
            all.notes.extend(outcome.notes);
            all.failed |= outcome.failed;
        }
    }

    /// Returns whether this library completed its runs and missed no target.
    pub fn meets_targets(&self) -> bool {
        !self.outcome(Library::Net).is_some_and(|outcome| outcome.failed)
            && self.rows().iter().all(|row| self.is_met(row) != Some(false))
    }

    fn rows(&self) -> Vec<Row> {
        let mut all = Vec::new();
        if self.parts.iter().any(|&part| part != Part::Scale) {
            all.push(Row::new("fill the cluster", Figure::Fill));
        }
        all.extend(self.parts.iter().copied().flat_map(rows));
        all
    }

    fn outcome(&self, library: Library) -> Option<&Outcome> {
        self.columns.iter().find(|(column, _)| *column == library).map(|(_, outcome)| outcome)
    }

    fn median(&self, library: Library, figure: Figure) -> Option<f64> {
        self.outcome(library)?.median(figure)
    }

    fn stored_bytes(&self) -> f64 {
        (self.members * KEYS * ENTRY_BYTES) as f64
    }

    /// Returns this library's figure divided by the reference of its target.
    fn ratio(&self, row: &Row) -> Option<f64> {
        let reference = match row.target? {
            Target::ShareOfChitchat(_) => self.median(Library::Chitchat1s, row.figure)?,
            Target::MultipleOf(other, _) => self.median(Library::Net, other)?,
            Target::MultipleOfStored(_) => self.stored_bytes(),
            Target::Seconds(_) => return None,
        };
        Some(self.median(Library::Net, row.figure)? / reference)
    }

    /// Returns `None` if the row has no target, or if the run lacks a library for the comparison.
    fn is_met(&self, row: &Row) -> Option<bool> {
        let target = row.target?;
        let Some(figure) = self.outcome(Library::Net)?.median(row.figure) else {
            return Some(false);
        };
        Some(match target {
            Target::Seconds(most) => figure <= most,
            Target::ShareOfChitchat(most) => self.ratio(row)? <= most,
            Target::MultipleOf(_, most) | Target::MultipleOfStored(most) => {
                self.ratio(row).is_some_and(|ratio| ratio <= most)
            }
        })
    }

    fn cells(&self, row: &Row) -> Vec<String> {
        let mut cells = Vec::new();
        for (_, outcome) in &self.columns {
            let value = outcome.median(row.figure);
            cells.push(value.map_or("no result".into(), |value| with_unit(row.figure, value)));
        }
        cells.push(self.ratio(row).map(|ratio| number(Unit::Factor, ratio)).unwrap_or_default());
        cells.push(match row.target {
            Some(Target::ShareOfChitchat(most)) => format!("{most} × `{}`", Library::Chitchat1s),
            Some(Target::MultipleOf(_, most)) => format!("{most} × the row above"),
            Some(Target::MultipleOfStored(most)) => format!("{most} × the stored bytes"),
            Some(Target::Seconds(most)) => format!("{most} s"),
            None => String::new(),
        });
        let result = match self.is_met(row) {
            Some(true) => "met",
            Some(false) => "**missed**",
            None if row.target.is_some() => "not compared",
            None => "",
        };
        cells.push(result.into());
        cells
    }
}

impl fmt::Display for Report {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let stored = quantity(Unit::Bytes, self.stored_bytes());
        writeln!(out, "## {} members\n", self.members)?;
        writeln!(out, "Each member has {KEYS} keys, so each node stores {stored}.\n")?;
        let libraries = self.columns.iter().map(|(library, _)| format!("`{library}`"));
        let verdict = ["ratio", "target, at most", "result"].map(String::from);
        let mut table = Table::new(libraries.chain(verdict));
        for row in self.rows() {
            table.add_row(&row.title, self.cells(&row));
        }
        writeln!(out, "{table:#}")?;
        for (library, outcome) in &self.columns {
            for note in &outcome.notes {
                write!(out, "\n- {note}.")?;
            }
            if outcome.failed {
                write!(
                    out,
                    "\n- A run of {library} stopped early, and skipped its remaining parts."
                )?;
            }
        }
        Ok(())
    }
}

fn with_unit(figure: Figure, value: f64) -> String {
    match figure {
        Figure::IdleTraffic | Figure::IdleTrafficWithoutState => {
            quantity(Unit::BytesPerSecond, value)
        }
        Figure::IdleCpu => quantity(Unit::PercentOfCore, value * 100.0),
        Figure::Heap | Figure::StateHeap | Figure::ScaleHeap(_) => quantity(Unit::Bytes, value),
        _ => quantity(Unit::Seconds, value),
    }
}
