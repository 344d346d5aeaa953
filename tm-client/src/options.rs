//! Options for beginning a transaction.

use std::{borrow::Cow, time::Duration};

use crate::{Error, limits};

/// The name and timeout of a new transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use]
pub struct Options {
    name: Cow<'static, str>,
    timeout: Duration,
}

impl Options {
    /// Creates options with this name and the default timeout ([`limits::DEFAULT_TIMEOUT`]). The
    /// name appears in lists and logs. It should identify the operation, such as `place-order`, not
    /// the customer or record.
    pub fn new(name: impl Into<Cow<'static, str>>) -> Self {
        Self {
            name: name.into(),
            timeout: limits::DEFAULT_TIMEOUT,
        }
    }

    /// Sets how long the transaction may stay undecided before the coordinator rolls it back. Must
    /// be between [`limits::MIN_TIMEOUT`] and [`limits::MAX_TIMEOUT`].
    pub fn timeout(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }

    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    /// Returns the validated timeout in its wire form.
    pub(crate) fn checked_timeout_ms(&self) -> Result<u32, Error> {
        check_name("the transaction's name", &self.name)?;
        let allowed = limits::MIN_TIMEOUT..=limits::MAX_TIMEOUT;
        let fits = allowed.contains(&self.timeout);
        fits.then(|| u32::try_from(self.timeout.as_millis()).ok())
            .flatten()
            .ok_or_else(|| Error::InvalidOption {
                option: "the transaction's timeout",
                problem: format!(
                    "{:?} is not between {:?} and {:?}",
                    self.timeout,
                    limits::MIN_TIMEOUT,
                    limits::MAX_TIMEOUT
                ),
            })
    }

    pub(crate) fn timeout_duration(&self) -> Duration {
        self.timeout
    }
}

pub(crate) fn check_name(option: &'static str, name: &str) -> Result<(), Error> {
    let problem = if name.is_empty() {
        "is empty; use a descriptive name".to_owned()
    } else if name.len() > limits::MAX_NAME_BYTES {
        format!(
            "has {} bytes, at most {} are allowed",
            name.len(),
            limits::MAX_NAME_BYTES
        )
    } else if name.chars().any(char::is_control) {
        "contains control characters; use plain text".to_owned()
    } else {
        return Ok(());
    };
    Err(Error::InvalidOption { option, problem })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_names_and_timeouts_are_refused() {
        assert_eq!(
            Options::new("n").checked_timeout_ms().expect("default"),
            60_000
        );
        let cases = [
            (Options::new(""), "is empty"),
            (Options::new("x".repeat(129)), "129 bytes, at most 128"),
            (Options::new("a\nb"), "control characters"),
            (
                Options::new("n").timeout(Duration::ZERO),
                "0ns is not between",
            ),
            (
                Options::new("n").timeout(Duration::MAX),
                "is not between 1ms and 86400s",
            ),
        ];
        for (options, expected) in cases {
            let error = options.checked_timeout_ms().expect_err("out of bounds");
            assert!(error.to_string().contains(expected), "{error}");
        }
    }
}
