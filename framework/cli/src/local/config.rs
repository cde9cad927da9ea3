//! `config check`: loading a configuration as a node would, and checking the files that it names.

use std::path::{Path, PathBuf};

use clap::Args;
use duractor::{
    Env,
    cluster::ClusterComponents,
    config::{Config, Loader},
    link::TlsFiles,
};
use duractor_admin::Admin;
use serde::Serialize;

use super::certs::describe;
use crate::{
    doctor::expiry,
    failure::{Exit, Result, problems},
    output::{Output, row},
};

#[derive(Args)]
pub(crate) struct CheckConfig {
    /// The TOML file [default: DURACTOR_CONFIG, or only the variables]
    file: Option<PathBuf>,
    /// Override a key, as a flag of the node would
    #[arg(long, value_name = "KEY=VALUE")]
    set: Vec<String>,
    /// Ignore the DURACTOR_* variables of this process
    #[arg(long, requires = "file")]
    no_env: bool,
    /// List only the settings that do not have their defaults
    #[arg(long)]
    changed: bool,
    /// Also fail if there are warnings
    #[arg(long)]
    strict: bool,
}

#[derive(Default, Serialize)]
struct Report {
    settings: Vec<Setting>,
    warnings: Vec<String>,
    errors: Vec<String>,
}

#[derive(Serialize)]
struct Setting {
    key: &'static str,
    value: String,
    origin: String,
}

impl CheckConfig {
    pub(crate) fn run(&self, out: &Output) -> Result {
        let mut report = Report::default();
        match self.loader()?.load() {
            Ok(config) => report.examine(&config),
            Err(error) => report.errors.extend(error.problems.iter().map(ToString::to_string)),
        }
        report.settings.retain(|setting| !self.changed || setting.origin != "default");
        out.result(&report, |Report { settings, warnings, errors }| {
            if !settings.is_empty() {
                let rows = settings.iter().map(|it| row![it.key, it.value, it.origin]);
                out.table(["KEY", "VALUE", "ORIGIN"], rows, "");
                out.line("");
            }
            warnings.iter().for_each(|warning| out.line(format!("warning: {warning}")));
            errors.iter().for_each(|error| out.line(format!("error: {error}")));
            if errors.is_empty() {
                out.line("The configuration is valid.");
            }
        });
        problems(report.errors.len() + if self.strict { report.warnings.len() } else { 0 })
    }

    fn loader(&self) -> Result<Loader> {
        let loader = self.file.iter().fold(Loader::new(), Loader::file);
        let loader = if self.no_env { loader } else { loader.environment() };
        self.set.iter().try_fold(loader, |loader, pair| {
            let pair = pair.split_once('=');
            let (key, value) = pair.ok_or_else(|| Exit::Usage.because("--set needs KEY=VALUE"))?;
            Ok(loader.set(key.trim(), value))
        })
    }
}

impl Report {
    fn examine(&mut self, config: &Config) {
        let settings = config.settings().into_iter();
        self.settings = settings
            .map(|it| Setting { key: it.key, value: it.value, origin: it.origin })
            .collect();
        self.warnings.extend(config.warnings().iter().map(ToString::to_string));
        let env = Env::production();
        let tls = &config.tls;
        let admin = &config.admin;
        // Neither of these opens a port or touches the data directory.
        let links = ClusterComponents::configured(config.clone(), env.clone());
        self.errors.extend(links.err().map(|error| error.to_string()));
        self.errors.extend(Admin::new(config.clone()).err().map(|error| error.to_string()));
        self.errors.extend(config.encryption.keyring(&env).err().map(|error| error.to_string()));
        if is_set(&tls.key) && !config.net.insecure {
            let (ca, certificate, key) = (tls.ca.clone(), tls.cert.clone(), tls.key.clone());
            let files = TlsFiles { ca, certificate, key };
            let checked = files.check(&config.cluster.name, config.node_id(), &env);
            self.errors.extend(checked.err().map(|error| error.to_string()));
        }
        for (key, file) in [("tls.cert", &tls.cert), ("admin.tls_cert", &admin.tls_cert)] {
            // The checks above have reported a file that cannot be read.
            for it in describe(file).unwrap_or_default() {
                let problem = expiry(it.not_before_ms, it.not_after_ms, env.clock.now().0);
                let Some((is_invalid, problem)) = problem else { continue };
                let list = if is_invalid { &mut self.errors } else { &mut self.warnings };
                list.push(format!("the certificate in {key} {problem}"));
            }
        }
        if !admin.listen.is_empty() && admin.token.is_empty() && !is_set(&admin.users_file) {
            let warning =
                "the admin API has no users: set DURACTOR_ADMIN_TOKEN or admin.users_file";
            self.warnings.push(warning.to_owned());
        }
    }
}

fn is_set(path: &Path) -> bool {
    !path.as_os_str().is_empty()
}
