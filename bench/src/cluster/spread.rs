//! A mass join of nodes that are spread over several processes. One process may have too few open
//! files for all of them.

use std::time::Duration;

use memberlist_bench_fleet::protocol::{Answer, Command};

use super::scenario::{HANG_PATIENCE, Run, Scenario, bytes_a_node, step};
use super::worker::{Program, Usage, Worker};

impl Scenario {
    /// Runs the mass join, without further parts. The figures are totals of all processes.
    pub(super) fn run_spread(
        &self,
        program: &Program,
        nodes: usize,
        encrypted: bool,
        seed: u64,
    ) -> Run {
        let mut run = Run { seed, ..Run::default() };
        if let Err(error) = self.try_run_spread(program, nodes, encrypted, &mut run) {
            run.error = Some(error);
        }
        run
    }

    fn try_run_spread(
        &self,
        program: &Program,
        nodes: usize,
        encrypted: bool,
        run: &mut Run,
    ) -> Result<(), String> {
        let patience = Duration::from_secs(self.limit_s) + HANG_PATIENCE;
        let started = (0..self.processes).map(|_| Worker::start(program));
        let mut workers = started.collect::<Result<Vec<_>, _>>()?;
        let empty = total(&workers)?;
        let (mut first, mut seed) = (0, None);
        for (at, worker) in workers.iter_mut().enumerate() {
            let share = nodes * (at + 1) / self.processes - first;
            let create = Command::create_on_loopback(share, encrypted, first);
            seed = seed.or(worker.ask(&create, patience)?.seed);
            first += share;
        }
        let created = total(&workers)?;
        let join = Command::Join {
            in_flight: (self.in_flight / self.processes).max(1),
            pause_ms: self.join_pause_ms,
            limit_ms: self.limit_s * 1000,
            seed,
            total: Some(nodes),
        };
        let answers = at_once(&mut workers, |worker| worker.ask(&join, patience))?;
        let joined = total(&workers)?;
        let answer = sum(&answers);
        run.false_deaths = answer.false_deaths;
        run.join = Some(step(&answer));
        run.join_processor_s = Some((joined.cpu_time - created.cpu_time).as_secs_f64());
        run.node_bytes_joined = Some(bytes_a_node(&empty, &joined, nodes));
        match answer.took_ms {
            Some(_) => Ok(()),
            None => Err("the views were not complete within the limit".into()),
        }
    }
}

/// Asks all programs at the same time.
fn at_once<T: Send>(
    workers: &mut [Worker],
    ask: impl Fn(&mut Worker) -> Result<T, String> + Sync,
) -> Result<Vec<T>, String> {
    let ask = &ask;
    std::thread::scope(|scope| {
        let asked: Vec<_> =
            workers.iter_mut().map(|worker| scope.spawn(move || ask(worker))).collect();
        let answers = asked.into_iter().map(|asked| asked.join());
        answers.map(|answer| answer.unwrap_or_else(|_| Err("a thread has failed".into()))).collect()
    })
}

/// Returns one answer for all processes. The join has taken as long as in the last one.
fn sum(answers: &[Answer]) -> Answer {
    let times: Option<Vec<f64>> = answers.iter().map(|answer| answer.took_ms).collect();
    let add = |of: fn(&Answer) -> usize| answers.iter().map(of).sum();
    Answer {
        took_ms: times.map(|times| times.into_iter().fold(0.0, f64::max)),
        failed: add(|answer| answer.failed),
        missing: add(|answer| answer.missing),
        false_deaths: add(|answer| answer.false_deaths),
        ..Answer::default()
    }
}

fn total(workers: &[Worker]) -> Result<Usage, String> {
    let mut total = Usage::default();
    for worker in workers {
        let usage = worker.usage()?;
        total.cpu_time += usage.cpu_time;
        total.resident += usage.resident;
        total.anonymous += usage.anonymous;
    }
    Ok(total)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_join_is_complete_when_all_processes_have_complete_views() {
        let answer = |took_ms, missing| Answer { took_ms, missing, failed: 1, ..Answer::default() };
        let both = sum(&[answer(Some(5.0), 0), answer(Some(7.0), 0)]);
        assert_eq!((both.took_ms, both.failed, both.missing), (Some(7.0), 2, 0));
        let one = sum(&[answer(Some(5.0), 0), answer(None, 3)]);
        assert_eq!((one.took_ms, one.missing), (None, 3));
    }
}
