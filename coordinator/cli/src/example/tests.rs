use std::{os::unix::fs::MetadataExt as _, path::PathBuf, process::Command};

use clap::ValueEnum as _;

use super::*;

const URL: &str = "https://example.org/accede.git";

fn example(language: Language, from: &str) -> Example {
    Example {
        language,
        folder: PathBuf::from("my trips"),
        from: from.to_owned(),
        database: None,
    }
}

/// Returns the contents of all generated files and the next steps as one string.
fn everything(language: Language, from: &str) -> String {
    let project = project(&example(language, from)).expect("a project");
    let files = project.files.into_iter().map(|(_, content)| content);
    files.chain([project.next_steps]).collect()
}

fn refusal(given: &Example) -> String {
    project(given).expect_err("it is refused").to_string()
}

#[test]
fn repository_url_appears_in_each_generated_project() {
    for (language, expected) in [
        (Language::Rust, format!("accede = {{ git = \"{URL}\"")),
        (
            Language::Python,
            format!("accede @ git+{URL}#subdirectory=clients/python\n"),
        ),
        (
            Language::Node,
            r#""accede": "file:accede-source/clients/node""#.to_owned(),
        ),
        (
            Language::Node,
            format!("git clone --depth 1 {URL} accede-source\n"),
        ),
        (
            Language::Go,
            r#"accede => "./accede-source/clients/go""#.to_owned(),
        ),
        (
            Language::Java,
            "mvn -q -f accede-source/clients/java install".to_owned(),
        ),
    ] {
        let text = everything(language, URL);
        assert!(text.contains(&expected), "no {expected} in {text}");
        assert!(text.contains("cd 'my trips'"), "{text}");
        assert!(!text.contains("{{accede}}"), "{text}");
    }
}

#[test]
fn the_path_of_a_clone_is_escaped_for_each_manifest() {
    let home = tempfile::tempdir().expect("a temporary directory");
    let clone = home.path().join("a \"b\"---c");
    for (language, library, expected) in [
        (
            Language::Python,
            "clients/python",
            "/a%20%22b%22---c/clients/python\n",
        ),
        (
            Language::Node,
            "clients/node",
            r#"/a \"b\"---c/clients/node""#,
        ),
        (Language::Go, "clients/go", r#"/a \"b\"---c/clients/go""#),
        (
            Language::Java,
            "clients/java",
            r#"/a "b"-''-''-c/clients/java'"#,
        ),
        (Language::Rust, "accede", r#"/a \"b\"---c/accede","#),
    ] {
        fs::create_dir_all(clone.join(library)).expect("it can be created");
        let text = everything(language, clone.to_str().expect("UTF-8"));
        assert!(text.contains(expected), "no {expected} in {text}");
        assert!(!text.contains("git clone"), "{text}");
    }
}

#[test]
fn invalid_library_source_in_the_from_flag_is_refused() {
    for &language in Language::value_variants() {
        for (from, expected) in [
            ("git@example.org:accede.git", "ssh://git@host/path"),
            ("/", "No such file or directory"),
            ("https://example.org/\n", "control character"),
        ] {
            let refused = refusal(&example(language, from));
            assert!(refused.contains(expected), "{refused}");
        }
    }
}

#[test]
fn sqlite_is_refused_for_examples_in_languages_other_than_rust() {
    let mut given = example(Language::Go, URL);
    given.database = Some(ExampleDatabase::Sqlite);
    assert!(refusal(&given).contains("needs a database server"));
    given.database = Some(ExampleDatabase::Postgres);
    project(&given).expect("it is the default");
    assert!(everything(Language::Rust, URL).contains("sqlite://"));
}

#[test]
fn non_empty_directory_is_refused() {
    let home = tempfile::tempdir().expect("a temporary directory");
    let mut given = example(Language::Rust, URL);
    given.folder = home.path().join("a/b");
    let output = Output::new(true);
    run(&given, output).expect("it can be written");
    assert!(given.folder.join("src/bin/wallet.rs").exists());
    assert!(given.folder.join(".gitignore").exists());
    let refused = run(&given, output).expect_err("it is in use").to_string();
    assert!(refused.contains("is not empty"), "{refused}");
}

#[test]
fn run_script_is_executable_and_valid_for_a_source_with_shell_syntax() {
    let home = tempfile::tempdir().expect("a temporary directory");
    for language in [
        Language::Python,
        Language::Node,
        Language::Go,
        Language::Java,
    ] {
        let mut given = example(language, "https://example.org/it's (here).git");
        given.folder = home.path().join(format!("{language:?}"));
        run(&given, Output::new(true)).expect("it can be written");
        let mode = |name| fs::metadata(given.folder.join(name)).expect(name).mode() & 0o100;
        assert_eq!((mode("run"), mode("wallet.sql")), (0o100, 0));
        let mut check = Command::new("sh");
        let checked = check.arg("-n").arg(given.folder.join("run")).status();
        assert!(checked.expect("a shell").success(), "{language:?}");
    }
}
