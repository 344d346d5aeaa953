//! Checks that the agent's modules import only downward, as ARCHITECTURE.md draws them.

use std::{
    fs,
    path::{Path, PathBuf},
};

/// The modules of each floor, from the lowest. `at` is the crate `accede-at`.
const FLOORS: [&[&str]; 5] = [
    &[
        "at",
        "cancel_points",
        "clock",
        "context",
        "error",
        "global_lock",
        "limits",
        "registrar",
    ],
    &["engine"],
    DATABASES,
    &["modes"],
    &["agent"],
];
const DATABASES: &[&str] = &["mariadb", "postgres", "sqlite"];
/// These may import anything, and nothing imports through them.
const DOORS: [&str; 5] = ["lib", "message", "proxied", "schema", "testkit"];

fn may_import(from: &str, to: &str) -> bool {
    let floor = |module| FLOORS.iter().position(|floor| floor.contains(&module));
    let own = floor(from).unwrap_or_else(|| panic!("{from} is on no floor"));
    let is_other_database = from != to && DATABASES.contains(&from) && DATABASES.contains(&to);
    floor(to).is_some_and(|floor| floor <= own) && !is_other_database
}

fn name_at(text: &str) -> &str {
    let end = text.find(|c: char| !c.is_alphanumeric() && c != '_');
    &text[..end.unwrap_or(text.len())]
}

/// The first name of each path in `a::b` or `{a::b, c::{d, e}}`.
fn first_names(tree: &str) -> Vec<&str> {
    if !tree.starts_with('{') {
        return vec![name_at(tree)];
    }
    let (mut names, mut depth) = (Vec::new(), 0);
    for (at, symbol) in tree.char_indices() {
        depth += i32::from(symbol == '{') - i32::from(symbol == '}');
        match (symbol, depth) {
            (_, 0) => break,
            ('{' | ',', 1) => names.push(name_at(tree[at + 1..].trim_start())),
            _ => {}
        }
    }
    names.retain(|name| !name.is_empty());
    names
}

/// The names at the crate's root that a module at this depth uses, outside its comments and tests.
fn imports(source: &str, depth: usize) -> Vec<String> {
    let code = source
        .split("#[cfg(test)]\nmod tests {")
        .next()
        .unwrap_or_default();
    let lines = code
        .lines()
        .filter(|line| !line.trim_start().starts_with("//"));
    let code = Vec::from_iter(lines).join("\n");
    // In an inline module, `super` leads one level less far.
    let code = code.replace(
        &format!("\nuse {}", "super::".repeat(depth)),
        "\nuse crate::",
    );
    let paths = code.split("crate::").skip(1);
    paths.flat_map(first_names).map(str::to_owned).collect()
}

fn sources(path: &Path) -> Vec<PathBuf> {
    if path.file_stem().is_some_and(|name| name == "tests") {
        Vec::new()
    } else if path.is_dir() {
        let entries = fs::read_dir(path).expect("a folder");
        entries
            .flat_map(|entry| sources(&entry.expect("an entry").path()))
            .collect()
    } else {
        Vec::from_iter(
            path.extension()
                .is_some_and(|it| it == "rs")
                .then(|| path.to_owned()),
        )
    }
}

#[test]
fn no_import_runs_upward_or_through_a_door() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let mut wrong = Vec::new();
    for file in sources(&root) {
        let path = file.strip_prefix(&root).expect("inside").with_extension("");
        let modules = path.iter().map(|name| name.to_str().expect("text"));
        let modules = Vec::from_iter(modules.filter(|name| *name != "mod"));
        if DOORS.contains(&modules[0]) {
            continue;
        }
        let source = fs::read_to_string(&file).expect("readable");
        let imports = imports(&source, modules.len()).into_iter();
        let upward = imports.filter(|import| !may_import(modules[0], import));
        wrong.extend(upward.map(|import| format!("{} imports {import}", path.display())));
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn every_form_of_import_is_seen() {
    let source = "// crate::a\n\nuse super::b;\nuse crate::{c::{x, y},\n    D,\n};\nfn f() { crate::e::g() }";
    assert_eq!(imports(source, 1), ["b", "c", "D", "e"]);
    for (from, to) in [
        ("engine", "postgres"),
        ("postgres", "sqlite"),
        ("agent", "Error"),
    ] {
        assert!(!may_import(from, to), "{from} imports {to}");
    }
}
