//! Extracts the steps and their expected output from a guide page.

use std::collections::HashMap;

/// An action of the reader in a terminal, and the output that the page shows for it.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Step {
    /// The terminal's name. Empty for the main shell, which runs the commands that exit.
    pub(crate) terminal: String,
    pub(crate) action: Action,
    pub(crate) shows: Vec<String>,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Action {
    Run(String),
    /// Ctrl-C.
    Interrupt,
    /// Saves a file in the shell's working directory.
    Save {
        name: String,
        text: String,
    },
}

/// Extracts the steps of a page from its code blocks. In a `console` block, the second word of the
/// info string names the terminal. In any other block, it names a file to save.
pub(crate) fn steps(page: &str) -> Vec<Step> {
    let mut steps = Vec::new();
    for block in page.split("\n```").skip(1).step_by(2) {
        let (heading, text) = block.split_once('\n').expect("a block is not empty");
        match heading.split_once(' ').unwrap_or((heading, "")) {
            ("console", terminal) => steps.extend(commands(terminal, text)),
            (_, "") => {}
            (_, name) => steps.push(Step {
                terminal: String::new(),
                action: Action::Save {
                    name: name.to_owned(),
                    text: format!("{text}\n"),
                },
                shows: Vec::new(),
            }),
        }
    }
    steps
}

fn commands(terminal: &str, block: &str) -> Vec<Step> {
    let mut steps: Vec<Step> = Vec::new();
    for line in block.lines() {
        let action = match line.strip_prefix("$ ") {
            Some(command) => Action::Run(command.to_owned()),
            None if line == "^C" => Action::Interrupt,
            None => {
                let step = steps.last_mut().expect("output follows a command");
                step.shows.push(line.to_owned());
                continue;
            }
        };
        steps.push(Step {
            terminal: terminal.to_owned(),
            action,
            shows: Vec::new(),
        });
    }
    steps
}

/// Maps the XIDs that the guide shows to the actual XIDs of this run.
#[derive(Clone, Debug, Default)]
pub(crate) struct Xids(HashMap<String, String>);

impl Xids {
    /// Replaces the guide's XIDs in a command with those of this run.
    pub(crate) fn translate(&self, command: &str) -> String {
        self.0
            .iter()
            .fold(command.to_owned(), |command, (shown, real)| {
                command.replace(shown, real)
            })
    }

    /// Whether `output` contains these lines, ignoring spacing. XIDs and durations may differ, and
    /// new XIDs are added to the map. An ellipsis matches output that the page leaves out.
    pub(crate) fn recognise(&mut self, lines: &[String], output: &str) -> bool {
        let (shown, output) = (lines.join(" "), words(output));
        shown
            .split('…')
            .all(|part| self.find(&words(part), &output))
    }

    fn find(&mut self, expected: &[String], output: &[String]) -> bool {
        if expected.is_empty() {
            return true;
        }
        let found = output.windows(expected.len()).find_map(|window| {
            let mut xids = self.clone();
            let alike = expected.iter().zip(window).all(|(a, b)| xids.alike(a, b));
            alike.then_some(xids)
        });
        found.map(|xids| *self = xids).is_some()
    }

    fn alike(&mut self, shown: &str, real: &str) -> bool {
        if is_xid(shown) && is_xid(real) {
            let known = self.0.entry(shown.to_owned());
            return known.or_insert_with(|| real.to_owned()) == real;
        }
        shown == real
    }
}

/// Splits a text into words without surrounding punctuation. Every duration becomes the same word.
fn words(text: &str) -> Vec<String> {
    let mut words: Vec<String> = Vec::new();
    for word in text.split_whitespace() {
        let word = word.trim_matches(['.', ',', ':', ';', '(', ')']);
        let is_time = matches!(word, "ms" | "s" | "min")
            && words.last().is_some_and(|last| last.parse::<f64>().is_ok());
        if is_time {
            words.pop();
        }
        words.push(if is_time { "(time)" } else { word }.to_owned());
    }
    words
}

fn is_xid(word: &str) -> bool {
    word.len() == 16 && word.bytes().all(|b| b.is_ascii_hexdigit())
}

#[test]
fn output_matching_ignores_only_xids_times_and_spacing() {
    let lines = |text: &str| vec![text.to_owned()];
    let mut xids = Xids::default();
    let list = lines("01c4095368400000  committed  213 ms  2");
    assert!(xids.recognise(&list, " xid\n 01c4095368400aaa  committed   3 s  2 \n"));
    assert_eq!(
        xids.translate("tx why 01c4095368400000"),
        "tx why 01c4095368400aaa"
    );
    for other in [
        "01c4095368400bbb  committed  213 ms  2",
        "01c4095368400aaa  committed  213 ms  1",
        "01c4095368400aaa  active  213 ms  2",
        "",
    ] {
        assert!(!xids.recognise(&list, other), "{other}");
    }
    assert!(!xids.recognise(&lines("ann has 70 euros"), "ann has 100 euros"));
    assert!(xids.recognise(&lines("ann has … euros"), "ann has 100 euros"));
    assert!(!xids.recognise(&lines("ann has … euros"), "ann has no account"));
}
