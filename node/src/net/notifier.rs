//! Sends notifications to web hooks and by mail, but only where the configuration file allows: a cluster that called
//! any address that a user names would be a way into the private network.

use super::mail::{Server, domain};
use super::web::{Address, call, trusting};
use crate::config::Config;
use hyper::body::Bytes;
use hyper::{Request, StatusCode, header};
use rustls::ClientConfig;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;

/// A server must take a message within this time.
const TIME: Duration = Duration::from_secs(10);

/// A message about a task, in the forms for mail and for web hooks.
pub struct Notification {
    /// Stays the same when the notification is sent again, so that receivers can drop duplicates.
    pub id: String,
    pub subject: String,
    /// The body of a mail.
    pub text: String,
    /// The body of a request to a web hook.
    pub json: String,
}

/// Why a notification did not arrive.
#[derive(Debug, PartialEq, Eq)]
pub enum Undelivered {
    /// A retry may succeed.
    Temporary(String),
    /// The target refuses the notification.
    Permanent(String),
}

#[derive(Default)]
pub struct Notifier {
    /// The allowed servers, as [`Address::site`] names them, and the allowed mail domains, with their `@`.
    allowed: Vec<String>,
    mail: Option<Server>,
}

impl Notifier {
    /// # Errors
    /// What is wrong in the configuration file.
    pub fn new(config: &Config) -> Result<Notifier, String> {
        let items = config.notify.split(',').map(str::trim).filter(|item| !item.is_empty());
        let site = |item: &str| match Address::new(item) {
            _ if item.starts_with('@') => Ok(item.to_ascii_lowercase()),
            Ok(address) if address.path == "/" => Ok(address.site()),
            Ok(_) => Err(format!("notify: {item} must be a server without a path, such as https://hooks.example.org")),
            Err(why) => Err(format!("notify: {item}: {why}, or be a mail domain such as @example.org")),
        };
        let allowed: Vec<String> = items.map(site).collect::<Result<_, _>>()?;
        if !allowed.iter().any(|site| site.starts_with('@')) {
            return Ok(Notifier { allowed, mail: None });
        }
        Ok(Notifier { mail: Some(Server::new(&config.mail_server, &config.mail_from)?), allowed })
    }

    /// # Errors
    /// Why nothing may be sent to this target.
    pub fn check(&self, target: &str) -> Result<(), String> {
        let site = match domain(target) {
            Some(domain) => format!("@{}", domain.to_ascii_lowercase()),
            None => Address::new(target).map_err(|why| format!("{target:.100}: {why}, or be a mail address"))?.site(),
        };
        if self.allowed.contains(&site) {
            return Ok(());
        }
        let text = match &self.allowed[..] {
            [] => "this cluster sends no messages".to_owned(),
            allowed => format!("this cluster sends messages to {} only, not to {site}", allowed.join(", ")),
        };
        Err(format!("{text}: operators choose where with `notify` in the nodes' configuration files"))
    }

    /// Sends a notification once.
    ///
    /// # Errors
    /// [`Undelivered`].
    pub async fn send(&self, target: &str, notification: &Notification) -> Result<(), Undelivered> {
        self.check(target).map_err(Undelivered::Temporary)?;
        let sent = async {
            match &self.mail {
                Some(mail) if domain(target).is_some() => mail.send(target, notification).await,
                _ => to_hook(target, notification).await,
            }
        };
        timeout(TIME, sent).await.unwrap_or_else(|_| Err(Undelivered::Temporary(format!("no answer within {TIME:?}"))))
    }
}

/// Trusts the servers that the system trusts.
pub async fn trusted() -> Result<ClientConfig, Undelivered> {
    let tls = tokio::task::spawn_blocking(|| trusting("SSL_CERT_FILE", None)).await;
    tls.map_err(|error| error.to_string()).flatten().map_err(Undelivered::Temporary)
}

async fn to_hook(target: &str, notification: &Notification) -> Result<(), Undelivered> {
    let address = Address::new(target).map_err(Undelivered::Permanent)?;
    let tls = trusted().await?;
    let request = Request::post(&address.path)
        .header(header::CONTENT_TYPE, "application/json")
        .header("Idempotency-Key", &notification.id);
    // What a hook answers does not matter.
    match call(&address, Arc::new(tls), request, Bytes::from(notification.json.clone()), 0).await {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(status)) => {
            let again = status.is_server_error()
                || [StatusCode::TOO_MANY_REQUESTS, StatusCode::REQUEST_TIMEOUT].contains(&status);
            let text = format!("the server answered {status}");
            Err(if again { Undelivered::Temporary(text) } else { Undelivered::Permanent(text) })
        }
        Err(error) => Err(Undelivered::Temporary(error)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_go_only_where_the_operator_allows() {
        let config = |notify: &str| Config {
            notify: notify.into(),
            mail_server: "smtp://relay.example.org".into(),
            mail_from: "moso@example.org".into(),
            ..Config::default()
        };
        let notifier = Notifier::new(&config("https://hooks.example.org, http://127.0.0.1:81, @example.org")).unwrap();
        for good in ["https://Hooks.example.org/a?b", "http://127.0.0.1:81/", "ann@Example.org"] {
            assert_eq!(notifier.check(good), Ok(()));
        }
        for bad in [
            "http://hooks.example.org/",
            "https://hooks.example.org:8443/",
            "https://hooks.example.org@10.0.0.1/",
            "https://hooks.example.org.evil.example/",
            "http://127.0.0.1:82/",
            "http://169.254.169.254/",
            "ann@evil.example",
            "ann@evil.example, bob@example.org",
            "ann",
            "file:///etc/passwd",
        ] {
            assert!(notifier.check(bad).is_err(), "{bad}");
        }
        assert!(Notifier::default().check("https://hooks.example.org/").unwrap_err().contains("sends no messages"));
        for wrong in ["hooks.example.org", "https://hooks.example.org/path", "*"] {
            assert!(Notifier::new(&config(wrong)).is_err(), "{wrong}");
        }
        assert!(Notifier::new(&Config { notify: "@example.org".into(), ..Config::default() }).is_err());
    }
}
