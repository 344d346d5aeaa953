//! Replays the stored corpus and seeded mutations of it, without a fuzzer.

use std::{
    fs,
    panic::{AssertUnwindSafe, catch_unwind},
    path::{Path, PathBuf},
};

use accede_fuzz_replay::{Random, TARGETS, Target};

/// The number of mutated inputs per target, with seeds starting at 0.
const MUTATIONS: u64 = 10_000;
/// The memory that a fuzz target may use per input byte. The worst case is an encoded list of empty
/// items, each of which is far larger once decoded.
const MEMORY_PER_BYTE: u64 = 256;
/// The maximum total size of the stored corpus.
const CORPUS_BYTES: usize = 300_000;

fn corpus(target: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("libfuzzer/corpus")
        .join(target)
}

/// Reads a target's stored corpus, sorted by file name.
fn stored_inputs(target: &str) -> Vec<(String, Vec<u8>)> {
    let mut found: Vec<_> = fs::read_dir(corpus(target))
        .unwrap_or_else(|error| panic!("the corpus of {target}: {error}"))
        .map(|file| {
            let path = file.expect("the folder can be read").path();
            let name = path
                .file_name()
                .expect("files have names")
                .to_string_lossy()
                .into_owned();
            (name, fs::read(path).expect("a listed file exists"))
        })
        .collect();
    found.sort();
    assert!(!found.is_empty(), "nothing is kept for {target}");
    found
}

/// Runs one input. If it fails, saves it to a file that `./dev fuzz` can replay.
fn run(target: &Target, name: &str, input: &[u8]) {
    let check = || allocation_counter::measure(|| (target.check)(input));
    let Ok(taken) = catch_unwind(AssertUnwindSafe(check)) else {
        let file = std::env::temp_dir().join(format!("accede-{}-{name}", target.name));
        fs::write(&file, input).expect("the input can be kept");
        panic!(
            "target {0}, input {name}, see above; ./dev fuzz {0} {1} repeats it",
            target.name,
            file.display()
        );
    };
    let allowed = target.memory + MEMORY_PER_BYTE * input.len() as u64;
    assert!(
        taken.bytes_max <= allowed,
        "target {}, input {name}: {} bytes at once, {allowed} allowed",
        target.name,
        taken.bytes_max
    );
}

fn replay(name: &str) {
    replay_with(name, MUTATIONS);
}

fn replay_with(name: &str, mutations: u64) {
    let target = TARGETS
        .iter()
        .find(|target| target.name == name)
        .expect("the target is in the table");
    let stored_inputs = stored_inputs(name);
    for (name, input) in &stored_inputs {
        run(target, name, input);
    }
    for seed in 0..mutations {
        let mut random = Random::new(seed);
        let one = &stored_inputs[random.below(stored_inputs.len())].1;
        let other = &stored_inputs[random.below(stored_inputs.len())].1;
        let input = (target.make)(&mut random, one, other);
        run(target, &format!("seed-{seed}"), &input);
    }
}

#[test]
fn log_target_passes_corpus_and_mutations() {
    replay("log");
}

#[test]
fn snapshot_file_target_passes_corpus_and_mutations() {
    replay("snapshot-file");
}

#[test]
fn state_target_passes_corpus_and_mutations() {
    replay("state");
}

#[test]
fn batch_target_passes_corpus_and_mutations() {
    replay("batch");
}

#[test]
fn wire_target_passes_corpus_and_mutations() {
    replay("wire");
}

#[test]
fn seata_target_passes_corpus_and_mutations() {
    replay("seata");
}

#[test]
fn proxy_target_passes_corpus_and_mutations() {
    replay("proxy");
}

#[test]
fn held_target_passes_corpus_and_mutations() {
    // Each of these inputs simulates thousands of messages.
    replay_with("held", MUTATIONS / 4);
}

#[test]
fn mysql_target_passes_corpus_and_mutations() {
    replay("mysql");
}

#[test]
fn dtm_target_passes_corpus_and_mutations() {
    replay("dtm");
}

#[test]
fn stored_corpus_stays_under_its_size_limit() {
    let all = TARGETS.iter().flat_map(|target| stored_inputs(target.name));
    let bytes: usize = all.map(|(_, input)| input.len()).sum();
    assert!(bytes < CORPUS_BYTES, "{bytes} bytes");
}
