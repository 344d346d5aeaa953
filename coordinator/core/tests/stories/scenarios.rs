//! Runs the scenarios in `coordinator/core/tests/scenarios/*.txt` and compares their recorded
//! output.
//!
//! To record them again, run `BLESS=1 cargo test -p accede-core --test stories scenarios`.

use std::{
    fmt::Write as _,
    fs,
    path::{Path, PathBuf},
};

use crate::story::World;

#[test]
fn every_scenario_matches_its_recorded_output() {
    let mut paths = scenarios();
    paths.sort();
    assert!(!paths.is_empty(), "there are no scenarios");
    let bless = std::env::var_os("BLESS").is_some();
    let mut failures = String::new();
    for path in &paths {
        let recorded = fs::read_to_string(path).expect("a scenario file is readable text");
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let blocks = blocks(&recorded);
        let actuals = run_blocks(&blocks);
        for failure in actuals
            .iter()
            .zip(&blocks)
            .filter_map(|(actual, block)| actual.differs(block))
        {
            let bless_cannot_help = failure.is_error;
            if !bless || bless_cannot_help {
                let _ = writeln!(
                    failures,
                    "coordinator/core/tests/scenarios/{name}:{}",
                    failure.text
                );
            }
        }
        if bless && actuals.iter().all(|actual| actual.error.is_none()) {
            let text = rerecord(&blocks, &actuals);
            if text != recorded {
                fs::write(path, text).expect("a scenario can be written");
            }
        }
    }
    assert!(
        failures.is_empty(),
        "scenarios differ from their recorded output (./dev bless records them again):\n\n{failures}"
    );
}

fn scenarios() -> Vec<PathBuf> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/scenarios");
    let files = fs::read_dir(folder).expect("there is a folder of scenarios");
    let paths = files.map(|file| file.expect("the folder can be read").path());
    paths
        .filter(|path| path.extension().is_some_and(|e| e == "txt"))
        .collect()
}

/// A scenario line and the output recorded below it.
struct Block<'a> {
    /// The line number, starting at 1.
    number: usize,
    line: &'a str,
    recorded: Vec<&'a str>,
}

/// The output or error that a line produced in this run.
#[derive(Default)]
struct Actual {
    recorded: Vec<String>,
    error: Option<String>,
}

struct Failure {
    text: String,
    is_error: bool,
}

fn blocks(text: &str) -> Vec<Block<'_>> {
    let mut blocks: Vec<Block<'_>> = Vec::new();
    for (i, line) in text.lines().enumerate() {
        match (line.strip_prefix("  "), blocks.last_mut()) {
            (Some(recorded), Some(block)) => block.recorded.push(recorded),
            _ => blocks.push(Block {
                number: i + 1,
                line,
                recorded: Vec::new(),
            }),
        }
    }
    blocks
}

/// Runs a scenario up to its first error. After every step, it checks that both a snapshot round
/// trip and a log replay reproduce the state, so that a restart would change nothing.
fn run_blocks(blocks: &[Block<'_>]) -> Vec<Actual> {
    let mut world = World::new();
    let mut actuals = Vec::new();
    for block in blocks {
        let mut actual = Actual::default();
        if !block.line.is_empty() && !block.line.starts_with('#') {
            match step(&mut world, block.line) {
                Ok(recorded) => actual.recorded = recorded,
                Err(error) => actual.error = Some(error),
            }
        }
        let stop = actual.error.is_some();
        actuals.push(actual);
        if stop {
            break;
        }
    }
    actuals
}

fn step(world: &mut World, line: &str) -> Result<Vec<String>, String> {
    let output = world.execute(line)?;
    if world.restored()?.to_snapshot() != world.state.to_snapshot() {
        return Err("the snapshot holds something else than the state".into());
    }
    if world.replayed().to_snapshot() != world.state.to_snapshot() {
        return Err("the log read again makes another state".into());
    }
    Ok(world.recorded(&output))
}

impl Actual {
    fn differs(&self, block: &Block<'_>) -> Option<Failure> {
        let mut text = format!("{}: {}\n", block.number, block.line);
        if let Some(error) = &self.error {
            let _ = writeln!(text, "  error: {error}");
            return Some(Failure {
                text,
                is_error: true,
            });
        }
        if self.recorded == block.recorded {
            return None;
        }
        for line in &block.recorded {
            let mark = if self.recorded.iter().any(|actual| actual == line) {
                ' '
            } else {
                '-'
            };
            let _ = writeln!(text, "{mark} {line}");
        }
        for line in self
            .recorded
            .iter()
            .filter(|actual| !block.recorded.contains(&actual.as_str()))
        {
            let _ = writeln!(text, "+ {line}");
        }
        Some(Failure {
            text,
            is_error: false,
        })
    }
}

fn rerecord(blocks: &[Block<'_>], actuals: &[Actual]) -> String {
    let mut text = String::new();
    for (block, actual) in blocks.iter().zip(actuals) {
        let _ = writeln!(text, "{}", block.line);
        for line in &actual.recorded {
            let _ = writeln!(text, "  {line}");
        }
    }
    text
}

#[test]
fn mismatch_report_includes_the_line_number() {
    let recorded = "# why\nbegin A\n  ok\ncommit A\n  decided to roll back\n  A has committed\n";
    let blocks = blocks(recorded);
    let actuals = run_blocks(&blocks);
    let differs = actuals
        .iter()
        .zip(&blocks)
        .filter_map(|(actual, block)| actual.differs(block));
    let failures: Vec<String> = differs.map(|failure| failure.text).collect();
    assert_eq!(
        failures,
        [
            "4: commit A\n- decided to roll back\n  A has committed\n+ decided to commit\n\
          + A is decided: commit\n"
        ]
    );
}

#[test]
fn invalid_scenario_line_returns_a_descriptive_error() {
    let mut world = World::new();
    for (line, why) in [
        ("dance", "\"dance\" is no verb"),
        (
            "begin A timeout 5",
            "\"5\" is not a duration such as 250ms, 2s or 10min",
        ),
        ("begin A now", "\"now\" has no sense here"),
        ("begin B by nobody", "nobody has no lease"),
        ("done A 0", "branches count from 1"),
        (
            "register A stock: apple as a-long-name",
            "the name a-long-name has more than 8 bytes",
        ),
        ("show Z", "nobody spoke of Z yet"),
    ] {
        assert_eq!(world.execute(line).expect_err(line), why);
    }
}
