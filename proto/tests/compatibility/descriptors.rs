//! Fails when a released protobuf declaration is removed or changed. Additions pass.
//!
//! Names count as well as numbers, because generated clients and JSON depend on them.

use std::collections::BTreeSet;

use prost::Message;
use prost_types::field_descriptor_proto::{Label, Type};
use prost_types::{
    DescriptorProto, EnumDescriptorProto, EnumValueDescriptorProto, FieldDescriptorProto,
    FileDescriptorProto, FileDescriptorSet, MethodDescriptorProto,
};

/// The current descriptors, without comments.
fn current() -> FileDescriptorSet {
    let mut set = FileDescriptorSet::decode(tidewire_proto::FILE_DESCRIPTOR_SET).expect("decode");
    set.file.iter_mut().for_each(|file| file.source_code_info = None);
    set
}

/// One line per declaration, holding everything about it that a client depends on.
#[derive(Default)]
struct Declarations(BTreeSet<String>);

impl Declarations {
    fn of(set: &FileDescriptorSet) -> Self {
        let mut all = Self::default();
        for file in &set.file {
            let scope = format!("{}: {}", file.name(), file.package());
            all.add_types(&scope, &file.message_type, &file.enum_type);
            for service in &file.service {
                for method in &service.method {
                    all.add_method(&format!("{scope}.{}", service.name()), method);
                }
            }
        }
        all
    }

    fn add_method(&mut self, scope: &str, method: &MethodDescriptorProto) {
        let stream = |streaming| if streaming { "stream " } else { "" };
        let input = [stream(method.client_streaming()), method.input_type()].concat();
        let output = [stream(method.server_streaming()), method.output_type()].concat();
        self.0.insert(format!("{scope}.{}({input}) returns ({output})", method.name()));
    }

    fn add_types(
        &mut self,
        scope: &str,
        messages: &[DescriptorProto],
        enums: &[EnumDescriptorProto],
    ) {
        for message in messages {
            let scope = format!("{scope}.{}", message.name());
            for field in &message.field {
                let index = field.oneof_index.and_then(|index| usize::try_from(index).ok());
                let oneof = index.map(|index| message.oneof_decl[index].name());
                let kind = (field.label(), field.r#type(), field.type_name());
                let (name, number, json) = (field.name(), field.number(), field.json_name());
                self.0.insert(format!("{scope}.{name} = {number} {kind:?} {json} oneof {oneof:?}"));
            }
            for range in &message.reserved_range {
                self.0.insert(format!("{scope} reserved {}..{}", range.start(), range.end()));
            }
            self.add_types(&scope, &message.nested_type, &message.enum_type);
            self.0.insert(scope);
        }
        for item in enums {
            for value in &item.value {
                let (name, number) = (value.name(), value.number());
                self.0.insert(format!("{scope}.{}.{name} = {number}", item.name()));
            }
        }
    }
}

fn breaking_changes(old: &FileDescriptorSet, new: &FileDescriptorSet) -> BTreeSet<String> {
    &Declarations::of(old).0 - &Declarations::of(new).0
}

#[test]
fn released_declarations_are_unchanged() {
    let releases = [
        ("0.1.0", 7),
        ("0.2.0", 18),
        ("0.3.0", 18),
        ("0.4.0", 19),
        ("0.5.0", 20),
        ("0.6.0", 20),
        ("0.7.0", 21),
    ];
    for (release, files) in releases {
        let name = format!("{release}/descriptors.binpb");
        let bytes = crate::fixture(&name, || current().encode_to_vec());
        let released = FileDescriptorSet::decode(bytes.as_slice()).expect("decode");
        assert_eq!(released.file.len(), files);
        let broken = breaking_changes(&released, &current());
        assert!(broken.is_empty(), "removed or changed since {release}: {broken:#?}");
    }
}

type Edit = fn(&mut FileDescriptorProto);

fn is_breaking(package: &str, edit: Edit) -> bool {
    let mut edited = current();
    let package = format!("tidewire.{package}.v1");
    edit(edited.file.iter_mut().find(|file| file.package() == package).expect("package"));
    !breaking_changes(&current(), &edited).is_empty()
}

#[test]
fn breaking_edits_are_detected() {
    let edits: [(&str, Edit); 12] = [
        ("raft", |file| file.package = Some("other".into())),
        ("raft", |file| drop(file.message_type.pop())),
        ("raft", |file| drop(file.message_type[0].field.pop())),
        ("raft", |file| file.message_type[0].field[0].number = Some(99)),
        ("raft", |file| file.message_type[0].field[0].name = Some("other".into())),
        ("raft", |file| file.message_type[0].field[0].set_type(Type::Double)),
        ("raft", |file| file.message_type[0].field[0].set_label(Label::Repeated)),
        ("raft", |file| {
            file.message_type[0].oneof_decl.push(Default::default());
            file.message_type[0].field[0].oneof_index = Some(0);
        }),
        ("raft", |file| drop(file.service[0].method.pop())),
        ("raft", |file| file.service[0].method[0].server_streaming = Some(true)),
        ("task", |file| drop(file.enum_type[0].value.pop())),
        ("task", |file| file.enum_type[0].value[1].number = Some(99)),
    ];
    for (index, (package, edit)) in edits.into_iter().enumerate() {
        assert!(is_breaking(package, edit), "edit {index}");
    }
}

#[test]
fn additions_are_accepted() {
    assert!(!is_breaking("task", |file| {
        let (name, number) = (Some("added".to_owned()), Some(99));
        let field = FieldDescriptorProto { name: name.clone(), number, ..Default::default() };
        file.message_type[0].field.insert(0, field);
        file.message_type.insert(0, DescriptorProto { name: name.clone(), ..Default::default() });
        file.enum_type[0].value.push(EnumValueDescriptorProto { name, number, options: None });
    }));
    assert!(!is_breaking("raft", |file| {
        let method = MethodDescriptorProto { name: Some("Added".into()), ..Default::default() };
        file.service[0].method.insert(0, method);
    }));
}
