//! claviger: the command line. Each verb has its own module; this file calls it and prints the result.
//!
//! Exit codes: 0 success, 1 failure, 2 the cluster is sealed or not initialized, 3 a status in which no node can answer,
//! 4 unusual use, an unsafe state or a difference was found.

mod alias_arguments;
mod args;
mod backup_status;
mod base64;
mod ciphertext;
mod clock;
mod commands;
mod confirm;
mod display;
mod failure;
mod feature_level;
mod file_modes;
mod files;
mod global_args;
mod help;
mod html;
mod input;
mod intended_operation;
mod key_rules;
mod key_set;
mod location_loss;
mod output;
mod output_format;
mod pairs;
mod period;
mod random;
mod request_text;
mod revocation;
mod rights;
mod security_key_prompt;
mod settings;
mod tenant_typo;
mod text_encoding;
mod toml_file;
mod x509;

use alias_arguments::ResolvedCommand;
use args::{Cli, Verb};
use clap::error::ErrorKind;
use clap::parser::ValueSource;
use clap::{CommandFactory, FromArgMatches, ValueEnum};
use claviger_host::variables;
use commands::{
    access, approval, audit, cert, console, credential, crypt, custody, datakey, doctor, inspect, key, object,
    operator, plan, reencrypt, report, role, security_key, sign, tenant, version_and_completions, whoami,
};
use failure::Failure;
use global_args::GlobalArgs;
use output::{CommandReport, Printer};
use output_format::OutputFormat;
use settings::CliSettings;
use std::process::ExitCode;

fn main() -> ExitCode {
    claviger_host::os::run_with_full_stack(parse_and_run)
}

fn parse_and_run() -> ExitCode {
    match parse_command_line() {
        Ok(cli) => run_command_and_print_result(cli),
        Err(usage) => print_usage_error(&role::add_quote_hint(without_env_in_usage(usage))),
    }
}

fn parse_command_line() -> Result<Cli, clap::Error> {
    let matches = variables::ignore_empty(help::group_commands(Cli::command()))
        .try_get_matches_from(claviger_host::os::read_arguments())?;
    let mut cli = Cli::from_arg_matches(&matches)?;
    cli.global.is_tenant_typed = matches.value_source("tenant") == Some(ValueSource::CommandLine);
    Ok(cli)
}

/// Parses the command line again without environment variables. Otherwise clap's usage text shows options that are set by a variable
/// as if they were required. Help texts are not changed, and still name the variables.
fn without_env_in_usage(usage: clap::Error) -> clap::Error {
    if !usage.use_stderr() || usage.kind() == ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand {
        return usage;
    }
    let again = variables::ignore_matching(Cli::command(), &|_| true).try_get_matches().err();
    again.filter(|again| again.kind() == usage.kind()).unwrap_or(usage)
}

/// Usage errors exit with 1, because clap's default of 2 means "sealed" in this program.
fn print_usage_error(usage: &clap::Error) -> ExitCode {
    let is_help_or_version = matches!(usage.kind(), ErrorKind::DisplayHelp | ErrorKind::DisplayVersion);
    if !is_help_or_version && output_format_for_usage_error() == OutputFormat::Json {
        let text = usage.to_string();
        return Failure::new(text.trim_start_matches("error: ").trim_end())
            .with_reason("usage")
            .print(OutputFormat::Json);
    }

    let _ = usage.print(); // ignored: there is no other place to report it
    if is_help_or_version { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// The output format for a usage error. clap stops at the first error, which may come before `--output`.
fn output_format_for_usage_error() -> OutputFormat {
    let words: Vec<String> = std::env::args_os().map(|word| word.to_string_lossy().into_owned()).collect();
    let value = |option: &str, variable: &str| {
        let separate = words.iter().skip_while(|word| *word != option).nth(1).cloned();
        let joined = words.iter().find_map(|word| word.strip_prefix(option)?.strip_prefix('=').map(str::to_owned));
        separate.or(joined).or_else(|| std::env::var(variable).ok().filter(|value| !value.is_empty()))
    };

    let global = GlobalArgs { config: value("--config", "CLAVIGER_CONFIG").map(Into::into), ..GlobalArgs::default() };
    match value("--output", "CLAVIGER_OUTPUT") {
        Some(word) => OutputFormat::from_str(&word, false).unwrap_or_default(),
        None => CliSettings::load(&global).map(|settings| settings.output).unwrap_or_default(),
    }
}

fn run_command_and_print_result(cli: Cli) -> ExitCode {
    let settings = match CliSettings::load(&cli.global) {
        Ok(settings) => settings,
        Err(failure) => return report_bad_settings(&cli, failure.with_reason("config")),
    };

    if settings.output == OutputFormat::Csv && !cli.verb.supports_csv() {
        let failure = Failure::new("only `claviger audit search` writes CSV");
        return failure.with_next_step("use --output json or --output table").print(settings.output);
    }
    if settings.tenant_option().is_some() && cli.verb.covers_whole_cluster() {
        let failure = Failure::new("this command is about the whole cluster, and cannot be limited to a tenant");
        return failure.with_reason("usage").with_next_step("leave out --tenant").print(settings.output);
    }

    let out = Printer::new(settings.output);
    let purpose = intended_operation::for_verb(&cli.verb);
    let result = dispatch(cli.verb, &settings, &out).and_then(|report| out.print(&report).map(|()| report.exit));
    let failure = match (result, purpose) {
        (Ok(exit), _) => return ExitCode::from(exit),
        (Err(failure), Some(purpose)) => failure.reword_denial_for_operation(purpose),
        (Err(failure), None) => failure,
    };

    let has_token = matches!(settings.token_path(), Ok(Some(_)));
    let failure = if has_token { failure.adapt_advice_to_token() } else { failure };
    failure.print(settings.output)
}

/// Reports that the settings are invalid. For `doctor`, it also sends the notification, so that a scheduled run cannot fail unnoticed.
fn report_bad_settings(cli: &Cli, failure: Failure) -> ExitCode {
    let format = cli.global.output.unwrap_or_default();
    let exit = failure.print(format);
    if let Verb::Doctor(args) = &cli.verb {
        drop(args.notify.deliver(Err(failure), format, || ()));
    }
    exit
}

/// A current-thread runtime is enough: a command waits for the network most of the time.
fn dispatch(verb: Verb, settings: &CliSettings, out: &Printer) -> Result<CommandReport, Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let report = runtime.block_on(async {
        let failure = match run_verb(verb, settings, out).await {
            Ok(report) => return Ok(report),
            Err(failure) => failure,
        };

        let Some(resolved) = ResolvedCommand::find(&failure, settings).await else { return Err(failure) };
        let Some(verb) = resolved.to_reading_verb() else { return Err(resolved.explain(failure)) };
        output::warn(&resolved.describe_aliases());
        run_verb(verb, settings, out).await
    });

    // Do not wait for a pending read of standard input: it may never end.
    runtime.shutdown_background();
    report
}

async fn run_verb(verb: Verb, settings: &CliSettings, out: &Printer) -> Result<CommandReport, Failure> {
    match verb {
        Verb::Cert(verb) => cert::run(verb),
        Verb::Plan(verb) => plan::run(&verb),
        Verb::Doctor(verb) => doctor::run(&verb, settings).await,
        Verb::Operator(verb) => operator::run(verb, settings, out).await,
        Verb::Custodian(verb) => custody::custodian::run(verb, settings, out).await,
        Verb::Key(verb) => key::run(verb, settings).await,
        Verb::Encrypt(verb) => crypt::encrypt(verb, settings).await,
        Verb::Decrypt(verb) => crypt::decrypt(verb, settings).await,
        Verb::ReEncrypt(verb) => reencrypt::run(verb, settings).await,
        Verb::DataKey(verb) => datakey::generate_data_key(verb, settings).await,
        Verb::Sign(verb) => sign::sign(verb, settings).await,
        Verb::Verify(verb) => sign::verify(verb, settings).await,
        Verb::Decapsulate(verb) => sign::decapsulate(verb, settings).await,
        Verb::Object(verb) => object::run(verb, settings).await,
        Verb::Tenant(verb) => tenant::run(verb, settings).await,
        Verb::Random(verb) => datakey::generate_random(verb, settings).await,
        Verb::Inspect(verb) => inspect::run(verb).await,
        Verb::Role(verb) => role::run(verb, settings).await,
        Verb::Access(verb) => access::run(verb, settings, out).await,
        Verb::Credential(verb) => credential::run(verb, settings).await,
        Verb::Issuer(verb) => credential::issuer::run(verb, settings).await,
        Verb::Approval(verb) => approval::run(verb, settings, out).await,
        Verb::SecurityKey(verb) => security_key::run(verb, settings).await,
        Verb::Snapshot(verb) => custody::snapshot_decrypt::run(verb),
        Verb::Audit(verb) => audit::run(verb, settings, out).await,
        Verb::Report(verb) => report::run(&verb, settings, out).await,
        Verb::Console(verb) => console::run(&verb, settings, out).await,
        Verb::Whoami => whoami::run(settings).await,
        Verb::Version => Ok(version_and_completions::version()),
        Verb::Completions(verb) => Ok(version_and_completions::completions(&verb, Cli::command())),
    }
}
