//! Checks that links, and the pages, messages and tests that files name, exist.

use std::fs;
use std::path::{Path, PathBuf};

#[test]
fn every_relative_link_resolves() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
    let mut checked = 0;
    let mut problems = Vec::new();
    for page in files(root).into_iter().filter(|it| is_page(it)) {
        let text = fs::read_to_string(&page).unwrap();
        for link in relative_links(&text) {
            checked += 1;
            if !resolves(&page, link) {
                problems.push(format!("{}: {link}", page.strip_prefix(root).unwrap().display()));
            }
        }
    }
    assert!(checked > 50, "the links were not found");
    assert!(problems.is_empty(), "broken links:\n{}", problems.join("\n"));
}

#[test]
fn every_page_that_code_or_configuration_names_exists() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
    let manual = ["bookie/docs", "client/docs"].map(|it| files(&root.join(it))).concat();
    let headings =
        Vec::from_iter(manual.iter().flat_map(fs::read_to_string).flat_map(|it| anchors(&it)));
    let mut named = 0;
    for (file, text) in sources(root).filter(|it| !it.0.ends_with("links.rs")) {
        let words = text.split(|c: char| !c.is_alphanumeric() && !"/._-".contains(c));
        for word in words.map(|it| it.trim_end_matches('.')) {
            if let Some(at) = ["bookie/docs/", "client/docs/", "metastore/docs/"]
                .iter()
                .find_map(|it| word.find(it))
            {
                named += 1;
                assert!(root.join(&word[at..]).exists(), "{} names {word}", file.display());
            }
        }
        for before in text.split("\\\" in the manual").collect::<Vec<_>>().split_last().unwrap().1 {
            let title = before.rsplit('"').next().unwrap();
            assert!(headings.contains(&anchor(title)), "{} names {title}", file.display());
        }
    }
    assert!(named > 20, "the names were not found");
}

#[test]
fn the_headings_of_troubleshooting_are_parts_of_messages() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
    let is_product = |file: &Path| !file.starts_with(root.join("tests"));
    let code = Vec::from_iter(sources(root).filter(|it| is_product(&it.0)).map(|it| it.1));
    let page = fs::read_to_string(root.join("bookie/docs/troubleshooting.md")).unwrap();
    let messages =
        Vec::from_iter(page.lines().filter_map(|it| it.strip_prefix("### `")?.strip_suffix('`')));
    assert!(messages.len() > 2, "the headings were not found");
    for message in messages {
        assert!(code.iter().any(|text| text.contains(message)), "no message has {message:?}");
    }
}

#[test]
fn troubleshooting_lists_exactly_the_codes_of_the_findings() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
    let code = fs::read_to_string(root.join("bookie/control/src/health/code.rs")).unwrap();
    let names = code.lines().filter_map(|line| line.split_once(" => \"")?.1.strip_suffix("\","));
    let page = fs::read_to_string(root.join("bookie/docs/troubleshooting.md")).unwrap();
    assert_same_names(first_cells(section(&page, "Codes of findings")), names);
}

#[test]
fn troubleshooting_lists_exactly_the_alerts() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
    let rules = fs::read_to_string(root.join("scripts/monitoring/alerts.yml")).unwrap();
    let names = rules.lines().filter_map(|line| line.trim().strip_prefix("- alert: "));
    let page = fs::read_to_string(root.join("bookie/docs/troubleshooting.md")).unwrap();
    assert_same_names(first_cells(section(&page, "Alerts")), names);
}

#[test]
fn every_test_that_the_page_on_timeouts_names_exists() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
    let code = Vec::from_iter(sources(root).map(|(_file, text)| text));
    let page = fs::read_to_string(root.join("scripts/timeouts.md")).unwrap();
    // The page names a test by its function, or a golden script by its file. It has no other name with underscores.
    let quoted = prose(&page).flat_map(|line| line.split('`').skip(1).step_by(2));
    let names = Vec::from_iter(quoted.filter(|name| name.contains('_') && !name.contains('.')));
    assert!(names.len() > 40, "the names were not found");

    let files = files(root);
    for name in names {
        let signature = format!("fn {name}()");
        let is_function = code.iter().any(|text| text.contains(&signature));
        let is_script = files.iter().any(|file| file.ends_with(name));
        assert!(is_function || is_script, "no test is named {name}");
    }
}

#[test]
fn links_and_headings_in_code_are_ignored() {
    let text =
        "## Roles (ACLs), `a_b`\n[a](a.md#x) `[b](b.md)` [c](https://c)\n```sh\n# [d](d.md)\n```\n";
    assert_eq!(relative_links(text), ["a.md#x"]);
    assert_eq!(anchors(text), ["roles-acls-a_b"]);
}

/// Expects that a page lists each name once, in any order, and no other.
fn assert_same_names<'a>(
    listed: impl Iterator<Item = &'a str>,
    names: impl Iterator<Item = &'a str>,
) {
    let mut listed = Vec::from_iter(listed);
    let mut names = Vec::from_iter(names);
    listed.sort_unstable();
    names.sort_unstable();
    assert!(names.len() > 20, "the names were not found");
    assert_eq!(listed, names);
}

/// Returns the text under a heading of the second level.
fn section<'a>(page: &'a str, heading: &str) -> &'a str {
    page.split("\n## ").find_map(|section| section.strip_prefix(heading)).unwrap()
}

/// Returns the quoted names in the first column of the tables.
fn first_cells(text: &str) -> impl Iterator<Item = &str> {
    text.lines().filter_map(|line| Some(line.strip_prefix("| `")?.split_once('`')?.0))
}

fn is_page(file: &Path) -> bool {
    file.extension().is_some_and(|extension| extension == "md")
}

/// Returns the text files that are neither pages nor recordings of a release. Continued lines are joined.
fn sources(root: &Path) -> impl Iterator<Item = (PathBuf, String)> {
    let is_source = |it: &PathBuf| !is_page(it) && !it.starts_with(root.join("tests/releases"));
    files(root).into_iter().filter(is_source).filter_map(|file| {
        let text = fs::read_to_string(&file).ok()?;
        Some((file, text.split("\\\n").map(str::trim_start).collect()))
    })
}

/// Returns the files under a directory, except those in hidden and build directories.
fn files(directory: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(directory).unwrap() {
        let entry = entry.unwrap();
        let (name, path) = (entry.file_name(), entry.path());
        if name == "target" || name == "node_modules" || name.to_string_lossy().starts_with('.') {
            continue;
        }
        if entry.file_type().unwrap().is_dir() {
            found.extend(files(&path));
        } else {
            found.push(path);
        }
    }
    found
}

fn resolves(page: &Path, link: &str) -> bool {
    let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
    let target = if file.is_empty() { page.to_owned() } else { page.with_file_name(file) };
    if anchor.is_empty() {
        return target.exists();
    }
    fs::read_to_string(target).is_ok_and(|text| anchors(&text).iter().any(|it| it == anchor))
}

/// Returns the targets of the inline links that are not URLs.
fn relative_links(text: &str) -> Vec<&str> {
    prose(text)
        .flat_map(|line| line.split('`').step_by(2))
        .flat_map(|part| part.split("](").skip(1))
        .map(|rest| rest.split_once(')').map_or(rest, |(link, _)| link))
        .filter(|link| !link.contains("://"))
        .collect()
}

/// Returns the anchor of a heading, as GitHub derives it.
fn anchor(heading: &str) -> String {
    let title = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
    title.chars().filter(|c| c.is_alphanumeric() || matches!(c, '-' | '_')).collect()
}

fn anchors(text: &str) -> Vec<String> {
    prose(text).filter(|line| line.starts_with('#')).map(anchor).collect()
}

/// Returns the lines outside fenced code blocks.
fn prose(text: &str) -> impl Iterator<Item = &str> {
    let mut is_code = false;
    text.lines().filter(move |line| {
        let is_fence = line.trim_start().starts_with("```");
        is_code ^= is_fence;
        !is_fence && !is_code
    })
}
