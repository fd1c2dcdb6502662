//! `cargo x chaos`: injects all faults in random order over several rounds, then prints a report.

use std::collections::{BTreeMap, BTreeSet};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use clap::{Args, ValueEnum};
use tidewire_cluster_tests::chaos::{
    Brokers, Fault, FaultOutcome, KafkaRounds, Kind, Plan, PostgresRounds, Round, host_round,
};
use tidewire_testbed::oracle::Format;
use tidewire_testbed::servers::kafka::{V2_5, V2_8, V3_9};
use tidewire_testbed::servers::postgres::VERSIONS;

use crate::{cargo, downloads, screen};

const KAFKA_RELEASES: [&str; 3] = [V2_5, V2_8, V3_9];

#[derive(Args)]
pub(crate) struct ChaosArguments {
    /// What to test: PostgreSQL CDC, a Kafka copy, or both under faults of their hosts (needs root)
    #[arg(long, value_enum, default_value = "postgres")]
    kind: KindName,
    /// Number of rounds
    #[arg(long, default_value_t = 5)]
    rounds: u64,
    /// Seed for the workload and fault order; incremented each round
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Inject only these kinds of fault (comma-separated)
    #[arg(long, value_parser = fault, value_delimiter = ',')]
    only: Vec<String>,
    /// Inject each kind of fault once, skip those that take minutes, and shrink the large
    /// transaction
    #[arg(long)]
    short: bool,
    /// Test only this output format instead of all (PostgreSQL only)
    #[arg(long)]
    format: Option<Format>,
    /// Test only this PostgreSQL version instead of rotating through all
    #[arg(long, value_parser = VERSIONS)]
    postgres: Option<String>,
    /// Run this Kafka release, with ZooKeeper, instead of the newest
    #[arg(long, value_parser = KAFKA_RELEASES)]
    kafka: Option<String>,
    /// Connect to Kafka with TLS, which the fault proxy terminates
    #[arg(long)]
    tls: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum KindName {
    Postgres,
    Kafka,
    Hosts,
}

impl KindName {
    fn kind(self) -> Kind {
        match self {
            Self::Postgres => Kind::Postgres,
            Self::Kafka => Kind::Kafka,
            Self::Hosts => Kind::Hosts,
        }
    }
}

fn names(kinds: &[Kind]) -> BTreeSet<String> {
    let faults = kinds.iter().flat_map(|kind| Fault::for_round(*kind));
    faults.map(|fault| fault.to_string()).collect()
}

fn fault(name: &str) -> Result<String, String> {
    let known = names(&[Kind::Postgres, Kind::Kafka, Kind::Hosts]);
    let found = known.contains(name).then(|| name.to_owned());
    found.ok_or_else(|| {
        format!("expected one of {}", known.into_iter().collect::<Vec<_>>().join(", "))
    })
}

/// Results for one kind of fault across all rounds.
#[derive(Default)]
struct FaultStats {
    passed: u32,
    longest: Duration,
    /// Seeds of the rounds in which this fault caused a failure.
    failed: Vec<u64>,
}

pub(crate) fn run(arguments: &ChaosArguments) -> Result<ExitCode> {
    check(arguments)?;
    downloads::default_servers()?;
    let binary = cargo::build_binary(cargo::Profile::Debug)?;
    let release = KAFKA_RELEASES.into_iter().find(|it| arguments.kafka.as_deref() == Some(it));
    let brokers = Brokers { release, tls: arguments.tls };

    match arguments.kind {
        KindName::Postgres => {
            let rounds = screen::step("start three brokers behind a proxy", || {
                PostgresRounds::start(binary, brokers)
            })?;
            report(arguments, |seed| {
                let plan = plan(arguments, seed);
                let formats: Vec<_> = plan.formats.iter().map(Format::to_string).collect();
                screen::note(&format!(
                    "── round with seed {seed}: PostgreSQL {}, {}",
                    plan.postgres,
                    formats.join(", ")
                ));
                rounds.round(plan, print_fault)
            })
        }
        KindName::Hosts => report(arguments, |seed| {
            screen::note(&format!("── round with seed {seed}: five coordinators and three nodes"));
            host_round(&binary, seed, faults(arguments), print_fault)
        }),
        KindName::Kafka => {
            let rounds = KafkaRounds::new(binary, brokers);
            report(arguments, |seed| {
                screen::note(&format!(
                    "── round with seed {seed}: copy between two three-broker clusters"
                ));
                rounds.round(seed, faults(arguments), print_fault)
            })
        }
    }
}

/// Validates the combination of arguments.
fn check(arguments: &ChaosArguments) -> Result<()> {
    let has_postgres_options = arguments.format.is_some() || arguments.postgres.is_some();
    ensure!(
        arguments.kind == KindName::Postgres || !has_postgres_options,
        "--format and --postgres require --kind postgres"
    );
    let has_broker_options = arguments.kafka.is_some() || arguments.tls;
    ensure!(
        arguments.kind != KindName::Hosts || !has_broker_options,
        "--kafka and --tls do not apply to --kind hosts"
    );
    let known = names(&[arguments.kind.kind()]);
    match arguments.only.iter().find(|only| !known.contains(*only)) {
        Some(unknown) => bail!("fault {unknown} is not available for this --kind"),
        None => Ok(()),
    }
}

/// Runs all rounds and prints a summary.
fn report(
    arguments: &ChaosArguments,
    mut run_round: impl FnMut(u64) -> Result<Round>,
) -> Result<ExitCode> {
    let start = Instant::now();
    let mut stats = BTreeMap::<String, FaultStats>::new();
    let mut failed_seeds = Vec::new();
    for seed in (0..arguments.rounds).map(|round| arguments.seed.wrapping_add(round)) {
        match run_round(seed) {
            Ok(round) => {
                count(&mut stats, seed, &round);
                print_round(seed, &round)?;
                if !round.holds() {
                    failed_seeds.push(seed);
                }
            }
            Err(failed) => {
                screen::result(format!("round {seed}: {failed:#}"))?;
                failed_seeds.push(seed);
            }
        }
    }

    screen::result(format!("{} rounds in {:.0?}", arguments.rounds, start.elapsed()))?;
    for (fault, FaultStats { passed: made, longest, failed }) in stats {
        let longest = longest.as_secs_f32();
        screen::result(format!(
            "{fault:<28} passed {made:>4}  longest {longest:>5.1} s  failed in rounds {failed:?}"
        ))?;
    }
    screen::result(format!("failed rounds: {failed_seeds:?}"))?;
    Ok(if failed_seeds.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Returns the faults selected by the arguments.
fn faults(arguments: &ChaosArguments) -> Vec<Fault> {
    let mut faults = Fault::for_round(arguments.kind.kind());
    let only = &arguments.only;
    faults.retain(|fault| only.is_empty() || only.contains(&fault.to_string()));
    if arguments.short {
        let mut known = BTreeSet::new();
        faults.retain(|fault| known.insert(fault.to_string()) && !fault.is_long());
    }
    faults
}

/// Builds the plan for the round with this seed.
fn plan(arguments: &ChaosArguments, seed: u64) -> Plan {
    // Nine versions and four formats are coprime, so task faults eventually target every
    // combination.
    let turn = usize::try_from(seed).unwrap_or_default();
    let requested = |version: &&&str| arguments.postgres.as_deref() == Some(**version);
    let postgres = VERSIONS.iter().find(requested).unwrap_or(&VERSIONS[turn % VERSIONS.len()]);
    let formats = arguments.format.map_or_else(
        || {
            let mut all = Format::ALL.to_vec();
            all.rotate_left(turn % Format::ALL.len());
            all
        },
        |format| vec![format],
    );
    let large = if arguments.short { 200_000 } else { 1_000_000 };
    Plan { seed, faults: faults(arguments), postgres, formats, large }
}

fn print_fault(
    FaultOutcome { fault, records_before: carried, elapsed: took, error: failed }: &FaultOutcome,
) {
    let outcome = failed.as_deref().unwrap_or("survived");
    let (fault, took) = (fault.to_string(), took.as_secs_f32());
    screen::note(&format!("at record {carried:>8}  {fault:<28} {took:>5.1} s  {outcome}"));
}

fn count(stats: &mut BTreeMap<String, FaultStats>, seed: u64, round: &Round) {
    for made in &round.outcomes {
        let stats = stats.entry(made.fault.to_string()).or_default();
        stats.longest = stats.longest.max(made.elapsed);
        match made.error {
            None => stats.passed += 1,
            Some(_) => stats.failed.push(seed),
        }
    }
}

fn print_round(seed: u64, round: &Round) -> Result<()> {
    screen::result(format!(
        "round {seed}: {} faults in {:.0?}",
        round.outcomes.len(),
        round.elapsed
    ))?;
    match &round.proof {
        Ok(proof) => screen::result(proof),
        Err(failed) => screen::result(format!("verification could not run: {failed:#}")),
    }
}
