//! Lists the commands in `--help` under headings, and suggests commands for the names that other tools use.

use crate::arguments::Arguments;
use clap::builder::StyledStr;
use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Command, CommandFactory as _, FromArgMatches as _};
use std::ffi::OsString;
use std::fmt::Write as _;

/// The headings, each with the names of its commands. clap itself cannot group commands.
const SECTIONS: [(&str, &str); 7] = [
    ("Key commands", "put get delete add txn scan du usage"),
    ("Coordination commands", "watch lock sessions"),
    ("Backup commands", "backup restore export import"),
    ("Status commands", "doctor ring groups nodes lookup operations ok-to-stop check"),
    ("Admin commands", "drain undrain remove-node migrate members transfer-leader split merge repartition recover"),
    ("Security commands", "login logout auth certs"),
    ("Other commands", "dev bench completions manual help"),
];

/// Names that are not commands, and the commands to suggest for them.
const SUGGESTIONS: [(&str, &str); 8] = [
    ("status health info", "doctor ring nodes"),
    ("ls list keys", "scan"),
    ("set", "put"),
    ("cat", "get"),
    ("rm del remove", "delete"),
    ("df quota quotas teams", "usage"),
    ("lease leases locks", "sessions"),
    ("snapshot history", "backup"),
];

pub(crate) fn parse(line: &[OsString]) -> Result<Arguments, clap::Error> {
    let mut command = Arguments::command().help_template(template());
    let mut matches = command.try_get_matches_from_mut(line).map_err(|error| with_suggestion(error, line))?;
    Arguments::from_arg_matches_mut(&mut matches).map_err(|error| error.format(&mut command))
}

fn template() -> StyledStr {
    let command = Arguments::command();
    let (header, literal) = (command.get_styles().get_header(), command.get_styles().get_literal());
    let width = command.get_subcommands().map(|one| one.get_name().len()).max().unwrap_or(0);
    let mut text = "{about-with-newline}\n{usage-heading} {usage}\n".to_owned();
    for (heading, names) in SECTIONS {
        let _ = writeln!(text, "\n{header}{heading}:{header:#}");
        for name in names.split(' ') {
            // clap adds the command `help` later.
            let about = command.find_subcommand(name).and_then(Command::get_about);
            let about = about.map_or_else(|| "Prints the help of a command".to_owned(), ToString::to_string);
            let _ = writeln!(text, "  {literal}{name:width$}{literal:#}  {about}");
        }
    }
    format!("{text}\n{header}Options:{header:#}\n{{options}}{{after-help}}").into()
}

fn with_suggestion(mut error: clap::Error, line: &[OsString]) -> clap::Error {
    if error.kind() != ErrorKind::InvalidSubcommand {
        return error;
    }
    // This fails if the unknown name follows a valid command, to which the suggestions do not apply.
    let matches = Arguments::command().allow_external_subcommands(true).try_get_matches_from(line);
    let name = matches.as_ref().ok().and_then(|matches| matches.subcommand_name());
    if let Some((_, commands)) = SUGGESTIONS.iter().find(|(names, _)| names.split(' ').any(|it| Some(it) == name)) {
        let commands = commands.split(' ').map(str::to_owned).collect();
        error.insert(ContextKind::SuggestedSubcommand, ContextValue::Strings(commands));
    }
    error
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(line: &str) -> String {
        parse(&Vec::from_iter(line.split(' ').map(OsString::from))).expect_err(line).to_string()
    }

    #[test]
    fn every_command_is_under_one_heading() {
        let mut command = Arguments::command();
        command.build();
        let mut names = Vec::from_iter(command.get_subcommands().map(Command::get_name));
        let mut listed = Vec::from_iter(SECTIONS.iter().flat_map(|(_, names)| names.split(' ')));
        names.sort_unstable();
        listed.sort_unstable();
        assert_eq!(listed, names);
        assert!(SUGGESTIONS.iter().flat_map(|(_, commands)| commands.split(' ')).all(|name| names.contains(&name)));
    }

    #[test]
    fn help_has_headings_options_and_exit_codes() {
        let help = message("scatterctl --help");
        for part in ["\nKey commands:\n  put ", "--gateway <URL>", "--version", "\nExit codes:"] {
            assert!(help.contains(part), "{part}: {help}");
        }
        assert!(!message("scatterctl backup --help").contains("Key commands"));
    }

    #[test]
    fn names_from_other_tools_get_a_suggestion() {
        for (line, suggestion) in [("status", "'doctor'"), ("ls a/", "'scan'"), ("-o json list", "'scan'")] {
            assert!(message(&format!("scatterctl {line}")).contains(suggestion), "{line}");
        }
        assert!(!message("scatterctl backup ls").contains("'scan'"));
    }
}
