//! The timed loop.

use std::time::Duration;

use memberlist::Bytes;
use memberlist_bench_fleet::payload::Corpus;

use crate::Result;

pub(crate) struct Workload {
    pub(crate) corpus: Corpus,
    pub(crate) bytes: usize,
    pub(crate) count: usize,
}

impl Workload {
    /// Runs one operation at a time, and returns the mean CPU time of the process in seconds.
    pub(crate) async fn time(
        &self,
        mut operation: impl AsyncFnMut(Bytes) -> Result<()>,
    ) -> Result<f64> {
        for _ in 0..self.count.div_ceil(10) {
            operation(self.payload()).await?;
        }

        let before = cpu_time()?;
        for _ in 0..self.count {
            operation(self.payload()).await?;
        }
        Ok((cpu_time()? - before).as_secs_f64() / self.count as f64)
    }

    fn payload(&self) -> Bytes {
        Bytes::from_static(self.corpus.payload(self.bytes))
    }
}

#[cfg(unix)]
fn cpu_time() -> Result<Duration> {
    use rustix::time::{ClockId, clock_gettime};

    Ok(clock_gettime(ClockId::ProcessCPUTime).try_into()?)
}

#[cfg(not(unix))]
fn cpu_time() -> Result<Duration> {
    Err("measuring CPU time requires Unix".into())
}
