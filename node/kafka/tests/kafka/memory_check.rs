//! Runs the tests of the librdkafka wrappers again under Valgrind's Memcheck.

use std::path::Path;

use tidewire_testbed::tools;

/// Together, these tests create each kind of native object and call each admin function.
const TESTS: [&str; 11] = [
    "acls::",
    "copy::",
    "discover::",
    "groups::",
    "manage::",
    "partition_reader::",
    "positions::",
    "source::",
    "target::",
    "transactions::",
    "unknown_codes::",
];

#[test]
#[ignore = "needs Valgrind"]
fn clients_make_no_invalid_access_and_leak_nothing() {
    let suppressions = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/valgrind.supp");
    let output = tools::require("valgrind", "https://valgrind.org")
        .expect("Valgrind")
        .args(["--error-exitcode=99", "--fair-sched=yes", "--num-callers=30"])
        .args([
            "--leak-check=full",
            "--show-leak-kinds=definite",
            "--errors-for-leak-kinds=definite",
        ])
        .arg(format!("--suppressions={}", suppressions.display()))
        .arg(std::env::current_exe().expect("this program"))
        .args(TESTS)
        .args(["--test-threads=2", "--skip=old_source::", "--skip=source_acls::"])
        .output()
        .expect("Valgrind starts");

    let tests = String::from_utf8_lossy(&output.stdout);
    let report = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{tests}\n{report}");
    assert!(report.contains("ERROR SUMMARY: 0 errors"), "{report}");
    for module in TESTS {
        assert!(tests.contains(&format!("test {module}")), "no test ran in {module}\n{tests}");
    }
}
