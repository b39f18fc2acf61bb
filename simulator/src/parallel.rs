//! Independent runs on several cores, and a way to stop them.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::mpsc;
use std::thread;

/// Requests the early end of long work. Clones share the request.
#[derive(Clone, Debug, Default)]
pub struct Stop(std::sync::Arc<AtomicBool>);

impl Stop {
    /// Requests the end.
    pub fn request(&self) {
        self.0.store(true, Ordering::Relaxed);
    }

    /// Returns whether the end was requested.
    pub fn is_requested(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

/// Returns the default number of parallel runs: one for each core.
pub fn default_jobs() -> usize {
    thread::available_parallelism().map_or(1, usize::from)
}

/// Runs `work` for each of `inputs`, `jobs` at a time, and returns the results in the order of the
/// inputs.
///
/// `done` is called with each result. After a stop, results of inputs that were not started are
/// `None`.
pub fn map<I: Sync, T: Send>(
    jobs: usize,
    inputs: &[I],
    stop: &Stop,
    work: impl Fn(&I) -> T + Sync,
    done: impl FnMut(&T),
) -> Vec<Option<T>> {
    let results = map_indices(jobs, inputs.len(), stop, |at| work(&inputs[at]), done);
    let mut all: Vec<Option<T>> = results.into_iter().map(Some).collect();
    all.resize_with(inputs.len(), || None);
    all
}

/// Runs `work` for each index below `count`, and returns the results in order. A stop shortens the
/// list.
///
/// Only finished work takes memory, so `count` can be far more than a run will reach.
pub(crate) fn map_indices<T: Send>(
    jobs: usize,
    count: usize,
    stop: &Stop,
    work: impl Fn(usize) -> T + Sync,
    mut done: impl FnMut(&T),
) -> Vec<T> {
    let next = AtomicUsize::new(0);
    let (sender, results) = mpsc::channel();
    let mut all = Vec::new();
    thread::scope(|scope| {
        for _ in 0..jobs.clamp(1, count.max(1)) {
            let (sender, next, work) = (sender.clone(), &next, &work);
            scope.spawn(move || {
                while !stop.is_requested() {
                    let at = next.fetch_add(1, Ordering::Relaxed);
                    // The send fails only if the caller has panicked.
                    if at >= count || sender.send((at, work(at))).is_err() {
                        break;
                    }
                }
            });
        }
        drop(sender);
        for (at, result) in results {
            done(&result);
            all.push((at, result));
        }
    });
    all.sort_unstable_by_key(|(at, _)| *at);
    all.into_iter().map(|(_, result)| result).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn results_have_the_order_of_the_inputs() {
        let inputs: Vec<u32> = (0..100).collect();
        let mut finished = 0;
        let all = map(3, &inputs, &Stop::default(), |i| i * 2, |_| finished += 1);
        assert_eq!(finished, 100);
        assert!(all.into_iter().flatten().eq((0..100).map(|i| i * 2)));
    }

    #[test]
    fn inputs_after_a_stop_are_not_started() {
        let stop = Stop::default();
        let work = |i: &u32| {
            if *i == 5 {
                stop.request();
            }
        };
        let all = map(1, &(0..100).collect::<Vec<_>>(), &stop, work, |_| {});
        assert_eq!((all.iter().flatten().count(), all.len()), (6, 100));
        assert!(map(4, &Vec::<u32>::new(), &Stop::default(), |_| (), |_| {}).is_empty());
    }
}
