//! Generates `scatterctl(1)` and one man page per command from the clap definitions.

use crate::error::EXIT_CODES;
use clap::Command;
use clap_mangen::Man;
use clap_mangen::roff::{Roff, bold, roman};
use std::io;
use std::path::Path;

/// Writes all man pages into a directory, creating it if necessary.
pub(crate) fn write(command: Command, directory: &Path) -> io::Result<()> {
    std::fs::create_dir_all(directory)?;
    let mut command = command.disable_help_subcommand(true);
    command.build();
    for one in command.get_subcommands().filter(|one| !one.is_hide_set()) {
        Man::new(one.clone()).manual("Scatter").generate_to(directory)?;
    }
    let man = Man::new(command).manual("Scatter");
    let mut page = Vec::new();
    man.render_title(&mut page)?;
    man.render_name_section(&mut page)?;
    man.render_synopsis_section(&mut page)?;
    man.render_description_section(&mut page)?;
    man.render_options_section(&mut page)?;
    man.render_subcommands_section(&mut page)?;
    exit_codes().to_writer(&mut page)?;
    std::fs::write(directory.join(man.get_filename()), page)
}

/// Renders the exit codes from `--help` as an EXIT STATUS section.
fn exit_codes() -> Roff {
    let mut roff = Roff::new();
    roff.control("SH", ["EXIT STATUS"]);
    for (code, meaning) in EXIT_CODES.lines().filter_map(|line| line.trim().split_once("  ")) {
        roff.control("TP", []);
        roff.text([bold(code)]);
        roff.text([roman(meaning)]);
    }
    roff
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::arguments::Arguments;
    use clap::CommandFactory as _;

    #[test]
    fn each_command_has_a_page() {
        let directory = std::env::temp_dir().join(format!("scatterctl-manual-{}", std::process::id()));
        write(Arguments::command(), &directory).expect("written");
        let page = |name: &str| std::fs::read_to_string(directory.join(name)).expect("a page");
        let whole = page("scatterctl.1");
        for command in Arguments::command().get_subcommands() {
            let name = command.get_name();
            assert!(whole.contains(&format!("scatterctl\\-{}(1)", name.replace('-', "\\-"))), "{name}: {whole}");
            assert!(page(&format!("scatterctl-{name}.1")).contains(".SH SYNOPSIS"), "{name}");
        }
        assert!(whole.contains(".SH \"EXIT STATUS\"") && whole.contains("the outcome is unknown"), "{whole}");
        std::fs::remove_dir_all(directory).expect("removed");
    }
}
