//! claviger: the command line. Each verb has its own module; this file calls it and prints the result.
//!
//! Exit codes: 0 success, 1 failure, 2 the cluster is sealed or not initialized, 3 a status in which no node can answer,
//! 4 unusual use was found.

mod about;
mod approval;
mod args;
mod audit;
mod base64;
mod cert;
mod ciphertext;
mod clock;
mod confirm;
mod console;
mod crypt;
mod custodian;
mod custody;
mod datakey;
mod diagnose;
mod display;
mod failure;
mod files;
mod html;
mod inspect;
mod key;
mod known_clusters;
mod lines;
mod members;
mod new_tenant;
mod object;
mod offer;
mod offline;
mod openpgp;
mod operator;
mod output;
mod period;
mod proof;
mod purpose;
mod random;
mod recover;
mod reencrypt;
mod rehearse;
mod report;
mod reshare;
mod role;
mod security_key;
mod settings;
mod shares;
mod sheet;
mod sign;
mod slots;
mod snapshot;
mod status;
mod stream;
mod tenant;
mod text;
mod transcripts;
mod whoami;
mod x509;

use args::{Cli, Global, Verb};
use clap::error::ErrorKind;
use clap::{CommandFactory, FromArgMatches, ValueEnum};
use claviger_host::variables;
use failure::Failure;
use output::{Format, Out, Report};
use settings::Settings;
use std::process::ExitCode;

fn main() -> ExitCode {
    match variables::without_empty(Cli::command()).try_get_matches().and_then(|matches| Cli::from_arg_matches(&matches))
    {
        Ok(cli) => run(cli),
        Err(usage) => told(&clean(usage)),
    }
}

/// Parses again without environment variables: clap's usage shows options that are set there as if they were required.
/// Help texts are not changed, and name the variables.
fn clean(usage: clap::Error) -> clap::Error {
    if !usage.use_stderr() || usage.kind() == ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand {
        return usage;
    }
    let again = variables::without(Cli::command(), &|_| true).try_get_matches().err();
    again.filter(|again| again.kind() == usage.kind()).unwrap_or(usage)
}

/// Usage errors exit with 1: clap's own 2 means "sealed" here.
fn told(usage: &clap::Error) -> ExitCode {
    let asked_for = matches!(usage.kind(), ErrorKind::DisplayHelp | ErrorKind::DisplayVersion);
    if !asked_for && format_without_clap() == Format::Json {
        let text = usage.to_string();
        return Failure::new(text.trim_start_matches("error: ").trim_end()).because("usage").tell(Format::Json);
    }
    let _ = usage.print(); // ignored: there is no other place to report it
    if asked_for { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// The output format for a usage error. clap stops at the first error, which may come before `--output`.
fn format_without_clap() -> Format {
    let words: Vec<String> = std::env::args_os().map(|word| word.to_string_lossy().into_owned()).collect();
    let value = |option: &str, variable: &str| {
        let apart = words.iter().skip_while(|word| *word != option).nth(1).cloned();
        let joined = words.iter().find_map(|word| word.strip_prefix(option)?.strip_prefix('=').map(str::to_owned));
        apart.or(joined).or_else(|| std::env::var(variable).ok().filter(|value| !value.is_empty()))
    };
    let global = Global { config: value("--config", "CLAVIGER_CONFIG").map(Into::into), ..Global::default() };
    match value("--output", "CLAVIGER_OUTPUT") {
        Some(word) => Format::from_str(&word, false).unwrap_or_default(),
        None => Settings::gather(&global).map(|settings| settings.output).unwrap_or_default(),
    }
}

fn run(cli: Cli) -> ExitCode {
    let settings = match Settings::gather(&cli.global) {
        Ok(settings) => settings,
        Err(failure) => return failure.because("config").tell(cli.global.output.unwrap_or_default()),
    };
    if settings.output == Format::Csv && !cli.verb.has_csv() {
        let failure = Failure::new("only `claviger audit search` writes CSV");
        return failure.next("use --output json or --output table").tell(settings.output);
    }
    let (out, purpose) = (Out::new(settings.output), purpose::of(&cli.verb));
    let ended = dispatch(cli.verb, &settings, &out).and_then(|report| out.show(&report).map(|()| report.exit));
    match (ended, purpose) {
        (Ok(exit), _) => ExitCode::from(exit),
        (Err(failure), Some(purpose)) => failure.on_the_way_to(purpose).tell(settings.output),
        (Err(failure), None) => failure.tell(settings.output),
    }
}

/// A current-thread runtime is enough: a command waits for the network most of the time.
fn dispatch(verb: Verb, settings: &Settings, out: &Out) -> Result<Report, Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let report = runtime.block_on(async {
        match verb {
            Verb::Cert(verb) => cert::run(verb),
            Verb::Operator(verb) => operator::run(verb, settings, out).await,
            Verb::Custodian(verb) => custodian::run(verb, settings, out).await,
            Verb::Key(verb) => key::run(verb, settings).await,
            Verb::Encrypt(verb) => crypt::encrypt(verb, settings).await,
            Verb::Decrypt(verb) => crypt::decrypt(verb, settings).await,
            Verb::ReEncrypt(verb) => reencrypt::run(verb, settings).await,
            Verb::DataKey(verb) => datakey::data_key(verb, settings).await,
            Verb::Sign(verb) => sign::sign(verb, settings).await,
            Verb::Verify(verb) => sign::verify(verb, settings).await,
            Verb::Decapsulate(verb) => sign::decapsulate(verb, settings).await,
            Verb::Object(verb) => object::run(verb, settings).await,
            Verb::Tenant(verb) => tenant::run(verb, settings).await,
            Verb::Random(verb) => datakey::random(verb, settings).await,
            Verb::Inspect(verb) => inspect::run(verb).await,
            Verb::Role(verb) => role::run(verb, settings).await,
            Verb::Approval(verb) => approval::run(verb, settings, out).await,
            Verb::SecurityKey(verb) => security_key::run(verb, settings).await,
            Verb::Snapshot(verb) => offline::run(verb),
            Verb::Audit(verb) => audit::run(verb, settings, out).await,
            Verb::Report(verb) => report::run(&verb, settings, out).await,
            Verb::Console(verb) => console::run(&verb, settings, out).await,
            Verb::Whoami => whoami::run(settings).await,
            Verb::Version => Ok(about::version()),
            Verb::Completions(verb) => Ok(about::completions(&verb)),
        }
    });
    // Do not wait for a pending read of standard input: it may never end.
    runtime.shutdown_background();
    report
}
