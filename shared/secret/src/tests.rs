//! Resolves references against files in a temporary directory.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::PathBuf;

use tempfile::TempDir;

use super::*;

struct Files(TempDir);

impl Files {
    /// Creates files that each contain their own name.
    fn new(names: &[&str]) -> Self {
        let files = Self(TempDir::new().unwrap());
        for name in names {
            fs::create_dir_all(files.path(name).parent().unwrap()).unwrap();
            fs::write(files.path(name), name).unwrap();
        }
        files
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn allow(&self, name: &str) -> AllowList {
        AllowList::new(Some(&[self.path(name)]), None, true).unwrap()
    }

    fn read(&self, allowed: &AllowList, name: &str) -> String {
        outcome(allowed, &SecretRef::File(self.path(name).display().to_string()))
    }
}

/// Returns the secret or the error message.
fn outcome(allowed: &AllowList, reference: &SecretRef) -> String {
    let resolved = resolve_by(SecretReader::Node, allowed, reference);
    resolved.map_or_else(|fault| fault.message, |secret| secret.expose().to_owned())
}

const NOT_LISTED: &str = "is not allowed by this node's configuration";

#[test]
fn strips_only_trailing_newline() {
    let files = Files::new(&[]);
    fs::write(files.path("pw"), "a\nb\n").unwrap();
    assert_eq!(files.read(&AllowList::default(), "pw"), "a\nb");
}

#[test]
fn error_names_missing_secret() {
    let fault = resolve(&SecretRef::File("/nowhere/pw".into())).expect_err("absent");
    assert_eq!(fault.object, "file /nowhere/pw");
    let fault = resolve(&SecretRef::Env("TIDEWIRE_NOT_SET".into())).expect_err("absent");
    assert_eq!(fault.kind, FaultKind::NodeState);
}

#[test]
fn oversized_file_is_refused() {
    let files = Files::new(&[]);
    File::create(files.path("big")).unwrap().set_len(FILE_BYTES_MAX + 1).unwrap();
    assert!(files.read(&AllowList::default(), "big").ends_with("file too large"));
}

#[test]
fn only_unconfigured_plaintext_servers_are_unrestricted() {
    let files = Files::new(&["pw"]);
    let read = |variables, tls| files.read(&AllowList::new(None, variables, tls).unwrap(), "pw");
    assert_eq!(read(None, false), "pw");
    assert_eq!(read(None, true), NOT_LISTED);
    assert_eq!(read(Some(&[]), false), NOT_LISTED);
}

#[test]
fn paths_cannot_leave_the_allowed_directory() {
    let files = Files::new(&["open/db/pw", "open-not/pw", "private"]);
    symlink("../private", files.path("open/link")).unwrap();
    symlink("..", files.path("open/up")).unwrap();
    let allowed = files.allow("open/");
    assert_eq!(files.read(&allowed, "open/./db//pw"), "open/db/pw");
    assert!(files.read(&allowed, "open/absent").starts_with("cannot be read"));
    for name in
        ["private", "absent", "open-not/pw", "open/../private", "open/link", "open/up/private"]
    {
        assert_eq!(files.read(&allowed, name), NOT_LISTED, "{name}");
    }
}

#[test]
fn kubernetes_secret_mount_is_readable_across_updates() {
    let files = Files::new(&["mount/..1/pw", "mount/..2/pw"]);
    symlink("..data/pw", files.path("mount/pw")).unwrap();
    let lists = [files.allow("mount"), files.allow("mount/pw")];
    for version in ["..1", "..2"] {
        symlink(version, files.path("mount/..data_tmp")).unwrap();
        fs::rename(files.path("mount/..data_tmp"), files.path("mount/..data")).unwrap();
        for allowed in &lists {
            assert_eq!(files.read(allowed, "mount/pw"), format!("mount/{version}/pw"));
        }
    }
}

#[test]
fn own_keys_are_refused_under_any_name() {
    let files = Files::new(&["tls.key", "pw"]);
    symlink("tls.key", files.path("soft")).unwrap();
    fs::hard_link(files.path("tls.key"), files.path("hard")).unwrap();
    for allowed in [files.allow(""), AllowList::default()] {
        let allowed = allowed.excluding([files.path("tls.key")]);
        assert_eq!(files.read(&allowed, "pw"), "pw");
        for name in ["tls.key", "soft", "hard"] {
            assert!(files.read(&allowed, name).contains("own credentials"), "{name}");
        }
    }
}

#[test]
fn variables_match_by_name_or_prefix() {
    let read = |entry: &str, name: &str| {
        let allowed = AllowList::new(None, Some(&[entry.to_owned()]), true).unwrap();
        outcome(&allowed, &SecretRef::Env(name.to_owned()))
    };
    for entry in ["SHOP_PASSWORD", "SHOP_*", "*"] {
        assert!(read(entry, "SHOP_PASSWORD").starts_with("is not set"), "{entry}");
    }
    assert_eq!(read("SHOP", "SHOP_PASSWORD"), NOT_LISTED);
    assert!(read("*", "TIDEWIRE_JOIN_TOKEN").contains("own credentials"));
}

#[test]
fn entries_that_cannot_match_are_rejected() {
    for path in ["", "secrets", "/a/../b", "/a/*.pem"] {
        let fault = AllowList::new(Some(&[path.into()]), None, true).unwrap_err();
        assert_eq!(fault.object, "allowFiles");
    }
    for name in ["", "*_PASSWORD", "$A", "A,B"] {
        assert_eq!(
            AllowList::new(None, Some(&[name.into()]), true).unwrap_err().object,
            "allowEnv"
        );
    }
}
