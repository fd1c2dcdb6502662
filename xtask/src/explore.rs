//! `cargo x explore`: runs random scripts for a while, and shrinks those that break an invariant.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use std::{fs, thread};

use anyhow::{Context as _, Result};
use clap::Args;
use tidewire_cluster_tests::explore::{self, Explorer, Outcome, Script, Violation};
use tidewire_cluster_tests::servers::postgres;
use tidewire_testbed::scratch;

use crate::{cargo, downloads, logs, screen};

const KEYS_PAGE: &str = "docs/reference/document-keys.md";

#[derive(Args)]
pub(crate) struct ExploreArguments {
    /// Run these scripts instead of random ones
    scripts: Vec<PathBuf>,
    /// Start new runs for this many minutes
    #[arg(long, default_value_t = 15)]
    minutes: u64,
    /// Stop after this many runs
    #[arg(long, value_name = "COUNT")]
    runs: Option<u64>,
    /// Seed of the first run; the others count up from it
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Number of runs side by side
    #[arg(long, default_value_t = 6, value_parser = clap::value_parser!(u8).range(1..=32))]
    jobs: u8,
    /// Minutes for shrinking one failure of each invariant
    #[arg(long, value_name = "MINUTES", default_value_t = 10)]
    shrink: u64,
}

pub(crate) fn run(arguments: &ExploreArguments) -> Result<ExitCode> {
    let read = |path: &PathBuf| {
        let text = fs::read_to_string(path).with_context(|| format!("read {}", path.display()))?;
        let name = path.file_stem().unwrap_or_default().display().to_string();
        Ok((format!("{name}-again"), text.parse()?))
    };
    let given: Vec<(String, Script)> = arguments.scripts.iter().map(read).collect::<Result<_>>()?;
    let logs = logs::create("explore")?;
    scratch::keep_logs_in(&logs);
    downloads::default_servers()?;
    let explorer = Explorer::start(cargo::build_binary(cargo::Profile::Debug)?);
    let deadline = Instant::now() + Duration::from_secs(arguments.minutes * 60);
    let started = AtomicU64::new(0);
    let next = || {
        let number = started.fetch_add(1, Ordering::Relaxed);
        if !given.is_empty() {
            return given.get(usize::try_from(number).ok()?).cloned();
        }
        let is_due = Instant::now() < deadline && arguments.runs.is_none_or(|runs| number < runs);
        let seed = arguments.seed + number;
        is_due.then(|| (format!("seed-{seed}"), Script::draw_for(seed, postgres().major())))
    };
    let job = || -> Result<Vec<_>> {
        let scripts = std::iter::from_fn(next);
        scripts.map(|(name, script)| run_one(&explorer, &logs, name, &script)).collect()
    };
    let outcomes: Result<Vec<_>> = thread::scope(|scope| {
        let jobs: Vec<_> = (0..arguments.jobs).map(|_| scope.spawn(job)).collect();
        jobs.into_iter().map(|job| job.join().ok().context("a run panicked")?).collect()
    });
    let code = summarize(&explorer, arguments, outcomes?.concat())?;
    // Stopping the shared servers copies their logs.
    drop(explorer);
    if code == ExitCode::SUCCESS {
        fs::remove_dir_all(&logs)?;
    } else {
        screen::note(&format!("The servers' logs are in {}", logs.display()));
    }
    Ok(code)
}

/// Runs a script, and keeps its logs under `name` unless it is clean.
fn run_one(
    explorer: &Explorer,
    logs: &Path,
    name: String,
    script: &Script,
) -> Result<(String, Outcome)> {
    let started = Instant::now();
    // A server's logs are kept under the name of the thread that stops it.
    let outcome = thread::scope(|scope| {
        let run = thread::Builder::new().name(name.clone());
        run.spawn_scoped(scope, || explorer.run(script))?.join().ok().context("a run panicked")
    })?;
    let own_logs = scratch::logs_of_test(logs, &name);
    if matches!(outcome, Outcome::Clean) && own_logs.exists() {
        fs::remove_dir_all(own_logs)?;
    }

    let summary = match &outcome {
        Outcome::Clean => "clean".to_owned(),
        Outcome::Aborted(reason) => format!("aborted: {reason}"),
        Outcome::Broken(violation, script) => {
            format!("{violation}; see {}", save(&name, violation, script)?.display())
        }
    };
    screen::note(&format!("{name} ({:.0?}): {summary}", started.elapsed()));
    Ok((name, outcome))
}

fn save(name: &str, violation: &Violation, script: &Script) -> Result<PathBuf> {
    let (root, path) =
        (cargo::repo_root(), Path::new("target/explore").join(format!("{name}.txt")));
    fs::create_dir_all(root.join("target/explore"))?;
    fs::write(
        root.join(&path),
        format!("# {}\n{script}", violation.to_string().replace('\n', " ")),
    )?;
    Ok(path)
}

fn summarize(
    explorer: &Explorer,
    arguments: &ExploreArguments,
    outcomes: Vec<(String, Outcome)>,
) -> Result<ExitCode> {
    let (runs, mut aborted, mut failures) = (outcomes.len(), 0, BTreeMap::<_, Vec<_>>::new());
    for (name, outcome) in outcomes {
        match outcome {
            Outcome::Clean => {}
            Outcome::Aborted(_) => aborted += 1,
            Outcome::Broken(violation, script) => {
                failures.entry(violation.invariant).or_default().push((name, (violation, script)));
            }
        }
    }

    screen::result(format!(
        "scheduled comparisons have matched {} tables",
        explorer.matched_tables()
    ))?;
    let broken: usize = failures.values().map(Vec::len).sum();
    for (invariant, failures) in failures {
        screen::result(format!("invariant {invariant}: broken in {} runs", failures.len()))?;
        let shortest = failures.into_iter().min_by_key(|(_, (_, it))| it.to_string().len());
        let Some((name, failure)) = shortest.filter(|_| arguments.shrink > 0) else { continue };
        let deadline = Instant::now() + Duration::from_secs(arguments.shrink * 60);
        let (violation, script) = screen::step(&format!("shrink {name}"), || {
            Ok(explorer.shrink(failure, arguments.jobs.into(), deadline))
        })?;
        let path = save(&format!("{name}-shrunk"), &violation, &script)?;
        screen::result(format!("# {}: {violation}\n{script}", path.display()))?;
    }
    let clean = runs - broken - aborted;
    screen::result(format!("{runs} runs: {clean} clean, {broken} broken, {aborted} aborted"))?;
    Ok(if clean == runs && runs > 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Returns one line for each key of a PostgreSQL task that is neither drawn nor excused.
pub(crate) fn findings(root: &Path) -> Result<Vec<String>> {
    let page = fs::read_to_string(root.join(KEYS_PAGE))?;
    let section = page.split("\n## ").find(|it| it.starts_with("postgres_to_kafka"));
    let rows = section.with_context(|| format!("{KEYS_PAGE} has no postgres_to_kafka"))?.lines();
    let keys: Vec<_> = rows.filter_map(|row| row.strip_prefix("| `")?.split('`').next()).collect();
    let finding =
        |key| format!("cluster-tests/src/explore/documents.rs: draw {key}, or give a reason");
    Ok(explore::unexplored_keys(&keys)?.into_iter().map(finding).collect())
}
