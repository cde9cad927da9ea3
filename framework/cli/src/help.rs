//! The list of commands in `--help`, grouped by task. clap itself has only one flat list.

use clap::Command;

/// Each task with the names of its commands.
const GROUPS: [(&str, &str); 11] = [
    ("Watch a cluster", "status top machines nodes shards problems history events stats versions"),
    ("Probe one node", "live ready metrics"),
    (
        "Diagnose and recover",
        "doctor log-level scrub support-bundle verify dump skip-absent-voters force-new-cluster",
    ),
    ("Maintain nodes", "drain drain-status decommission resume remove confirm-move rollback-check"),
    ("Place shards", "transfer rebalance replication split"),
    ("Query and repair data", "sql query entities send"),
    ("Manage data", "projections sources tenants erasures quarantine"),
    ("Inspect pending work", "deliveries calls workflows locks singletons schedules transactions"),
    ("Back up and move data", "backup restore tier work export import site migrate"),
    ("Manage access and keys", "certs token whoami audit encryption"),
    ("Set up", "config completions openapi"),
];

const TEMPLATE: &str = "\
{about-with-newline}
{usage-heading} {usage}

{before-help}{all-args}{after-help}";

/// Replaces a program's list of commands with the groups.
pub(crate) fn grouped(mut program: Command) -> Command {
    let header = *program.get_styles().get_header();
    let literal = *program.get_styles().get_literal();
    let width = program.get_subcommands().map(|it| it.get_name().len()).max().unwrap_or(0);
    let mut groups = Vec::new();
    for (task, names) in GROUPS {
        let mut lines = vec![format!("  {header}{task}{header:#}")];
        for name in names.split(' ') {
            let about = program.find_subcommand(name).and_then(Command::get_about);
            let Some(about) = about else { continue };
            lines.push(format!("    {literal}{name:width$}{literal:#}  {about}"));
            program = program.mut_subcommand(name, |command| command.hide(true));
        }
        groups.push(lines.join("\n"));
    }
    let list = format!("{header}Commands:{header:#}\n{}", groups.join("\n\n"));
    // clap omits the placeholder if all commands are hidden.
    let usage = format!("{literal}{}{literal:#} [OPTIONS] <COMMAND>", program.get_name());
    program.override_usage(usage).help_template(TEMPLATE).before_help(list)
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;
    use crate::commands::Cli;

    #[test]
    fn every_command_is_in_exactly_one_group() {
        let program = Cli::command();
        let mut commands: Vec<_> = program.get_subcommands().map(Command::get_name).collect();
        let mut listed: Vec<_> = GROUPS.iter().flat_map(|group| group.1.split(' ')).collect();
        commands.sort_unstable();
        listed.sort_unstable();
        assert_eq!(listed, commands);
    }

    #[test]
    fn help_lists_each_command_once_under_its_task() {
        let mut program = grouped(Cli::command());
        for help in [program.render_help(), program.render_long_help()].map(|it| it.to_string()) {
            assert!(help.contains("  Maintain nodes\n    drain  "), "{help}");
            assert!(help.contains("<COMMAND>") && help.contains("--json"), "{help}");
            for name in GROUPS.iter().flat_map(|group| group.1.split(' ')) {
                assert_eq!(help.matches(&format!("  {name}  ")).count(), 1, "{name}: {help}");
            }
        }
    }
}
