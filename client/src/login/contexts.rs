//! The clusters that a user has logged in to, in the folder `$XDG_CONFIG_HOME/moso`:
//!
//! ```text
//! current                        name of the context in use
//! contexts/NAME.json             the cluster's name and addresses
//! contexts/NAME.lock             held while anything of the context is written
//! contexts/NAME.ID/ca.pem        the cluster's authorities
//! contexts/NAME.ID/token         or identity.pem, with certificate and key
//! contexts/NAME.ID/renewal.json  the provider and the refresh token
//! ```
//!
//! ID stands for the cluster. Running programs follow these files, and must not find another cluster's token in them
//! when the name is used again.

use super::files::{self, Lock};
use super::oauth::REQUEST_TIME;
use super::refresh::Stored;
use super::{Claims, Result};
use crate::discovery::discover::ConnectError;
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

/// The name that stands for the cluster of `moso up` wherever a context is expected.
pub const LOCAL: &str = "up";
/// Maximum length of a name, bytes: that of a cluster's.
const NAME_BYTES_MAX: usize = 64;
/// How long to wait for a context's lock. Its holder may be waiting for a provider.
const LOCK_WAIT: Duration = REQUEST_TIME.saturating_mul(3);

/// A user's contexts.
#[derive(Clone, Debug)]
pub struct Contexts {
    folder: PathBuf,
}

/// A cluster, and the user's credentials for it.
#[derive(Clone, Debug)]
pub struct Context {
    name: String,
    contexts: Contexts,
    pub(super) record: Record,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Record {
    pub cluster: String,
    pub id: String,
    pub user: String,
    /// The addresses that the user gave. They may be of a load balancer, which the cluster does not list.
    pub named: Vec<String>,
    /// The addresses that the cluster listed last.
    pub nodes: Vec<String>,
}

impl Contexts {
    /// The contexts in `$XDG_CONFIG_HOME/moso`, or else in `~/.config/moso`.
    ///
    /// # Errors
    /// If the user has no home folder.
    pub fn of_user() -> Result<Contexts> {
        let config = std::env::var_os("XDG_CONFIG_HOME").map(PathBuf::from).filter(|folder| folder.is_absolute());
        let config = config.or_else(|| Some(std::env::home_dir().filter(|home| home.is_absolute())?.join(".config")));
        let homeless = || {
            ConnectError::Login("cannot determine the directory for saved logins: set HOME or XDG_CONFIG_HOME".into())
        };
        Ok(Contexts::at(config.ok_or_else(homeless)?.join("moso")))
    }

    /// The contexts in this folder.
    pub fn at(folder: impl Into<PathBuf>) -> Contexts {
        Contexts { folder: folder.into() }
    }

    /// The names of all contexts, sorted.
    pub fn names(&self) -> Vec<String> {
        let files = std::fs::read_dir(self.folder.join("contexts")).into_iter().flatten().flatten();
        let names = files.filter_map(|file| Some(file.file_name().to_str()?.strip_suffix(".json")?.to_owned()));
        let mut names: Vec<String> = names.filter(|name| check_name(name).is_ok()).collect();
        names.sort();
        names
    }

    /// The context with this name.
    ///
    /// # Errors
    /// If there is none, or it cannot be read.
    pub fn get(&self, name: &str) -> Result<Context> {
        self.find(name)?.ok_or_else(|| self.unknown(name))
    }

    pub(super) fn find(&self, name: &str) -> Result<Option<Context>> {
        check_name(name)?;
        files::check_owner(&self.folder)?;
        let path = self.path(name, "json");
        match files::read_json::<Record>(&path)? {
            Some(record) if !is_id(&record.id) => {
                Err(files::failed(&path, "its ID is corrupt: log out and log in again"))
            }
            record => Ok(record.map(|record| self.context(name, record))),
        }
    }

    fn unknown(&self, name: &str) -> ConnectError {
        let help = match self.names() {
            none if none.is_empty() => "log in with `moso login HOST`".to_owned(),
            names => format!("choose one of {}", names.join(", ")),
        };
        ConnectError::Invalid(format!("there is no context {name:?}: {help}"))
    }

    /// The name of the context that was chosen last, unless the user has logged out of it.
    ///
    /// # Errors
    /// If the file that says so cannot be read.
    pub fn current(&self) -> Result<Option<String>> {
        let path = self.folder.join("current");
        // Services often have a home folder that they cannot enter.
        let name = if path.exists() { files::read(&path)? } else { None };
        Ok(name.map(|name| name.trim().to_owned()).filter(|name| self.names().contains(name)))
    }

    /// Makes this context the one that is used, also instead of a `moso up` that is running. [`LOCAL`] returns to that.
    ///
    /// # Errors
    /// If there is no such context, or files cannot be written.
    pub fn choose(&self, name: &str) -> Result<()> {
        if name != LOCAL {
            self.get(name)?;
            files::write(&self.folder.join("current"), &format!("{name}\n"))?;
        }
        #[cfg(unix)]
        crate::local::pass_over(name != LOCAL)?;
        Ok(())
    }

    /// Forgets a context, even a corrupt one, and asks its provider to end the login. No other becomes the current one.
    ///
    /// # Errors
    /// If there is no such context, or files cannot be removed.
    pub async fn log_out(&self, name: &str) -> Result<()> {
        if !self.names().iter().any(|known| known == name) {
            return Err(self.unknown(name));
        }
        let _lock = self.lock(name).await?;
        let login = self.find(name).ok().flatten().and_then(|context| context.stored_login().ok()?);
        if self.current().is_ok_and(|current| current.as_deref() == Some(name)) {
            files::remove(&self.folder.join("current"))?;
        }
        self.remove_credentials(name, None)?;
        files::remove(&self.path(name, "json"))?;
        if let Some(login) = login
            && let Err(why) = login.revoke().await
        {
            tracing::warn!("the login was removed locally but could not be revoked at the identity provider: {why}");
        }
        Ok(())
    }

    /// Removes the folders of this name, except for the one with this id.
    pub(super) fn remove_credentials(&self, name: &str, kept: Option<&str>) -> Result<()> {
        for entry in std::fs::read_dir(self.folder.join("contexts")).into_iter().flatten().flatten() {
            let file = entry.file_name();
            let parts = file.to_str().and_then(|file| file.rsplit_once('.'));
            if parts.is_some_and(|(owner, id)| owner == name && is_id(id) && Some(id) != kept) {
                files::remove(&entry.path())?;
            }
        }
        Ok(())
    }

    pub(super) async fn lock(&self, name: &str) -> Result<Lock> {
        self.prepare()?;
        Lock::take(&self.path(name, "lock"), LOCK_WAIT).await
    }

    pub(super) fn prepare(&self) -> Result<()> {
        files::check_owner(&self.folder)?;
        files::create_folder(&self.folder.join("contexts"))
    }

    pub(super) fn context(&self, name: &str, record: Record) -> Context {
        Context { name: name.to_owned(), contexts: self.clone(), record }
    }

    fn path(&self, name: &str, ending: &str) -> PathBuf {
        self.folder.join("contexts").join(format!("{name}.{ending}"))
    }
}

fn is_id(text: &str) -> bool {
    text.len() == 16 && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

fn check_name(name: &str) -> Result<()> {
    let is_plain = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
    let why = match name.len() {
        _ if name == LOCAL => "it is reserved for the cluster started by `moso up`".to_owned(),
        1..=NAME_BYTES_MAX if is_plain => return Ok(()),
        _ => format!("use 1 to {NAME_BYTES_MAX} letters, digits, '-', '_' and '.'"),
    };
    Err(ConnectError::Invalid(format!("{name:?} is not a valid context name (--context): {why}")))
}

impl Context {
    /// The name by which the user chooses it.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The cluster's own name.
    pub fn cluster(&self) -> &str {
        &self.record.cluster
    }

    /// Who has logged in, as their credentials say.
    pub fn user(&self) -> &str {
        &self.record.user
    }

    /// The addresses that the user gave, and those of all other nodes.
    pub fn addresses(&self) -> Vec<String> {
        let Record { named, nodes, .. } = &self.record;
        named.iter().chain(nodes.iter().filter(|node| !named.contains(node))).cloned().collect()
    }

    /// File with the certificates of the cluster's authority.
    pub fn ca(&self) -> PathBuf {
        self.folder().join("ca.pem")
    }

    /// When the present token expires. `None`: the user has a certificate.
    pub fn token_expires(&self) -> Option<SystemTime> {
        Claims::of(files::read(&self.token_file()).ok()??.trim())?.expires()
    }

    /// Whether the token is renewed before it expires.
    pub fn renews(&self) -> bool {
        self.stored_login().ok().flatten().is_some_and(|login| login.goes_on())
    }

    pub(crate) fn token_file(&self) -> PathBuf {
        self.folder().join("token")
    }

    pub(crate) fn identity_file(&self) -> PathBuf {
        self.folder().join("identity.pem")
    }

    pub(super) fn renewal_file(&self) -> PathBuf {
        self.folder().join("renewal.json")
    }

    /// `None`: the context has no refresh token.
    pub(super) fn stored_login(&self) -> Result<Option<Stored>> {
        files::read_json(&self.renewal_file())
    }

    pub(super) fn folder(&self) -> PathBuf {
        self.contexts.path(&self.name, &self.record.id)
    }

    pub(super) async fn lock(&self) -> Result<Lock> {
        self.contexts.lock(&self.name).await
    }

    pub(super) fn try_lock(&self) -> Result<Option<Lock>> {
        Lock::try_take(&self.contexts.path(&self.name, "lock"))
    }

    pub(super) fn save(&self) -> Result<()> {
        files::write_json(&self.contexts.path(&self.name, "json"), &self.record)
    }

    /// Whether this file has no authority that the context lacks, so that it cannot vouch for another cluster.
    pub(crate) fn trusts_all_of(&self, ca: &Path) -> Result<bool> {
        let read = |path| crate::net::tls::certificates(path).map_err(ConnectError::of);
        let own = self.ca();
        let own = read(&own)?;
        Ok(read(ca)?.iter().all(|certificate| own.contains(certificate)))
    }

    /// Keeps the cluster's present addresses, unless another process is writing. A later command will, then.
    pub(crate) fn remember(&self, nodes: Vec<String>) -> Result<()> {
        if nodes == self.record.nodes || nodes.is_empty() {
            return Ok(());
        }
        let Some(_lock) = self.try_lock()? else { return Ok(()) };
        let now = self.contexts.find(&self.name)?.filter(|now| now.record.id == self.record.id);
        now.map_or(Ok(()), |now| Context { record: Record { nodes, ..now.record }, ..now }.save())
    }
}
