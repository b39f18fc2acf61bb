//! The output of the demo. A terminal shows a progress line and a live table of members. Other
//! outputs get plain lines, or with `--json` one object at the end.

use std::cell::Cell;
use std::io::{IsTerminal, Write};
use std::time::{Duration, Instant};

use indicatif::{MultiProgress, ProgressBar, ProgressDrawTarget, ProgressStyle};
use memberlist::{Member, NodeState};

use crate::Summary;
use crate::cluster::Cluster;

/// The rows of the table. Members that are not alive come first.
const ROWS: usize = 10;
const REFRESH: Duration = Duration::from_millis(100);
/// The last lines of the report.
const NEXT: &str = "\
Next:
  cargo run -p memberlist-demo -- --encrypt --nodes 50      more nodes, which replace their key while they run
  cargo doc --open --no-deps --workspace                    the manual (module `guide`) and the reference
  cargo run --example web_cache                             a web service to copy; the build takes some minutes";

pub(crate) struct Display {
    json: bool,
    table: Option<Table>,
    began: Instant,
}

struct Table {
    all: MultiProgress,
    step: ProgressBar,
    rows: Vec<ProgressBar>,
    drawn: Cell<Option<Instant>>,
}

impl Display {
    pub(crate) fn new(json: bool) -> Self {
        let terminal = !json && std::io::stdout().is_terminal();
        Self { json, table: terminal.then(Table::new), began: Instant::now() }
    }

    pub(crate) fn begin(&self, line: String) {
        self.note(&line);
    }

    /// Prints a completed step and its time.
    pub(crate) fn done(&self, what: &str, took: Duration) {
        if took.is_zero() {
            self.line(&format!("  ok            {what}"));
        } else {
            self.line(&format!("  ok  {:>7.3} s {what}", took.as_secs_f64()));
        }
    }

    /// Prints a line that is not a step.
    pub(crate) fn note(&self, what: &str) {
        self.line(&format!("                {what}"));
    }

    pub(crate) fn failed(&self, what: &str) {
        if self.json {
            // Standard output is for the JSON object.
            let _ = writeln!(std::io::stderr(), "FAILED: {what}");
        } else {
            self.line(&format!("  FAILED        {what}"));
        }
    }

    fn line(&self, line: &str) {
        if self.json {
            return;
        }
        match &self.table {
            // An error means that the output is closed.
            Some(table) => drop(table.all.println(line)),
            None => drop(writeln!(std::io::stdout(), "{line}")),
        }
    }

    /// Draws the members from the view of the first node.
    pub(crate) fn show(&self, cluster: &Cluster) {
        if let (Some(table), Some(node)) = (&self.table, cluster.running().next()) {
            table.draw(|| node.known_members().to_vec(), self.began.elapsed());
        }
    }

    pub(crate) fn finish(&self, summary: &Summary) {
        if let Some(table) = &self.table {
            table.clear();
        }
        if self.json {
            let object = serde_json::to_string(summary).unwrap_or_default();
            let _ = writeln!(std::io::stdout(), "{object}");
        } else {
            let verdict = if summary.ok { "all steps succeeded" } else { "FAILED" };
            let (deaths, took) = (summary.false_deaths, self.began.elapsed().as_secs_f64());
            self.line(&format!(
                "{verdict}; healthy nodes declared dead: {deaths}; {took:.1} s in total"
            ));
            if summary.ok {
                self.line(NEXT);
            }
        }
    }
}

impl Table {
    fn new() -> Self {
        let all = MultiProgress::with_draw_target(ProgressDrawTarget::stdout());
        let style = |template| {
            ProgressStyle::with_template(template)
                .unwrap_or_else(|_| ProgressStyle::default_spinner())
        };
        let step = all.add(ProgressBar::new_spinner().with_style(style("{spinner} {msg}")));
        let rows = (0..ROWS)
            .map(|_| all.add(ProgressBar::new_spinner().with_style(style("  {msg}"))))
            .collect();
        Self { all, step, rows, drawn: Cell::new(None) }
    }

    fn draw(&self, members: impl FnOnce() -> Vec<Member>, elapsed: Duration) {
        if self.drawn.get().is_some_and(|at| at.elapsed() < REFRESH) {
            return;
        }
        self.drawn.set(Some(Instant::now()));
        let mut members = members();
        let count = |state| members.iter().filter(|member| member.state == state).count();
        self.step.set_message(format!(
            "{:>6.1} s   {} alive, {} suspect, {} dead, {} left, as seen by node-0",
            elapsed.as_secs_f64(),
            count(NodeState::Alive),
            count(NodeState::Suspect),
            count(NodeState::Dead),
            count(NodeState::Left),
        ));
        self.step.tick();
        members.sort_by_key(|member| member.state == NodeState::Alive);
        for (i, row) in self.rows.iter().enumerate() {
            row.set_message(members.get(i).map(describe).unwrap_or_default());
            row.tick();
        }
    }

    fn clear(&self) {
        self.rows.iter().for_each(ProgressBar::finish_and_clear);
        self.step.finish_and_clear();
    }
}

fn describe(member: &Member) -> String {
    let meta = String::from_utf8_lossy(&member.node.meta);
    format!("{:<10} {:<21} {:<8} {meta}", member.id().as_str(), member.addr(), member.state)
}
