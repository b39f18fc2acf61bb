//! After two applications have exchanged their states, each has all updates that the other one had
//! at the beginning.

use super::{Check, CheckContext, Verdict};
use crate::process::Process;
use crate::world::Before;

pub(crate) struct UserStates;

impl Check for UserStates {
    fn name(&self) -> &'static str {
        "user states"
    }

    fn exchanged(
        &mut self,
        _: &CheckContext<'_>,
        asking: &Process,
        answering: &Process,
        before: &Before,
    ) -> Verdict {
        let sides = [(asking, &before.answering), (answering, &before.asking)];
        for (process, updates) in sides {
            if !process.application_state().contains(updates) {
                let (id, state) = (process.id, process.application_state());
                return Err(format!(
                    "n{id} lacks updates after an exchange: {state:?}, {updates:?}"
                ));
            }
        }
        Ok(())
    }
}
