//! Applications that write member state while the faults last.

use memberlist_protocol::StateBatch;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::check::RUN_KEY;
use crate::network::ProcessId;
use crate::world::{Watch, World};

/// The number of processes that write. With few writers, each map gets many versions.
const WRITERS: usize = 12;
/// The number of different keys. Long ones soon exceed the limit for deleted keys.
const KEYS: usize = 16;

/// Makes random changes of member state, with its own random generator.
pub(crate) struct Writers(StdRng);

impl Writers {
    pub(crate) fn new(seed: u64) -> Self {
        Self(StdRng::seed_from_u64(seed ^ 0x57a7_e000))
    }

    /// Lets a random process write a few batches, if it is running.
    pub(crate) fn write<W: Watch>(&mut self, world: &mut World<W>) {
        let id = self.0.random_range(0..world.processes().len().min(WRITERS)) as ProcessId;
        for _ in 0..self.0.random_range(1..4) {
            self.write_at(world, id);
        }
    }

    pub(crate) fn write_at<W: Watch>(&mut self, world: &mut World<W>, id: ProcessId) {
        if world.process(id).paused.is_some() {
            return;
        }
        let mut batch = StateBatch::new().set(RUN_KEY, world.process(id).life.to_string());
        for _ in 0..self.0.random_range(1..6) {
            let number = self.0.random_range(0..KEYS);
            let key = format!("{number}{}", "-".repeat(number * 15));
            batch = match self.0.random_range(0..20) {
                0..9 => batch.delete(key),
                // This value fits no packet.
                9 => batch.set(key, vec![self.0.random(); 2000]),
                _ => batch.set(key, self.0.random::<u32>().to_string()),
            };
        }
        world.update_state(id, &batch);
    }
}
