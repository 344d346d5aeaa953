//! The input to a saga step's handlers.

use accede_proto::{Xid, v1::StepOrder};
use bytes::Bytes;
use serde::de::DeserializeOwned;

use super::HandlerError;
use crate::engine::phase_two::finish::BranchKey;

/// A step's input, together with the results of the steps before it.
#[derive(Debug)]
pub struct StepInput<T> {
    /// The step's own input.
    pub input: T,
    key: BranchKey,
    step: String,
    results: Vec<(String, Bytes)>,
    own: Option<Bytes>,
}

impl<T: DeserializeOwned> StepInput<T> {
    /// Deserializes a step's input from its order.
    pub(super) fn read(
        key: BranchKey,
        input: &[u8],
        order: &StepOrder,
        own: Option<Bytes>,
    ) -> Result<Self, serde_json::Error> {
        // An empty input is read as JSON `null`: the step takes no arguments.
        let input = match input {
            [] => b"null",
            input => input,
        };
        let results = order.results.iter();
        Ok(Self {
            input: serde_json::from_slice(input)?,
            key,
            step: order.name.clone(),
            results: results
                .map(|output| (output.step.clone(), output.result.clone()))
                .collect(),
            own: own.or_else(|| order.result.clone()),
        })
    }
}

impl<T> StepInput<T> {
    /// The XID of the global transaction.
    #[must_use]
    pub fn xid(&self) -> Xid {
        self.key.xid
    }

    /// The step's branch number, starting at 1. Together with the XID it identifies the step
    /// permanently, so it can serve as an idempotency key for external systems.
    #[must_use]
    pub fn branch(&self) -> u32 {
        self.key.branch
    }

    /// The step's name in its plan.
    #[must_use]
    pub fn step(&self) -> &str {
        &self.step
    }

    /// Returns the result of an earlier step that this one depends on, directly or indirectly.
    ///
    /// # Errors
    /// [`HandlerError::Definite`] if there is no such step, or its result cannot be deserialized as
    /// `R`.
    pub fn result<R: DeserializeOwned>(&self, step: &str) -> Result<R, HandlerError> {
        let known = self.results.iter().find(|(name, _)| name == step);
        let (_, bytes) = known.ok_or_else(|| {
            HandlerError::definite(format!(
                "step {:?} does not depend on a step {step:?}, so it cannot read its result; \
                 put it after that one in the plan",
                self.step
            ))
        })?;
        read(step, bytes)
    }

    /// In a compensation, returns the step's own result, or `None` if it returned nothing.
    ///
    /// # Errors
    /// [`HandlerError::Definite`] if the result cannot be deserialized as `R`.
    pub fn own_result<R: DeserializeOwned>(&self) -> Result<Option<R>, HandlerError> {
        let own = self.own.as_ref();
        own.map(|bytes| read(&self.step, bytes)).transpose()
    }
}

fn read<R: DeserializeOwned>(step: &str, bytes: &[u8]) -> Result<R, HandlerError> {
    let bytes = match bytes {
        [] => b"null",
        bytes => bytes,
    };
    serde_json::from_slice(bytes).map_err(|error| {
        HandlerError::definite(format!(
            "the result of step {step:?} cannot be read: {error}"
        ))
    })
}
