//! The options of `moso worker` that keep jobs apart.

use crate::cli::exit::Usage;
use clap::Args;
use clap::builder::BoolishValueParser;
use moso_client::Discovery;
use moso_runner::Isolation;

#[derive(Debug, Args)]
pub struct IsolationArgs {
    /// Run each job in a sandbox, in which it cannot see other jobs or the worker's files and variables. Requires
    /// bubblewrap; the worker refuses to start if that does not work. This is the default with --bind or --pass-env, and
    /// with credentials that have only the worker role. With a user's credentials, the default is to run only that user's
    /// jobs, without a sandbox.
    #[arg(long, env = "MOSO_ISOLATE", value_parser = BoolishValueParser::new(), help_heading = "Isolation")]
    isolate: bool,
    /// Run the jobs of all users without a sandbox. Each job can then read the worker's credentials and the other jobs'
    /// files and variables, so use this only if all users trust each other.
    #[arg(long, env = "MOSO_NO_ISOLATE", value_parser = BoolishValueParser::new(), help_heading = "Isolation")]
    pub no_isolate: bool,
    /// Directory that isolated jobs may use, or only read with :ro; may be repeated. {user} in the path stands for the
    /// job's owner.
    #[arg(long = "bind", value_name = "DIR[:ro]", help_heading = "Isolation")]
    binds: Vec<String>,
    /// Variable of the worker that isolated jobs inherit; may be repeated.
    #[arg(long, value_name = "NAME", value_delimiter = ',', help_heading = "Isolation")]
    pass_env: Vec<String>,
    /// Test whether this account can isolate jobs on this machine, and exit.
    #[arg(long, help_heading = "Isolation")]
    pub check_isolation: bool,
}

impl IsolationArgs {
    /// Returns `None` if no option asks for isolation.
    pub fn settings(&self, cluster: &Discovery) -> Result<Option<Isolation>, Usage> {
        if !self.check_isolation {
            if !self.isolate && self.binds.is_empty() && self.pass_env.is_empty() {
                return Ok(None);
            } else if self.no_isolate {
                let conflict = "--no-isolate (MOSO_NO_ISOLATE) cannot be combined with --isolate (MOSO_ISOLATE), --bind or \
                                --pass-env: remove one of them";
                return Err(Usage(conflict.into()));
            }
        }
        let bind = |isolation: Isolation, text: &String| match text.strip_suffix(":ro") {
            Some(path) => isolation.bind_read_only(path),
            None => isolation.bind(text.strip_suffix(":rw").unwrap_or(text)),
        };
        let isolation = self.binds.iter().fold(Isolation::new(), bind);
        let isolation = self.pass_env.iter().fold(isolation, Isolation::pass_env);
        Ok(Some(cluster.token_file.iter().chain(&cluster.key).fold(isolation, Isolation::hide_credential)))
    }
}
