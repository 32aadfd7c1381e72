//! House rules that the compiler does not check.
#![expect(clippy::unwrap_used, clippy::expect_used, reason = "a test")]

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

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
    let sources = sources();
    let mut imports: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for (path, text) in &sources {
        let Some((folder, module)) = path.split_once("/src/") else { continue };
        let is_test =
            module.split(['/', '.']).any(|part| part == "tests" || part.contains("test_"));
        if is_test {
            continue;
        }
        let module: Vec<_> = module.trim_end_matches(".rs").split('/').collect();
        let module = if matches!(module[..], ["lib" | "main"]) { Vec::new() } else { module };
        let file_of = |module: &[String]| {
            let lengths = (1..=module.len()).rev();
            let mut files =
                lengths.map(|end| format!("{folder}/src/{}.rs", module[..end].join("/")));
            files.find(|file| sources.contains_key(file))
        };
        for item in syn::parse_file(text).unwrap().items {
            let syn::Item::Use(import) = item else { continue };
            for used in used_paths(&import.tree) {
                let own = module.iter().map(|part| (*part).to_owned());
                let mut target: Vec<String> = match used[0].as_str() {
                    "crate" => Vec::new(),
                    _ => own.collect(),
                };
                let ups = used.iter().filter(|part| *part == "super").count();
                target.truncate(target.len().saturating_sub(ups));
                let is_name = |part: &&String| !matches!(part.as_str(), "crate" | "super" | "self");
                target.extend(used.iter().filter(is_name).cloned());
                let Some(file) = file_of(&target) else { continue };
                if !path.starts_with(file.trim_end_matches(".rs")) {
                    imports.entry(path.clone()).or_default().insert(file);
                }
            }
        }
    }
    assert!(imports.len() > 100, "the imports were not found");
    // What is left once all files are taken off that import none of the rest is in or above a circle.
    while let Some(free) = imports
        .keys()
        .find(|path| imports[*path].iter().all(|imported| !imports.contains_key(imported)))
    {
        let free = free.clone();
        imports.remove(&free);
    }
    let left = imports.clone();
    imports.values_mut().for_each(|imported| imported.retain(|file| left.contains_key(file)));
    assert!(imports.is_empty(), "these files are in a circle, or use one: {imports:#?}");
}

/// Returns the paths that an import names.
fn used_paths(tree: &syn::UseTree) -> Vec<Vec<String>> {
    match tree {
        syn::UseTree::Path(path) => {
            let mut paths = used_paths(&path.tree);
            paths.iter_mut().for_each(|rest| rest.insert(0, path.ident.to_string()));
            paths
        }
        syn::UseTree::Group(group) => group.items.iter().flat_map(used_paths).collect(),
        syn::UseTree::Name(name) => vec![vec![name.ident.to_string()]],
        syn::UseTree::Rename(name) => vec![vec![name.ident.to_string()]],
        syn::UseTree::Glob(_) => vec![Vec::new()],
    }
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
            // Its users need no other crate of ours.
            assert!(path == "client/src/lib.rs", "{path}: {line}");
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
