//! Parses the command line.

/// The usage text, printed for `--help` and after a usage error.
pub const USAGE: &str = "\
usage: accede-sim --seeds N [--from S] [--json]    run seeds S to S+N-1 (S defaults to 0)
       accede-sim --seed N                         replay one run and print its trace
       accede-sim --planted [--json]               find the planted bugs (feature planted-bugs)
Exit code: 0 no violation (with --planted: all bugs found), 1 otherwise, 2 usage error.";

/// The parsed command line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Arguments {
    /// Run a range of seeds.
    Seeds {
        /// The first seed.
        from: u64,
        /// The number of seeds.
        count: u64,
        /// Whether to print the result as one line of JSON.
        json: bool,
    },
    /// Run one seed and print its trace.
    Seed(u64),
    /// Check that the simulation finds each deliberately planted bug.
    Planted {
        /// Whether to print the result as one line of JSON.
        json: bool,
    },
    /// Print the usage.
    Help,
}

impl Arguments {
    /// Parses the arguments, excluding the program name.
    ///
    /// # Errors
    /// Returns a message that describes the usage error.
    pub fn read(arguments: impl IntoIterator<Item = String>) -> Result<Self, String> {
        let (mut seeds, mut from, mut seed) = (None, None, None);
        let (mut json, mut planted) = (false, false);
        let mut arguments = arguments.into_iter();
        while let Some(argument) = arguments.next() {
            match argument.as_str() {
                "--seeds" => seeds = Some(number(&argument, arguments.next())?),
                "--from" => from = Some(number(&argument, arguments.next())?),
                "--seed" => seed = Some(number(&argument, arguments.next())?),
                "--json" => json = true,
                "--planted" => planted = true,
                "--help" | "-h" => return Ok(Self::Help),
                _ => return Err(format!("unknown argument {argument:?}")),
            }
        }
        match (seeds, seed, planted) {
            (Some(0), ..) => Err("--seeds must be at least 1".to_owned()),
            (Some(count), None, false) => {
                let from = from.unwrap_or(0);
                from.checked_add(count)
                    .ok_or("--from plus --seeds overflows 64 bits")?;
                Ok(Self::Seeds { from, count, json })
            }
            (None, Some(_), false) if json => Err("--seed prints a trace, not JSON".to_owned()),
            (None, Some(seed), false) if from.is_none() => Ok(Self::Seed(seed)),
            (None, None, true) if from.is_none() => Ok(Self::Planted { json }),
            (None, None, false) => {
                Err("one of --seeds, --seed or --planted is required".to_owned())
            }
            _ => Err("these arguments cannot be combined".to_owned()),
        }
    }
}

fn number(name: &str, value: Option<String>) -> Result<u64, String> {
    let value = value.ok_or_else(|| format!("{name} needs a number"))?;
    value
        .parse()
        .map_err(|_| format!("{name} needs a number, not {value:?}"))
}
