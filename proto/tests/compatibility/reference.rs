//! Generates the admin API reference from the descriptors and their comments.

use std::collections::{BTreeMap, BTreeSet};

use prost::Message;
use prost_types::field_descriptor_proto::Label;
use prost_types::{
    DescriptorProto, EnumDescriptorProto, FieldDescriptorProto, FileDescriptorProto,
    FileDescriptorSet,
};

// Field numbers of descriptor.proto, which make up the path of a comment.
const FILE_MESSAGE: i32 = 4;
const FILE_ENUM: i32 = 5;
const FILE_SERVICE: i32 = 6;
const FILE_SYNTAX: i32 = 12;
const NESTED_MESSAGE: i32 = 3;
/// A message's field, an enum's value or a service's method.
const MEMBER: i32 = 2;

/// The packages whose first service is for clients. Their other services are for members.
const PUBLIC_PACKAGES: [&str; 7] =
    ["admin", "token", "caller", "enroll", "membership", "recovery", "drill"];

/// The location of a declaration in its file.
struct Location<'f>(&'f FileDescriptorProto, Vec<i32>);

impl Location<'_> {
    fn child(&self, kind: i32, index: i32) -> Self {
        Self(self.0, [&self.1[..], &[kind, index]].concat())
    }

    fn comment(&self) -> String {
        let locations = &self.0.source_code_info.as_ref().expect("comments").location;
        let location = locations.iter().find(|location| location.path == self.1);
        location.map_or("", |it| it.leading_comments()).trim().replace("\n ", "\n")
    }

    /// The comment of a member, as a table cell.
    fn cell(&self, index: i32) -> String {
        self.child(MEMBER, index).comment().replace('\n', " ").replace('|', "\\|")
    }
}

/// Markdown, and the types that it links to.
#[derive(Default)]
struct Section {
    text: String,
    links: Vec<String>,
}

/// Strips the package from `.tidewire.PACKAGE.v1.Name`.
fn short(name: &str) -> &str {
    name.split_once(".v1.").expect("a versioned package").1
}

impl Section {
    fn new(name: &str, at: &Location<'_>) -> Self {
        let heading = format!("\n### {}\n\n{}", short(name), at.comment());
        Self { text: format!("{}\n\n", heading.trim_end()), links: Vec::new() }
    }

    fn link(&mut self, name: &str) -> String {
        self.links.push(name.to_owned());
        format!("[{}](#{})", short(name), short(name).replace('.', "").to_lowercase())
    }

    fn field_type(&mut self, message: &DescriptorProto, field: &FieldDescriptorProto) -> String {
        let mut maps = message
            .nested_type
            .iter()
            .filter(|it| it.options.as_ref().is_some_and(|it| it.map_entry()));
        if let Some(entry) = maps.find(|it| field.type_name().ends_with(it.name())) {
            let [key, value] = [0, 1].map(|index| self.field_type(entry, &entry.field[index]));
            return format!("map of {key} to {value}");
        }
        let name = match field.type_name() {
            "" => format!("{:?}", field.r#type()).to_lowercase(),
            name => self.link(name),
        };
        match field.oneof_index.and_then(|index| usize::try_from(index).ok()) {
            _ if field.proto3_optional() => format!("optional {name}"),
            Some(index) => format!("{name}, oneof `{}`", message.oneof_decl[index].name()),
            None if field.label() == Label::Repeated => format!("repeated {name}"),
            None => name,
        }
    }
}

/// The section of each message and enum, by full name.
#[derive(Default)]
struct Types(BTreeMap<String, Section>);

impl Types {
    fn add_message(&mut self, scope: &str, message: &DescriptorProto, at: &Location<'_>) {
        let name = format!("{scope}.{}", message.name());
        let mut section = Section::new(&name, at);
        section.text += if message.field.is_empty() {
            "No fields.\n"
        } else {
            "| Field | Type | Notes |\n|---|---|---|\n"
        };
        for (index, field) in (0..).zip(&message.field) {
            let kind = section.field_type(message, field);
            section.text += &format!("| `{}` | {kind} | {} |\n", field.name(), at.cell(index));
        }
        for (index, nested) in (0..).zip(&message.nested_type) {
            self.add_message(&name, nested, &at.child(NESTED_MESSAGE, index));
        }
        self.0.insert(name, section);
    }

    fn add_enum(&mut self, scope: &str, item: &EnumDescriptorProto, at: &Location<'_>) {
        let name = format!("{scope}.{}", item.name());
        let mut section = Section::new(&name, at);
        for (index, value) in (0..).zip(&item.value) {
            section.text += format!("- `{}` {}", value.name(), at.cell(index)).trim_end();
            section.text += "\n";
        }
        self.0.insert(name, section);
    }
}

fn methods(file: &FileDescriptorProto) -> Section {
    let at = Location(file, vec![FILE_SERVICE, 0]);
    let mut section = Section::default();
    section.text += &format!("\n### {}.{}\n\n", file.package(), file.service[0].name());
    section.text += "| Method | Request | Response | Description |\n|---|---|---|---|\n";
    for (index, method) in (0..).zip(&file.service[0].method) {
        let (name, comment) = (method.name(), at.cell(index));
        assert!(!comment.is_empty(), "{name} needs a comment");
        let [input, output] =
            [method.input_type(), method.output_type()].map(|it| section.link(it));
        let stream = if method.server_streaming() { "stream of " } else { "" };
        section.text += &format!("| `{name}` | {input} | {stream}{output} | {comment} |\n");
    }
    section
}

#[test]
fn admin_api_reference_is_current() {
    let set = FileDescriptorSet::decode(tidewire_proto::FILE_DESCRIPTOR_SET).expect("decode");
    let mut types = Types::default();
    for file in &set.file {
        let scope = format!(".{}", file.package());
        for (index, message) in (0..).zip(&file.message_type) {
            types.add_message(&scope, message, &Location(file, vec![FILE_MESSAGE, index]));
        }
        for (index, item) in (0..).zip(&file.enum_type) {
            types.add_enum(&scope, item, &Location(file, vec![FILE_ENUM, index]));
        }
    }
    let file = |name: &str| {
        let package = format!("tidewire.{name}.v1");
        set.file.iter().find(|file| file.package() == package).expect("package")
    };
    let [calls, specs] =
        ["admin", "task"].map(|it| Location(file(it), vec![FILE_SYNTAX]).comment());
    let services = PUBLIC_PACKAGES.map(|name| methods(file(name)));
    let methods: String = services.iter().map(|service| service.text.as_str()).collect();
    let mut pending: Vec<String> = services.into_iter().flat_map(|service| service.links).collect();
    let mut page = include_str!("reference_intro.md").to_owned();
    page += &format!("\n## Calls and errors\n\n{calls}\n\n## Specs and defaults\n\n{specs}\n");
    page += &format!("\n## Methods\n{methods}\n## Messages and enums\n");

    // List only the types that a client can receive or send.
    pending.push(".tidewire.admin.v1.ErrorDetail".to_owned());
    let mut sections = BTreeSet::new();
    while let Some(name) = pending.pop() {
        let section = &types.0[&name];
        if sections.insert(section.text.as_str()) {
            pending.extend_from_slice(&section.links);
        }
    }
    page.extend(sections);
    expect_test::expect_file!["../../../docs/reference/admin-api.md"].assert_eq(&page);
}

#[test]
fn first_example_applies_the_document_of_the_readme() {
    fn first_block<'p>(page: &'p str, fence: &str) -> &'p str {
        let (_, rest) = page.split_once(fence).expect("a code block");
        rest.split_once("```").expect("a closing fence").0
    }
    let document = first_block(include_str!("../../../README.md"), "```yaml\n");
    let example = first_block(include_str!("reference_intro.md"), "```sh\n");
    let (command, input) = example.split_once('\n').expect("several lines");
    assert!(command.ends_with("AdminService/ApplyDocuments"), "{command}");
    assert!(input.starts_with(&format!("{document}YAML\n")), "{input}");
}
