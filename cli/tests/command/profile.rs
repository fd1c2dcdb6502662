//! Tests profiles, and where the CLI sends a token.

use std::fs;

use serde_json::json;

use crate::coordinator::Coordinator;
use crate::setup::Shell;

fn mock() -> (Coordinator, String) {
    let mock = Coordinator::default();
    (mock.clone(), format!("http://{}", mock.serve()))
}

#[test]
fn token_is_sent_in_plaintext_only_with_insecure() {
    let (shell, (mock, url)) = (Shell::new(), mock());
    fs::write(shell.path("token"), "\u{feff}s3cret\r\n").unwrap();
    for given in [
        "--token s3cret",
        "--token-file token",
        "TIDEWIRE_TOKEN=s3cret",
        "TIDEWIRE_TOKEN_FILE=token",
        "TIDEWIRE_TOKEN=other --token-file token",
    ] {
        let list = format!("{given} nodes list --endpoint {url}");
        shell.fails(&list, 2, "--insecure");
        assert!(mock.take_authorizations().is_empty());
        shell.ok(&format!("{list} --insecure"));
        assert_eq!(mock.take_authorizations(), ["Bearer s3cret"]);
    }
    shell.ok(&format!("TIDEWIRE_TOKEN= nodes list --endpoint {url}"));
    shell.fails(&format!("nodes list --endpoint {}", url.replace("http", "https")), 2, "--ca");
}

#[test]
fn help_hides_tokens_in_the_environment() {
    let help = Shell::new().ok("TIDEWIRE_TOKEN=s3cret TIDEWIRE_JOIN_TOKEN=s3cret node --help");
    assert!(help.contains("TIDEWIRE_JOIN_TOKEN") && !help.contains("s3cret"), "{help}");
}

#[test]
fn profile_token_goes_only_to_its_own_endpoints() {
    let (shell, (own, own_url), (other, other_url)) = (Shell::new(), mock(), mock());
    shell.ok(&format!("profile set a --endpoint {own_url} --token s3cret --insecure"));
    shell.ok("nodes list");
    shell.ok(&format!("nodes list --endpoint {own_url}/"));
    shell.ok(&format!("TIDEWIRE_ENDPOINT={other_url} TIDEWIRE_TOKEN=x nodes list --profile a"));
    assert_eq!(own.take_authorizations(), ["Bearer s3cret"; 3]);

    shell.ok(&format!("nodes list --endpoint {other_url} --insecure"));
    shell.ok(&format!("TIDEWIRE_ENDPOINT={other_url},{own_url} nodes list"));
    shell.fails(&format!("nodes list --profile a --endpoint {other_url}"), 2, "of profile a");
    shell.fails(&format!("profile set a --endpoint {other_url}"), 2, "--insecure");
    assert!(!other.calls().is_empty() && other.take_authorizations().is_empty());
}

#[test]
fn profiles_are_stored_privately_selected_and_deleted() {
    let (shell, (mock, url)) = (Shell::new(), mock());
    shell.fails("profile set a", 2, "has no endpoint");
    shell.ok(&format!("profile set a --endpoint {url} --token first --insecure"));
    shell.ok(&format!("profile set 2 --endpoint {url} --token old --insecure"));
    assert_eq!(shell.json("profile set 2 --token second")["outcome"], "changed");
    assert_eq!(shell.mode("config/profiles.yaml"), 0o600);

    shell.ok("profile use 2");
    shell.ok("nodes list");
    shell.ok("TIDEWIRE_PROFILE=a nodes list");
    assert_eq!(mock.take_authorizations(), ["Bearer second", "Bearer first"]);

    shell.ok("profile delete 2");
    shell.fails("profile use 2", 3, "profile 2");
    assert_eq!(
        shell.json("profile list"),
        json!([{"name": "a", "current": false, "endpoints": [url], "ca": null, "hasToken": true}])
    );
    for (text, location) in [
        ("profiles: {a: s3cret}", "profiles.a"),
        (&*"[".repeat(200_000), "is too complex"),
        ("profiles:\n\ts3cret", "profiles.yaml:2:"),
    ] {
        fs::write(shell.path("config/profiles.yaml"), text).unwrap();
        assert!(!shell.fails("profile list", 2, location).contains("s3cret"));
    }
}
