//! The contract with clients in other languages: `.proto` files declare all protobuf messages.
//!
//! They are the only source. The types of a crate are generated from its `.proto` files, into
//! `src/proto.rs`. These files are checked in, so that a build needs no generator.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::{env, fs};

use prost_build::Module;
use protox::prost_reflect::prost_types::field_descriptor_proto::Label;
use protox::prost_reflect::prost_types::{FileDescriptorProto, FileDescriptorSet};
use protox::prost_reflect::{
    DescriptorPool, EnumDescriptor, EnumValueDescriptor, FieldDescriptor, Kind, MessageDescriptor,
};

/// Generates the types again.
const COMMAND: &str = "WRITE_MESSAGES=1 cargo test --workspace --test contract";

/// These fields are always written, also with their default value. The language of the `.proto` files
/// has no word for that.
const REQUIRED_FIELDS: [(&str, &str); 3] =
    [("MissingEntries", "bytes_max"), ("Missing", "refused"), ("SessionRefused", "refused")];

/// Where fields of type `bytes` are `Bytes`, which are cloned without a copy. Elsewhere they are `Vec<u8>`.
const SHARED_BYTES: [&str; 5] = [
    ".inkfast.archive",
    ".inkfast.batch",
    ".inkfast.bookie.LedgerRow",
    ".inkfast.catalog",
    ".inkfast.metastore",
];

#[test]
fn messages_are_generated_from_the_proto_files() {
    let generated = generate();
    assert!(generated.len() > 5, "the .proto files were not found");
    for (folder, types) in generated {
        let path = root().join(folder.to_string()).join("src/proto.rs");
        if env::var_os("WRITE_MESSAGES").is_some() {
            fs::write(&path, &types).unwrap();
        }
        let is_current = fs::read_to_string(&path).is_ok_and(|found| found == types);
        assert!(is_current, "{} is out of date: run `{COMMAND}`", path.display());
    }
}

/// Returns the types of all messages, by the folder of their crate.
fn generate() -> HashMap<Module, String> {
    let FileDescriptorSet { file: mut files } = compile(&root()).file_descriptor_set();
    for message in files.iter_mut().flat_map(|file| &mut file.message_type) {
        let name = message.name().to_owned();
        for field in &mut message.field {
            if REQUIRED_FIELDS.contains(&(&name, field.name())) {
                field.set_label(Label::Required);
                (field.proto3_optional, field.oneof_index) = (None, None);
            }
        }
    }
    // Google's files are outside of a crate, and have no types of their own: `Empty` is `()`.
    let folder = |file: &FileDescriptorProto| file.name().split("/src/").next().map(str::to_owned);
    let files = files.into_iter().map(|file| (Module::from_parts(folder(&file)), file));
    let mut config = prost_build::Config::new();
    config.btree_map(["."]).bytes(SHARED_BYTES);
    config.generate(files.collect()).unwrap()
}

/// `tests/releases/proto` has the `.proto` files of the latest release, which cover all earlier ones.
///
/// Suppose that one release has a field 4, and the next one reserves that number instead. The copy then no longer has
/// the field, but its number must stay reserved. `scripts/release` replaces the copy only after this test has passed.
#[test]
fn released_messages_keep_their_fields() {
    let current = compile(&root()).descriptor_pool();
    let released = compile(&root().join("tests/releases/proto")).descriptor_pool();
    let mut field_count = 0;
    for message in messages(&released) {
        // The name of a message is not sent.
        let name = message.full_name().replace("OpenTail", "OpenPush");
        let kept = current.get_message_by_name(&name).unwrap_or_else(|| panic!("no {name}"));
        assert_keeps_fields(&message, &kept);
        field_count += message.fields().len();
    }
    for values in released.all_enums() {
        let name = values.full_name();
        let kept = current.get_enum_by_name(name).unwrap_or_else(|| panic!("no {name}"));
        assert_keeps_values(&values, &kept);
    }
    assert!(field_count > 100, "the released messages were not found");
}

fn assert_keeps_fields(released: &MessageDescriptor, current: &MessageDescriptor) {
    let name = released.full_name();
    let is_reserved = |number| current.reserved_ranges().any(|range| range.contains(&number));
    for field in released.fields() {
        if !is_reserved(field.number()) {
            let kept = current.get_field(field.number()).map(|field| declaration(&field));
            assert_eq!(kept, Some(declaration(&field)), "{name}: a number is for one field");
        }
    }
    for number in released.reserved_ranges().flatten() {
        assert!(is_reserved(number), "{name}: the number {number} must stay reserved");
    }
}

fn assert_keeps_values(released: &EnumDescriptor, current: &EnumDescriptor) {
    let name = released.full_name();
    let is_reserved = |number| current.reserved_ranges().any(|range| range.contains(&number));
    for value in released.values() {
        if !is_reserved(value.number()) {
            let kept = current.get_value(value.number());
            let kept_name = kept.as_ref().map(EnumValueDescriptor::name);
            assert_eq!(kept_name, Some(value.name()), "{name}: a number is for one value");
        }
    }
    for number in released.reserved_ranges().flatten() {
        assert!(is_reserved(number), "{name}: the number {number} must stay reserved");
    }
}

fn compile(root: &Path) -> protox::Compiler {
    let mut compiler = protox::Compiler::new([root]).unwrap();
    compiler.include_source_info(true).include_imports(true);
    compiler.open_files(files(root)).unwrap_or_else(|error| panic!("{error:?}"));
    compiler
}

/// Returns the messages that our files declare.
fn messages(pool: &DescriptorPool) -> impl Iterator<Item = MessageDescriptor> {
    let is_google = |message: &MessageDescriptor| message.package_name() == "google.protobuf";
    pool.all_messages().filter(move |message| !message.is_map_entry() && !is_google(message))
}

fn declaration(field: &FieldDescriptor) -> String {
    let name = field.name();
    let tag = field.number();
    let kind = kind_name(&field.kind());
    if let Kind::Message(entry) = field.kind()
        && field.is_map()
    {
        let key = kind_name(&entry.map_entry_key_field().kind());
        let value = kind_name(&entry.map_entry_value_field().kind());
        return format!("map<{key}, {value}> {name} = {tag};");
    }
    match field.containing_oneof() {
        _ if field.is_list() => format!("repeated {kind} {name} = {tag};"),
        None => format!("{kind} {name} = {tag};"),
        // The compiler represents an optional field as a oneof with one member.
        Some(oneof) if oneof.is_synthetic() => format!("optional {kind} {name} = {tag};"),
        Some(oneof) => format!("oneof {} {{ {kind} {name} = {tag}; }}", oneof.name()),
    }
}

fn kind_name(kind: &Kind) -> String {
    match kind {
        Kind::Message(message) if message.package_name() == "google.protobuf" => {
            message.full_name().to_owned()
        }
        Kind::Message(message) => message.name().to_owned(),
        scalar => format!("{scalar:?}"),
    }
}

/// Returns all `.proto` files of the crates by their path from the root.
fn files(root: &Path) -> Vec<String> {
    let mut files = Vec::new();
    let mut folders = ["bookie", "client", "metastore"].map(|name| root.join(name)).to_vec();
    folders.retain(|folder| folder.is_dir());
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(folder).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                folders.push(path);
            } else if path.extension().is_some_and(|found| found == "proto") {
                files.push(path.strip_prefix(root).unwrap().to_str().unwrap().to_owned());
            }
        }
    }
    files.sort();
    files
}

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("tests is in the root").to_owned()
}
