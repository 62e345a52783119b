//! Logins that are remembered, as `moso login` makes them and [`Client::from_env`](crate::Client::from_env) uses them.
//!
//! A login has three steps: trust the cluster's authority ([`Target`]), get [`Credentials`], and keep both as a
//! [`Context`]. Nothing secret is sent before the first step is done.
//!
//! ```no_run
//! use moso_client::login::{Contexts, Credentials, Target};
//!
//! # async fn example() -> Result<(), moso_client::ConnectError> {
//! let target = Target::with_ca(vec!["moso1.example:7400".into()], "ca.pem".as_ref()).await?;
//! let device = target.provider(None)?.start(None).await?;
//! println!("open {} and enter {}", device.address(), device.user_code());
//! let credentials = Credentials::Provider(device.finish().await?);
//! Contexts::of_user()?.log_in(&target, None, credentials).await?;
//! # Ok(())
//! # }
//! ```

mod claims;
mod contexts;
mod device;
mod enter;
mod files;
mod fingerprint;
pub mod oauth;
mod refresh;
mod renewal;
mod target;

pub use claims::Claims;
pub use contexts::{Context, Contexts, LOCAL};
pub use device::{DeviceLogin, Granted, Provider};
pub use enter::Credentials;
pub use fingerprint::Fingerprint;
pub(crate) use renewal::Renewal;
pub use target::{Target, Unconfirmed, node_address};

use crate::discovery::discover::ConnectError;

type Result<T> = std::result::Result<T, ConnectError>;

/// Maximum length of another party's text in a message, characters.
const QUOTED_CHARS_MAX: usize = 500;

/// Another party's text, fit for a terminal.
fn printable(text: &str) -> String {
    let shown = |c: char| match c {
        '"' | '\'' | '\\' => c.to_string(),
        c => c.escape_debug().to_string(),
    };
    text.chars().take(QUOTED_CHARS_MAX).map(shown).collect()
}

fn now_s() -> u64 {
    std::time::UNIX_EPOCH.elapsed().map_or(0, |time| time.as_secs())
}
