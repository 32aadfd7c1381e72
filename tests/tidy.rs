//! House rules that the compiler does not check.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use proc_macro2::{TokenStream, TokenTree};

/// Each crate with its folder, from the bottom to the top, and the crates that it may use.
const LAYERS: &[(&str, &str, MayUse)] = &[
    ("inkfast-disk", "metastore/disk", Only(&[])),
    ("inkfast-text", "metastore/text", Only(&[])),
    ("inkfast-wire", "metastore/wire", Only(&["inkfast-text"])),
    ("inkfast-protocol", "client/protocol", Only(&[])),
    ("inkfast-metastore", "metastore", Only(&["inkfast-wire"])),
    ("inkfast-metastore-testing", "metastore/testing", Only(&["inkfast-metastore"])),
    (
        "inkfast-metastore-server",
        "metastore/server",
        Only(&[
            "inkfast-disk",
            "inkfast-metastore",
            "inkfast-metastore-testing",
            "inkfast-text",
            "inkfast-wire",
        ]),
    ),
    (
        "inkfast-catalog",
        "client/catalog",
        Only(&["inkfast-metastore", "inkfast-protocol", "inkfast-text", "inkfast-wire"]),
    ),
    (
        "inkfast",
        "client",
        Only(&[
            "inkfast-catalog",
            "inkfast-metastore",
            "inkfast-protocol",
            "inkfast-text",
            "inkfast-wire",
        ]),
    ),
    (
        "inkfast-archive",
        "client/archive",
        Only(&[
            "inkfast",
            "inkfast-catalog",
            "inkfast-metastore",
            "inkfast-protocol",
            "inkfast-text",
            "inkfast-wire",
        ]),
    ),
    (
        "inkfast-control",
        "bookie/control",
        Only(&[
            "inkfast",
            "inkfast-catalog",
            "inkfast-metastore",
            "inkfast-protocol",
            "inkfast-text",
            "inkfast-wire",
        ]),
    ),
    (
        "inkfast-bookie",
        "bookie",
        Only(&[
            "inkfast",
            "inkfast-catalog",
            "inkfast-control",
            "inkfast-disk",
            "inkfast-metastore",
            "inkfast-protocol",
            "inkfast-text",
            "inkfast-wire",
        ]),
    ),
    ("inkfast-testing", "client/testing", AllBelow),
    ("inkfast-c", "client/c", Only(&["inkfast", "inkfast-archive", "inkfast-testing"])),
    ("inkfast-cli", "client/cli", AllBelow),
    ("inkfast-tests", "tests", AllBelow),
    ("inkfast-simulation", "tests/simulation", AllBelow),
];

/// The one dependency from a lower crate to a higher one. The examples in the documentation of the
/// client library run against a real cluster. Cargo allows such a cycle for dev-dependencies.
const UPWARD_DEV_DEPENDENCY: (&str, &str) = ("inkfast", "inkfast-testing");

/// The crates of the workspace that a crate may depend on.
enum MayUse {
    Only(&'static [&'static str]),
    /// Every crate that stands before it in [`LAYERS`].
    AllBelow,
}

use MayUse::{AllBelow, Only};

#[test]
fn crates_depend_one_way() {
    for (layer, (name, folder, may_use)) in LAYERS.iter().enumerate() {
        let manifest: toml::Table = read(&root().join(folder).join("Cargo.toml")).parse().unwrap();
        assert_eq!(manifest["package"]["name"].as_str(), Some(*name), "{folder}");
        for kind in ["dependencies", "dev-dependencies", "build-dependencies"] {
            let Some(table) = manifest.get(kind).and_then(toml::Value::as_table) else { continue };
            for dependency in table.keys().filter(|name| name.starts_with("inkfast")) {
                let is_allowed = match may_use {
                    Only(crates) => crates.contains(&dependency.as_str()),
                    AllBelow => LAYERS[..layer].iter().any(|(below, ..)| below == dependency),
                };
                let is_exception =
                    kind == "dev-dependencies" && UPWARD_DEV_DEPENDENCY == (name, dependency);
                assert!(is_allowed || is_exception, "{folder} must not depend on {dependency}");
            }
        }
    }
}

/// A file may use what the files of the folders above it define. Otherwise each can be read without those
/// that use it.
#[test]
fn files_import_each_other_in_no_circle() {
    let imports = imports(&sources());
    assert!(imports.len() > 100, "the imports were not found");
    let circles = circles(&imports);
    assert!(circles.is_empty(), "these files import each other: {circles:#?}");
}

#[test]
fn a_circle_is_found_wherever_a_file_names_another() {
    for (text, is_circle) in [
        ("use crate::b::{c::C};", true),
        ("fn f() { use super::b::c::C; }", true),
        ("fn f() { crate::b::c::g() }", true),
        ("struct A(Vec<crate::b::c::C>);", true),
        ("fn f() { println!(\"{}\", crate::b::c::C) }", true),
        ("use crate::b::{self, B}; fn f() { b::c::g() }", true),
        ("mod inner { use super::super::b::c::C; }", true),
        ("use crate::b::B; fn f(c: u8) {}", false),
        ("/// See [`crate::b::c::C`].\nstruct A;", false),
        ("mod tests { use crate::b::c::C; }", false),
    ] {
        let files =
            [("x/src/a.rs", text), ("x/src/b.rs", ""), ("x/src/b/c.rs", "use crate::a::A;")];
        let sources = BTreeMap::from(files.map(|(path, text)| (path.to_owned(), text.to_owned())));
        assert_eq!(!circles(&imports(&sources)).is_empty(), is_circle, "{text}");
    }
}

/// The files that each file names.
type Imports = BTreeMap<String, BTreeSet<String>>;

/// The parts of a path, such as `crate`, `log` and `Log`.
type ItemPath = Vec<String>;

/// Returns the files that each file of a crate's `src` names, other than those of the folders above it.
///
/// Tests do not count. An item that a file re-exports counts as an item of that file.
fn imports(sources: &BTreeMap<String, String>) -> Imports {
    let mut imports = Imports::new();
    for (file, text) in sources {
        let Some((folder, module)) = file.split_once("/src/") else { continue };
        let module: ItemPath = match module.trim_end_matches(".rs") {
            "lib" | "main" => Vec::new(),
            module => module.split('/').map(str::to_owned).collect(),
        };
        if module.iter().any(|name| is_test_module(name)) {
            continue;
        }
        let file_of = |module: &[String]| format!("{folder}/src/{}.rs", module.join("/"));

        let mut paths = Vec::new();
        collect_paths(text.parse().unwrap(), &module, &[], &mut paths);
        // After `use crate::log`, the path `log::view::LogView` begins at that module.
        let mut imported_modules: BTreeMap<String, ItemPath> = BTreeMap::new();
        for (scope, path) in paths {
            let target = match imported_modules.get(&path[0]) {
                Some(imported) => resolve(imported, &path[1..]),
                None => resolve(&scope, &path),
            };
            if let Some(name) = target.last()
                && sources.contains_key(&file_of(&target))
            {
                imported_modules.insert(name.clone(), target.clone());
            }

            let mut prefixes = (1..=target.len()).rev().map(|length| &target[..length]);
            if let Some(used) = prefixes.find(|prefix| sources.contains_key(&file_of(prefix)))
                && !module.starts_with(used)
            {
                imports.entry(file.clone()).or_default().insert(file_of(used));
            }
        }
    }
    imports
}

fn is_test_module(name: &str) -> bool {
    name == "tests" || name.contains("test_")
}

/// Collects each path of several parts, with the module in which it stands. `prefix` is what precedes the braces
/// of an import.
///
/// This reads tokens, because a syntax tree does not have the paths in the arguments of macros.
fn collect_paths(
    tokens: TokenStream,
    module: &[String],
    prefix: &[String],
    paths: &mut Vec<(ItemPath, ItemPath)>,
) {
    let tokens: Vec<TokenTree> = tokens.into_iter().collect();
    let mut path = ItemPath::new();
    for (index, token) in tokens.iter().enumerate() {
        let (before, after) = (&tokens[..index], &tokens[index + 1..]);
        let continues_path = before.last_chunk().is_some_and(is_path_separator);
        match token {
            TokenTree::Ident(name) => {
                if !continues_path {
                    path = prefix.to_vec();
                }
                path.push(name.to_string());
                let is_last_part =
                    !matches!(after, [_, _, TokenTree::Ident(_) | TokenTree::Group(_), ..])
                        || !after.first_chunk().is_some_and(is_path_separator);
                if is_last_part && path.len() > 1 {
                    paths.push((module.to_vec(), path.clone()));
                }
            }
            TokenTree::Group(group) => match before {
                [.., TokenTree::Ident(keyword), TokenTree::Ident(name)] if keyword == "mod" => {
                    let name = name.to_string();
                    if !is_test_module(&name) {
                        collect_paths(group.stream(), &[module, &[name]].concat(), &[], paths);
                    }
                }
                _ if continues_path => collect_paths(group.stream(), module, &path, paths),
                _ => collect_paths(group.stream(), module, &[], paths),
            },
            TokenTree::Punct(_) | TokenTree::Literal(_) => {}
        }
    }
}

fn is_path_separator(tokens: &[TokenTree; 2]) -> bool {
    tokens.iter().all(|token| matches!(token, TokenTree::Punct(punct) if punct.as_char() == ':'))
}

/// Returns the path from the crate's root for a path that stands in `module`.
fn resolve(module: &[String], path: &[String]) -> ItemPath {
    let mut target = module.to_vec();
    for part in path {
        match part.as_str() {
            "crate" => target.clear(),
            "super" => drop(target.pop()),
            "self" => {}
            _ => target.push(part.clone()),
        }
    }
    target
}

/// Returns the shortest circle through each file that is in one. Each circle begins with its first file by name.
fn circles(imports: &Imports) -> BTreeSet<Vec<&String>> {
    let mut circles = BTreeSet::new();
    for start in imports.keys() {
        let mut reached = BTreeSet::new();
        let mut chains = VecDeque::from([vec![start]]);
        while let Some(mut chain) = chains.pop_front() {
            let Some(imported) = imports.get(chain[chain.len() - 1]) else { continue };
            if imported.contains(start) {
                let first = (0..chain.len()).min_by_key(|index| chain[*index]).unwrap();
                chain.rotate_left(first);
                circles.insert(chain);
                break;
            }
            for file in imported {
                if reached.insert(file) {
                    chains.push_back([&chain[..], &[file]].concat());
                }
            }
        }
    }
    circles
}

/// The code of ledgers, which logs are built on.
const LEDGER_CODE: &[&str] = &[
    "client/src/ledger",
    "client/src/bookies",
    "client/src/placement",
    "client/protocol/src/gate",
    "client/protocol/src/reader",
    "client/protocol/src/recovery",
    "client/protocol/src/tail",
    "client/protocol/src/writer",
];

/// A ledger's metadata and its label store the log that it belongs to. Its code may pass these on, and knows no more.
#[test]
fn the_code_of_ledgers_knows_nothing_of_logs() {
    let sources = sources();
    let mut found = Vec::new();
    for prefix in LEDGER_CODE {
        let files = Vec::from_iter(sources.iter().filter(|(path, _)| path.starts_with(prefix)));
        assert!(!files.is_empty(), "{prefix} has no files");
        for (path, text) in files {
            let names = names_of_logs(text.parse().unwrap());
            found.extend(names.iter().map(|name| format!("{path}: {name}")));
        }
    }
    assert!(found.is_empty(), "move this to `log/`: {found:#?}");
}

#[test]
fn a_name_of_logs_is_found_in_code_but_not_in_text() {
    for (text, is_found) in [
        ("use inkfast_protocol::log::Fate;", true),
        ("fn f() { crate::Log::new() }", true),
        ("struct A { link: Option<Link> }", true),
        ("fn f(it: OpenSegment) {}", true),
        ("fn roll_if_full() {}", true),
        ("fn f() { warn!(log = metadata.log, \"roll its log\") }", false),
        ("/// A Log rolls.\nstruct Backlog(Option<SegmentLabel>, LinkWaits);", false),
    ] {
        assert_eq!(!names_of_logs(text.parse().unwrap()).is_empty(), is_found, "{text}");
    }
}

/// Returns the identifiers that name the module `log`, one of its types, a segment or a roll.
fn names_of_logs(tokens: TokenStream) -> Vec<String> {
    let tokens = Vec::from_iter(tokens);
    let mut found = Vec::new();
    for (at, token) in tokens.iter().enumerate() {
        match token {
            TokenTree::Group(group) => found.extend(names_of_logs(group.stream())),
            TokenTree::Ident(ident) => {
                let name = ident.to_string();
                let is_module =
                    name == "log" && tokens[at + 1..].first_chunk().is_some_and(is_path_separator);
                let is_type =
                    name == "Link" || ["Log", "Segment", "Roll"].iter().any(|it| name.contains(it));
                let is_roll =
                    name.split('_').any(|word| ["roll", "rolled", "rolling"].contains(&word));
                if name != "SegmentLabel" && (is_module || is_type || is_roll) {
                    found.push(name);
                }
            }
            TokenTree::Punct(_) | TokenTree::Literal(_) => {}
        }
    }
    found
}

#[test]
fn every_crate_has_its_layer_and_the_workspace_lints() {
    let manifest: toml::Table = read(&root().join("Cargo.toml")).parse().unwrap();
    let members = manifest["workspace"]["members"].as_array().unwrap();
    let members: Vec<_> = members.iter().map(|member| member.as_str().unwrap()).collect();
    for (_, folder, _) in LAYERS {
        assert!(members.contains(folder), "{folder} is no member of the workspace");
        let manifest: toml::Table = read(&root().join(folder).join("Cargo.toml")).parse().unwrap();
        assert_eq!(manifest["lints"]["workspace"].as_bool(), Some(true), "{folder}");
    }
    assert_eq!(members.len(), LAYERS.len(), "a crate has no layer in this test");
}

#[test]
fn every_published_crate_has_the_licence_and_a_page() {
    for (name, folder, _) in LAYERS {
        let folder = root().join(folder);
        let manifest: toml::Table = read(&folder.join("Cargo.toml")).parse().unwrap();
        let package = &manifest["package"];
        if package.get("publish").and_then(toml::Value::as_bool) == Some(false) {
            continue;
        }
        assert_eq!(read(&folder.join("LICENSE")), read(&root().join("LICENSE")), "{name}");
        let page = package.get("readme").and_then(toml::Value::as_str).unwrap_or("README.md");
        let page = read(&folder.join(page));
        assert!(
            page.starts_with(&format!("# {name}\n")),
            "{name}: the page is about another crate"
        );
        // The page is shown without the files of the repository.
        let links = page.split("](").skip(1).all(|link| link.starts_with("https://"));
        assert!(links, "{name}: the page has a relative link");
    }
}

#[test]
fn every_dependency_is_listed_once_in_the_workspace() {
    for (_, folder, _) in LAYERS {
        let manifest: toml::Table = read(&root().join(folder).join("Cargo.toml")).parse().unwrap();
        for kind in ["dependencies", "dev-dependencies"] {
            let Some(table) = manifest.get(kind) else { continue };
            for (dependency, from) in table.as_table().unwrap() {
                if (manifest["package"]["name"].as_str(), &**dependency)
                    == (Some(UPWARD_DEV_DEPENDENCY.0), UPWARD_DEV_DEPENDENCY.1)
                {
                    // The workspace has it with a version, which would have to be published first.
                    continue;
                }
                let inherited = from.get("workspace").and_then(toml::Value::as_bool);
                assert_eq!(inherited, Some(true), "{folder}: {dependency}");
            }
        }
    }
}

/// A feature that a dependency of the tests enables must not reach the binary.
#[test]
fn the_command_is_built_without_the_test_clock_and_disk() {
    let mut cargo = Command::new(env!("CARGO"));
    cargo.args(["tree", "--workspace", "--locked", "--offline", "--edges", "normal"]);
    cargo.args(["--prefix", "none", "--format", "{p} {f}"]).current_dir(root());
    let output = cargo.output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let output = String::from_utf8(output.stdout).unwrap();
    let tokio = output.lines().find(|line| line.starts_with("tokio v")).unwrap();
    assert!(!tokio.contains("test-util"), "{tokio}");
    assert!(!output.contains("test-disk"), "{output}");
}

#[test]
fn source_files_are_plain_and_finished() {
    let mut problems = Vec::new();
    for (path, text) in sources() {
        for (number, line) in (1..).zip(text.lines()) {
            let at = format!("{path}:{number}");
            if !line.is_ascii() {
                problems.push(format!("{at}: not ASCII"));
            }
            // Put together, so that this file does not break its own rule.
            if line.contains(concat!("TO", "DO")) || line.contains(concat!("FIX", "ME")) {
                problems.push(format!("{at}: unfinished"));
            }
            if line.contains(concat!("#[", "allow(")) {
                problems.push(format!("{at}: expect the lint, with a reason"));
            }
            let may_have_messages = path.ends_with("src/proto.rs") || path.contains("tests");
            if line.contains("#[prost(") && !may_have_messages {
                problems.push(format!("{at}: declare the message in a .proto file"));
            }
        }
    }
    assert!(problems.is_empty(), "{}", problems.join("\n"));
}

#[test]
fn only_the_client_reexports_items_of_another_crate() {
    for (path, text) in sources() {
        for line in text.lines().filter(|line| line.trim_start().starts_with("pub use inkfast")) {
            // Its users need no other crate of ours. These files have its public modules.
            let may_reexport =
                ["client/src/lib.rs", "client/src/ledger.rs"].contains(&path.as_str());
            assert!(may_reexport, "{path}: {line}");
        }
    }
}

/// Returns all Rust files of the project by their path from the root.
fn sources() -> BTreeMap<String, String> {
    let mut sources = BTreeMap::new();
    for folder in ["bookie", "client", "metastore", "tests"] {
        collect(&root().join(folder), &mut sources);
    }
    assert!(sources.len() > 20, "the sources were not found");
    sources
}

fn collect(folder: &Path, sources: &mut BTreeMap<String, String>) {
    for entry in fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            // The workspace in `client/slatedb` has its own, and `tests/console` has its tools.
            if !path.ends_with("target") && !path.ends_with("node_modules") {
                collect(&path, sources);
            }
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let name = path.strip_prefix(root()).unwrap().to_str().unwrap().to_owned();
            sources.insert(name, read(&path));
        }
    }
}

fn read(path: &Path) -> String {
    fs::read_to_string(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("tests is in the root").to_owned()
}
