//! Exposes the daemon's settings as command-line flags.

use std::path::PathBuf;

use accede_server::config::SETTINGS;
use clap::{Arg, ArgAction, ArgMatches, Args, Command, FromArgMatches};

/// The flags for all settings, generated from the settings table.
#[derive(Clone, Debug, Default)]
pub(crate) struct Settings {
    /// The configuration file.
    pub(crate) file: Option<PathBuf>,
    /// Name and value of each flag that was given.
    pub(crate) flags: Vec<(String, String)>,
}

impl Args for Settings {
    fn augment_args(command: Command) -> Command {
        let file = Arg::new("config")
            .long("config")
            .value_name("FILE")
            .env("ACCEDE_CONFIG")
            .value_parser(clap::value_parser!(PathBuf))
            .help("A TOML file with settings");
        SETTINGS.iter().fold(command.arg(file), |command, setting| {
            let help = format!(
                "{} [{}]",
                setting.about.trim_end_matches('.'),
                setting.allowed
            );
            let arg = Arg::new(setting.flag)
                .long(setting.flag)
                .value_name(if setting.is_switch() {
                    "true|false"
                } else {
                    "VALUE"
                })
                .action(ArgAction::Set)
                .help(help);
            command.arg(if setting.is_switch() {
                arg.num_args(0..=1)
                    .require_equals(true)
                    .default_missing_value("true")
            } else {
                arg
            })
        })
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl FromArgMatches for Settings {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let mut settings = Self::default();
        settings.update_from_arg_matches(matches)?;
        Ok(settings)
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        self.file = matches.get_one::<PathBuf>("config").cloned();
        self.flags = SETTINGS
            .iter()
            .filter_map(|setting| {
                let value = matches.get_one::<String>(setting.flag)?;
                Some((setting.flag.to_owned(), value.clone()))
            })
            .collect();
        Ok(())
    }
}
