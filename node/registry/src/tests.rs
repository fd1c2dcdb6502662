//! Classifies the errors of a mock registry.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;

use serde_json::json;
use tidewire_shared::FaultKind;

use crate::RegistryClient;

/// Returns a registry that has no subjects, and answers all other requests with this error.
fn refusing(status: u16, code: Option<u32>) -> RegistryClient {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    std::thread::spawn(move || {
        for socket in listener.incoming() {
            let mut stream = BufReader::new(socket.unwrap());
            let lines = stream.by_ref().lines().map(Result::unwrap);
            let head: Vec<_> = lines.take_while(|it| !it.is_empty()).collect();
            let length = head.iter().find_map(|it| it.strip_prefix("content-length: "));
            stream.read_exact(&mut vec![0; length.map_or(0, |it| it.parse().unwrap())]).unwrap();
            let is_lookup = head[0].starts_with("POST /subjects/orders ");
            let (status, code) = if is_lookup { (404, Some(40_401)) } else { (status, code) };
            let body = json!({"error_code": code});
            write!(stream.get_mut(), "HTTP/1.1 {status} \r\nconnection: close\r\n\r\n{body}")
                .unwrap();
        }
    });
    RegistryClient::new(&serde_json::from_value(json!({"url": url, "register": true})).unwrap())
        .unwrap()
}

#[test]
fn error_code_decides_the_kind_and_the_remedy() {
    for (status, code, kind, remedy) in [
        (422, Some(42_201), FaultKind::Encode, "fieldNames"),
        (422, Some(42_205), FaultKind::TargetState, "READWRITE"),
        (422, Some(42_209), FaultKind::Encode, "size"),
        (404, Some(40_401), FaultKind::TargetDenied, "account"),
        (404, None, FaultKind::TargetState, "schemaRegistry.url"),
    ] {
        let fault = refusing(status, code).id("orders", "{}").unwrap_err();
        assert!(fault.kind == kind && fault.remedy.text().contains(remedy), "{code:?}: {fault:?}");
    }
}

#[test]
fn only_a_registry_can_say_that_a_schema_is_absent() {
    assert_eq!(refusing(404, Some(40_403)).schema(1), Ok(None));
    assert!(refusing(404, None).schema(1).is_err());
}
