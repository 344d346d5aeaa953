//! Parses and orders the steps of a saga or a message.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use serde::Deserialize;
use sha2::{Digest as _, Sha256};

use crate::{Error, Kind, kept::Branch};

/// Maximum number of steps in a request, which bounds the work of sorting them by dependency. The
/// coordinator has lower limits of its own.
const MAX_STEPS: usize = 1_024;

/// A step of a saga or a message. In a request's list, it comes after every step that it depends
/// on.
#[derive(Clone, Debug, PartialEq)]
pub struct Step {
    /// The branch to call.
    pub branch: Branch,
    /// The sorted indexes of the steps that must complete first.
    pub after: Vec<u16>,
}

/// A step as it appears in a request's JSON.
#[derive(Deserialize)]
pub(crate) struct Urls {
    action: Option<String>,
    compensate: Option<String>,
    /// The step's payload, in the field that older SDKs use.
    data: Option<String>,
}

/// The dependencies of each step, by step index.
pub(crate) type Orders = BTreeMap<usize, Option<BTreeSet<usize>>>;

/// Builds the steps of a request. Without explicit dependencies in `orders`, each step depends on
/// the previous step.
pub(crate) fn read(
    kind: Kind,
    urls: Vec<Urls>,
    payloads: Vec<Bytes>,
    orders: Option<&Orders>,
) -> Result<Vec<Step>, Error> {
    let (count, given) = (urls.len(), payloads.len());
    if count > MAX_STEPS {
        return Err(Error::Invalid(format!(
            "{count} steps exceed the limit of {MAX_STEPS}; split the transaction"
        )));
    }
    if given != 0 && given != count {
        return Err(Error::Invalid(format!(
            "there are {count} steps and {given} payloads; send one for each step"
        )));
    }
    let mut payloads = payloads.into_iter();
    let steps = (0_u16..).zip(urls).map(|(at, urls)| Step {
        branch: Branch {
            id: format!("{:02}", at + 1),
            forward: urls.action.unwrap_or_default(),
            backward: kind.backward().and(urls.compensate).unwrap_or_default(),
            payload: payloads
                .next()
                .or(urls.data.map(Bytes::from))
                .unwrap_or_default(),
            op: kind.forward().to_owned(),
            status: String::new(),
        },
        after: at.checked_sub(1).into_iter().collect(),
    });
    match orders {
        Some(orders) => sorted(&steps.collect::<Vec<_>>(), orders),
        None => Ok(steps.collect()),
    }
}

fn sorted(steps: &[Step], orders: &Orders) -> Result<Vec<Step>, Error> {
    let invalid = |step| {
        Error::Invalid(format!(
            "the order of step {step} (counted from 0) has a cycle, or names a step that does \
             not exist; fix the orders field"
        ))
    };
    if let Some((step, _)) = orders.range(steps.len()..).next() {
        return Err(invalid(*step));
    }
    let before = |step| orders.get(&step).into_iter().flatten().flatten();
    let mut missing: BTreeMap<usize, BTreeSet<usize>> = (0..steps.len())
        .map(|step| (step, before(step).copied().collect()))
        .collect();
    let (mut sorted, mut sorted_indexes) = (Vec::new(), vec![0; steps.len()]);
    while let Some(&first) = missing.keys().next() {
        let (&next, _) = missing
            .iter()
            .find(|(_, others)| others.is_empty())
            .ok_or_else(|| invalid(first))?;
        missing.remove(&next);
        for others in missing.values_mut() {
            others.remove(&next);
        }
        sorted_indexes[next] = sorted.len() as u16;
        let mut after: Vec<u16> = before(next).map(|step| sorted_indexes[*step]).collect();
        after.sort_unstable();
        sorted.push(Step {
            branch: steps[next].branch.clone(),
            after,
        });
    }
    Ok(sorted)
}

/// Returns a digest of the parts that is stable across versions.
pub fn digest(parts: impl IntoIterator<Item = impl AsRef<[u8]>>) -> u64 {
    let mut hash = Sha256::new();
    for part in parts {
        hash.update((part.as_ref().len() as u64).to_be_bytes());
        hash.update(part);
    }
    hash.finalize()[..8]
        .iter()
        .fold(0, |all, byte| all << 8 | u64::from(*byte))
}
