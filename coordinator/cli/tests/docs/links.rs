//! Checks the links between the project's Markdown pages, with their anchors.

use std::{
    fs,
    path::{Path, PathBuf},
};

use crate::{read, root};

/// All Markdown files below `directory`, except hidden ones and build output.
fn pages(directory: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(directory).expect("readable") {
        let entry = entry.expect("readable");
        let (path, name) = (entry.path(), entry.file_name());
        if name == "target" || name.to_string_lossy().starts_with('.') {
            continue;
        }
        if entry.file_type().expect("known").is_dir() {
            found.extend(pages(&path));
        } else if path.extension().is_some_and(|extension| extension == "md") {
            found.push(path);
        }
    }
    found
}

/// The text of a page outside its code blocks.
fn prose(page: &Path) -> String {
    let text = fs::read_to_string(page).expect("readable");
    text.split("```").step_by(2).collect()
}

/// The anchors that GitHub derives from the headings of a page.
fn anchors(page: &Path) -> Vec<String> {
    let anchor = |heading: &str| {
        let title = heading.trim_start_matches('#').trim().to_lowercase();
        let kept = title.replace(|c: char| !c.is_alphanumeric() && !" -_".contains(c), "");
        kept.replace(' ', "-")
    };
    let text = prose(page);
    let headings = text.lines().filter(|line| line.starts_with('#'));
    headings.map(anchor).collect()
}

#[test]
fn no_link_is_broken() {
    let (mut checked, mut broken) = (0, Vec::new());
    for page in pages(&root()) {
        for rest in prose(&page).split("](").skip(1) {
            let link = rest.split(')').next().unwrap_or_default();
            if link.contains("://") {
                continue;
            }
            let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
            let target = match file {
                "" => page.clone(),
                _ => page.with_file_name(file),
            };
            checked += 1;
            if !target.exists()
                || !(anchor.is_empty() || anchors(&target).iter().any(|known| known == anchor))
            {
                broken.push(format!("{}: {link}", page.display()));
            }
        }
    }
    assert!(checked > 100, "only {checked} links were found");
    assert!(broken.is_empty(), "{broken:#?}");
}

#[test]
fn the_index_lists_every_page() {
    let (docs, index) = (root().join("docs"), read("docs/README.md"));
    for page in pages(&docs) {
        let name = page.strip_prefix(&docs).expect("in docs").display();
        let listed = page.ends_with("README.md") || index.contains(&format!("]({name})"));
        assert!(listed, "docs/README.md does not list {name}");
    }
}
