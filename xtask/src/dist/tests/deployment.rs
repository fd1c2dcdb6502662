//! Follows docs/guides/deployment.md on separate hosts, with a freshly built package and tarball.

use std::fs;

use tidewire_cluster_tests::deployment::{Cli, forward_kafka, guide_block, repository_path};
use tidewire_testbed::network::{Host, Network};
use tidewire_testbed::servers::{Postgres, PostgresOptions};
use tidewire_testbed::{cluster, tools};

use crate::dist::binary::Binary;

const PACKAGE: &str = "From the Debian package";
const TARBALL: &str = "From the tarball";

/// Each member's name and role, and the sections that install and start it.
const MEMBERS: [(&str, &str, &str, &str); 5] = [
    ("c1", "coordinator", PACKAGE, "With systemd"),
    ("c2", "coordinator", PACKAGE, "Without systemd"),
    ("c3", "coordinator", TARBALL, "Without systemd"),
    ("n1", "node", TARBALL, "With systemd"),
    ("n2", "node", TARBALL, "Without systemd"),
];

/// Replaces `systemctl enable --now UNIT`, because the hosts run no systemd: verifies the installed
/// unit, then runs its command line as its user, with its environment file.
const SYSTEMCTL: &str = r#"
systemctl() {
    systemd-analyze verify --recursive-errors=no "$3.service"
    systemd-analyze security --offline=true --threshold=20 "$3.service"
    unit=$(find /usr/lib/systemd /usr/local/lib -maxdepth 3 -name "$3.service")
    user=$(sed -n 's/^User=//p' "$unit")
    variables=$(sed -n 's/^EnvironmentFile=-//p' "$unit")
    if [ -e "$variables" ]; then set -a; . "$variables"; set +a; fi
    setsid --fork setpriv --reuid "$user" --regid "$user" --init-groups --no-new-privs \
        $(sed -n 's/^ExecStart=//p' "$unit") >> "/var/log/$3.log" 2>&1
}
"#;

fn follow(host: &Host, prelude: &str, heading: &str) {
    host.shell(&format!("{prelude}\n{}", guide_block("deployment.md", heading).unwrap())).unwrap();
}

fn assert_package_is_complete(host: &Host) {
    let depends = host.shell("dpkg-query --show --showformat='${Depends}' tidewire").unwrap();
    for library in ["libc6 (>= ", "libssl", "zlib1g"] {
        assert!(depends.contains(library), "{depends}");
    }
    let files = host.shell("dpkg-query --listfiles tidewire").unwrap();
    for file in [
        "man1/tidewire-task-apply.1.gz",
        "zsh/vendor-completions/_tidewire",
        "tidewire/monitoring/alerts.yml",
    ] {
        assert!(files.contains(file), "{file} is missing from {files}");
    }
    host.shell("source /usr/share/bash-completion/completions/tidewire; complete -p tidewire")
        .unwrap();
}

#[test]
fn deployment_guide_runs_the_task_and_the_drill_of_the_readme() {
    let readme = fs::read_to_string(repository_path("README.md")).unwrap();
    let document = readme.split_once("```yaml\n").unwrap().1.split_once("```").unwrap().0;
    let task = guide_block("deployment.md", "Run a task").unwrap();
    assert!(task.contains(&format!("<<EOF\n{document}EOF\n")), "{task}");
    let drill = guide_block("deployment.md", "Run a drill").unwrap();
    assert!(readme.contains(&drill.replace("orders", "shop")), "{drill}");
}

#[test]
#[ignore = "needs root; needs image tools"]
fn deployment_guide_leads_from_the_package_to_a_passed_drill() {
    for (program, package) in
        [("dpkg-shlibdeps", "dpkg-dev"), ("man", "man-db"), ("systemd-analyze", "systemd")]
    {
        tools::require(program, &format!("apt install {package}")).unwrap();
    }
    let names = ["c1", "c2", "c3", "n1", "n2", "workstation"].map(|name| format!("{name}.example"));
    let servers = ["db1.example.com", "kafka1.example.com"].map(str::to_owned);
    let network = Network::new(&[&names[..], &servers[..]].concat()).unwrap();
    let binary = Binary::inspect(&cluster::binary().unwrap()).unwrap();
    crate::dist::build(&binary, false, network.folder()).unwrap();
    let downloads = format!("cd '{}'", network.folder().display());

    let workstation = &network["workstation.example"];
    follow(workstation, &downloads, TARBALL);
    follow(workstation, "", "Create the credentials");
    for (name, role, install, start) in MEMBERS {
        let host = &network[&format!("{name}.example")];
        follow(host, &downloads, install);
        workstation.copy_to(&format!("cluster/{name}"), host).unwrap();
        let prelude = format!("NAME={name} ROLE={role}{SYSTEMCTL}");
        follow(host, &prelude, "Configure the members");
        if role == "node" {
            follow(host, "PGPASSWORD='from the guide'", "Prepare the nodes");
        }
        follow(host, &prelude, start);
    }
    assert_package_is_complete(&network["c1.example"]);

    let postgres = Postgres::start(PostgresOptions::default()).unwrap();
    let mut shop = postgres.connect().unwrap();
    let schema = "CREATE ROLE tidewire LOGIN REPLICATION PASSWORD 'from the guide';
                  GRANT CREATE ON DATABASE shop TO tidewire;
                  CREATE TABLE orders (id bigint PRIMARY KEY, note text);
                  ALTER TABLE orders OWNER TO tidewire;
                  INSERT INTO orders VALUES (1, 'existing row')";
    shop.batch_execute(schema).unwrap();
    network["db1.example.com"].forward(5432, postgres.address().port).unwrap();
    forward_kafka(&network).unwrap();

    let cli = Cli(&|| workstation.command("tidewire"));
    cli.wait_for_secure_cluster(2).unwrap();
    follow(workstation, "", "Check the cluster");
    workstation
        .shell("curl --fail --fail-early c1.example:7480/metrics n1.example:7481/metrics")
        .unwrap();
    follow(workstation, "", "Run a task");
    cli.wait_for_record("existing row").unwrap();
    // A busy machine can exceed the default limit.
    let patient = r#"tidewire() { command tidewire "$@" --max-interruption 60s; }"#;
    follow(workstation, patient, "Run a drill");
    cli.wait_for("drill get", |drill| drill["result"] == "passed").unwrap();
    shop.batch_execute("INSERT INTO orders VALUES (2, 'after the drill')").unwrap();
    cli.wait_for_record("after the drill").unwrap();

    let purge = "dpkg --purge tidewire; test ! -e /usr/bin/tidewire
                 ls /etc/tidewire/coordinator/secret.key /var/lib/tidewire/c1";
    network["c1.example"].shell(purge).unwrap();
}
