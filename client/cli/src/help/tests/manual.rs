//! Checks that every command and option that the manual names exists. Other tests run the manual's code blocks, but not the commands
//! in its sentences and tables.

use crate::args::Cli;
use clap::{Command, CommandFactory};
use std::fs;
use std::path::{Path, PathBuf};

const TOP: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");
/// Texts of `docs/formats.md` that only look like commands: the first line of a share file, and a reason in the audit log.
const NOT_COMMANDS: [&str; 2] = ["share, format 1", "credential expired"];

#[test]
fn the_manual_names_only_commands_and_options_that_exist() {
    let root = built_command();
    let (mut checked, mut errors) = (0, Vec::new());
    for page in find_pages() {
        for words in find_commands(&root, &fs::read_to_string(&page).unwrap()) {
            checked += 1;
            if let Some(word) = find_unknown_word(&root, &words) {
                errors.push(format!(
                    "{}: `{word}` in `{}`",
                    page.strip_prefix(TOP).unwrap().display(),
                    words.join(" ")
                ));
            }
        }
    }
    assert!(errors.is_empty(), "claviger does not know:\n{}", errors.join("\n"));
    assert!(checked > 1_000, "found only {checked} commands");
}

#[test]
fn a_wrong_word_is_found_in_sentences_and_blocks() {
    let page = "Run `claviger key rotat NAME`, then `operator status\n--wiat`, or `claviger key list`.\n\
                ```sh\nx=$(claviger encrypt --key a \\\n  --contxt b | wc --bytes)  # claviger has no such word\n```\n";
    let root = built_command();
    let commands = find_commands(&root, page);
    let unknown: Vec<&str> = commands.iter().filter_map(|words| find_unknown_word(&root, words)).collect();
    assert_eq!(unknown, ["--contxt", "rotat", "--wiat"]);
}

/// Building copies the global options into each command.
fn built_command() -> Command {
    let mut root = Cli::command();
    root.build();
    root
}

fn find_pages() -> Vec<PathBuf> {
    let list = |folder: &Path| fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()).collect::<Vec<_>>();
    let mut files = list(Path::new(TOP));
    files.extend(["client", "client/go", "client/python"].map(|folder| Path::new(TOP).join(folder).join("README.md")));
    let mut folders = vec![Path::new(TOP).join("docs"), Path::new(TOP).join("deploy")];
    while let Some(folder) = folders.pop() {
        for path in list(&folder) {
            if path.is_dir() { folders.push(path) } else { files.push(path) }
        }
    }
    files.retain(|path| path.extension().is_some_and(|extension| extension == "md"));
    files
}

/// The words after `claviger` in each command. In a sentence, a command such as `operator status` may leave out the program's name.
fn find_commands(root: &Command, page: &str) -> Vec<Vec<String>> {
    let page = page.replace("\\\n", " ");
    let (mut lines, mut prose, mut is_fenced) = (Vec::new(), String::new(), false);
    for line in page.lines() {
        if line.trim_start().starts_with("```") {
            is_fenced = !is_fenced;
        } else if is_fenced || (line.starts_with("    ") && !line.contains('`')) {
            lines.push(line.to_owned());
        } else {
            prose += &format!("{line} ");
        }
    }
    for span in prose.split('`').skip(1).step_by(2) {
        let first = span.split(' ').next().and_then(|word| root.find_subcommand(word));
        let is_short_form = first.is_some_and(|command| command.has_subcommands() || span.contains(" --"));
        lines.push(if is_short_form { format!("claviger {span}") } else { span.to_owned() });
    }
    let without_comments = lines.iter().filter_map(|line| line.split(" # ").next());
    let parts = without_comments.flat_map(|line| line.split(['|', ';', '&', '(', ')', '`']));
    let commands = parts.filter_map(|part| part.trim_start_matches([' ', '$', '-']).strip_prefix("claviger "));
    // `claviger @ URL` is a Python dependency.
    let commands = commands.filter(|command| !NOT_COMMANDS.contains(command) && !command.starts_with("@ "));
    commands.map(|command| command.split_whitespace().map(str::to_owned).collect()).collect()
}

/// The first word that should be a command or an option, and is not. Values and placeholders such as `NAME` are not checked.
fn find_unknown_word<'a>(root: &Command, words: &'a [String]) -> Option<&'a str> {
    let (mut command, mut words) = (root, words.iter());
    while let Some(word) = words.next() {
        if let Some(option) = word.strip_prefix("--").filter(|option| !option.is_empty()) {
            let name = option.split('=').next().unwrap();
            let has_name = |argument: &&clap::Arg| {
                argument.get_long() == Some(name) || argument.get_all_aliases().unwrap_or_default().contains(&name)
            };
            let Some(argument) = command.get_arguments().find(has_name) else { return Some(word) };
            if argument.get_action().takes_values() && name == option && command.has_subcommands() {
                words.next();
            }
        } else if command.has_subcommands() && word.starts_with(|first: char| first.is_ascii_lowercase()) {
            let Some(below) = command.find_subcommand(word) else { return Some(word) };
            command = below;
        }
    }
    None
}
