//! Idempotency keys of annotated functions: a repeated request gets the first result.
//!
//! The coordinator keeps a key for minutes, and turns concurrent duplicates away. The database keeps
//! it for a week, in a row that commits with the transaction. The packages use the same ids and rows.

use std::sync::Arc;

use accede_link::{
    context,
    idempotency::{Answers, limits::MAX_IDEMPOTENCY_KEY_BYTES},
};
use accede_proto::v1::{self, claim::State, transaction_event, transaction_request};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::Value;
use sha2::{Digest as _, Sha256};
use uuid::Uuid;

use crate::{Error, GlobalTransaction, limits::MAX_RESULT_BYTES};

/// The key of one call of a function.
pub(crate) struct Key {
    /// The transaction's name.
    name: &'static str,
    id: Uuid,
    /// A digest of the request, which tells a retry from another request.
    content: u64,
    answers: Arc<dyn Answers>,
}

impl std::fmt::Debug for Key {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Key").field(&self.id).finish()
    }
}

/// A row of `accede_answer`.
#[derive(Deserialize)]
struct Stored {
    content: String,
    result: Box<serde_json::value::RawValue>,
}

impl Key {
    /// Returns `None` if `key` is `None`.
    pub(crate) fn new(
        name: &'static str,
        key: &(impl Serialize + ?Sized),
        request: &(impl Serialize + ?Sized),
        answers: Arc<dyn Answers>,
    ) -> Result<Option<Self>, Error> {
        let key = match serde_json::to_value(key) {
            Ok(Value::Null) => return Ok(None),
            Ok(Value::String(key)) => key,
            Ok(Value::Number(key)) => key.to_string(),
            _ => String::new(),
        };
        if !(1..=MAX_IDEMPOTENCY_KEY_BYTES).contains(&key.len()) {
            return Err(Error::InvalidKey { name });
        }
        let mut request = serde_json::to_value(request).map_err(|error| Error::InvalidOption {
            option: "the request of a transaction with a key",
            problem: format!("cannot be written as JSON: {error}"),
        })?;
        request.sort_all_objects();
        Ok(Some(Self {
            name,
            id: Uuid::from_bytes(digest(&format!("accede-key\0{name}\0{key}"))),
            content: u64::from_be_bytes(digest(&request.to_string())),
            answers,
        }))
    }

    /// Returns the result of an earlier request with this key. `own` is the transaction, unless the
    /// function has joined its caller's.
    pub(crate) async fn find(
        &self,
        own: Option<&GlobalTransaction>,
    ) -> Result<Option<Vec<u8>>, Error> {
        let name = self.name;
        if let Some(transaction) = own {
            let claim = transaction.claim(self.id.to_string(), self.content).await?;
            match claim.state() {
                State::Fresh => {}
                State::Done => return Ok(Some(claim.result.into())),
                State::OtherContent => return Err(Error::KeyReused { name }),
                State::Running | State::Unspecified => return Err(Error::InProgress { name }),
            }
        }
        let stored = self.answers.look_up(self.id).await;
        let Some(stored) = stored.map_err(|reason| self.unusable(reason))? else {
            return Ok(None);
        };
        let stored: Stored = serde_json::from_slice(&stored)
            .map_err(|error| self.unusable(format!("its stored row is damaged: {error}")))?;
        if stored.content != self.content.to_string() {
            return Err(Error::KeyReused { name });
        }
        Ok(Some(stored.result.get().into()))
    }

    /// Stores a result from [`Json::write`] in a branch of the task's transaction.
    pub(crate) async fn store(&self, result: &[u8]) -> Result<(), Error> {
        // The branch's commit would otherwise pass for the retry of an ignored conflict.
        context::current().inspect(context::TransactionContext::settle_conflict);
        let start = format!(r#"{{"content":"{}","result":"#, self.content);
        let row = [start.as_bytes(), result, b"}"].concat();
        match self.answers.store(self.id, row).await {
            Ok(true) => Ok(()),
            Ok(false) => Err(Error::InProgress { name: self.name }),
            Err(reason) => Err(self.unusable(reason)),
        }
    }

    fn unusable(&self, reason: String) -> Error {
        let name = self.name;
        Error::KeyFailed { name, reason }
    }
}

/// The first bytes of a text's SHA-256.
fn digest<const BYTES: usize>(text: &str) -> [u8; BYTES] {
    let digest = Sha256::digest(text);
    std::array::from_fn(|position| digest[position])
}

/// Converts the result of a function that has a key.
#[derive(Debug)]
pub(crate) struct Json<T> {
    /// The transaction's name.
    name: &'static str,
    encode: fn(&T) -> serde_json::Result<Vec<u8>>,
    decode: fn(&[u8]) -> serde_json::Result<T>,
}

impl<T> Json<T> {
    pub(crate) fn new(name: &'static str) -> Self
    where
        T: Serialize + DeserializeOwned,
    {
        Self {
            name,
            encode: serde_json::to_vec,
            decode: |json| serde_json::from_slice(json),
        }
    }

    pub(crate) fn read(&self, result: &[u8]) -> Result<T, Error> {
        (self.decode)(result).map_err(|error| Error::KeyFailed {
            name: self.name,
            reason: format!(
                "it has committed before, but its result does not fit the function's type \
                 ({error}); keep that type compatible for a week"
            ),
        })
    }

    /// Encodes the result for duplicate requests. Fails if it is too large or cannot be decoded.
    pub(crate) fn write(&self, result: &T) -> Result<Vec<u8>, Error> {
        let json = (self.encode)(result).and_then(|json| (self.decode)(&json).map(|_| json));
        let reason = match json {
            Ok(json) if json.len() <= MAX_RESULT_BYTES => return Ok(json),
            Ok(json) => format!(
                "its result has {} bytes, but at most {MAX_RESULT_BYTES} can be stored; return less",
                json.len()
            ),
            Err(error) => format!("its result does not survive JSON: {error}"),
        };
        let name = self.name;
        Err(Error::KeyFailed { name, reason })
    }
}

impl GlobalTransaction {
    /// Claims an idempotency key at the coordinator.
    pub(crate) async fn claim(&self, key: String, content: u64) -> Result<v1::Claim, Error> {
        let xid = self.xid().as_u64();
        let ask = transaction_request::Body::ClaimKey(v1::ClaimKey { xid, key, content });
        let read = |answer| match answer {
            transaction_event::Body::Claim(claim) => Some(claim),
            _ => None,
        };
        let inner = &self.client().inner;
        let claim = inner.request(ask, inner.timeouts.begin, read).await;
        claim.map_err(|failed| failed.into_error("claim a key".to_owned()))
    }
}
