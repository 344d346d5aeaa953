//! A sequence never issues a number twice, and issues only numbers above the floor that the caller
//! requests.

use std::{collections::BTreeMap, sync::Arc};

use accede_core::{Command, Reply};

use super::Invariant;
use crate::oracle::{Facts, Observation};

#[derive(Default)]
pub(super) struct NumbersOnce {
    last: BTreeMap<Arc<str>, u64>,
}

impl Invariant for NumbersOnce {
    fn name(&self) -> &'static str {
        "numbers_once"
    }

    fn check(&mut self, _: &Facts, observation: &Observation<'_>) -> Result<(), String> {
        let Observation::Applied(step) = observation else {
            return Ok(());
        };
        let (Command::TakeNumbers(asked), &Reply::Numbers { last }) = (step.command, step.reply)
        else {
            return Ok(());
        };
        let given = self.last.insert(Arc::clone(&asked.sequence), last);
        let used = given.unwrap_or(0).max(asked.above);
        if last < used + u64::from(asked.count) {
            return Err(format!(
                "{}: {} numbers up to {last} were issued, but all up to {used} are already used",
                asked.sequence, asked.count
            ));
        }
        Ok(())
    }
}
