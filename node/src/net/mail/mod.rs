//! Gives mail to a server (SMTP, RFC 5321).

use super::notifier::{Notification, Undelivered, trusted};
use super::web::{Stream, connect, secure};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use std::sync::Arc;
use std::time::SystemTime;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};

/// Bytes of a line of an answer.
const LINE_BYTES_MAX: u64 = 1_000;
/// Bytes of a line of encoded text: 76 characters.
const TEXT_BYTES: usize = 57;

/// When TLS begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Tls {
    Never,
    /// After a greeting in plain text (STARTTLS, RFC 3207).
    Greeted,
    AtOnce,
}

/// A server that takes mail, and the address from which it comes.
#[derive(Debug, PartialEq, Eq)]
pub struct Server {
    tls: Tls,
    host: String,
    port: u16,
    /// Name and password.
    login: Option<(String, String)>,
    from: String,
}

/// The domain of a mail address.
pub fn domain(address: &str) -> Option<&str> {
    let is_word = |text: &str, more: &str| {
        !text.is_empty() && text.len() <= 250 && text.chars().all(|c| c.is_ascii_alphanumeric() || more.contains(c))
    };
    let (name, domain) = address.split_once('@')?;
    (is_word(name, ".!#$%&'*+/=?^_`{|}~-") && is_word(domain, ".-")).then_some(domain)
}

impl Server {
    /// `url`: `smtp://HOST:PORT`, or with a password, which is only sent over TLS, `smtp://USER:PASSWORD@HOST:PORT` or `smtps://…`.
    pub fn new(url: &str, from: &str) -> Result<Server, String> {
        let (scheme, rest) = url.split_once("://").unwrap_or_default();
        let (login, place) = rest.rsplit_once('@').map_or((None, rest), |(login, place)| (Some(login), place));
        let login =
            login.map(|login| login.split_once(':').ok_or("mail_server: expected USER:PASSWORD before the host"));
        let login = login.transpose()?.map(|(name, password)| (name.to_owned(), password.to_owned()));
        let (tls, port) = match scheme {
            "smtp" if login.is_none() => (Tls::Never, 25),
            "smtp" => (Tls::Greeted, 587),
            "smtps" => (Tls::AtOnce, 465),
            _ => return Err("mail_server: expected smtp://HOST, or smtps://HOST for TLS".to_owned()),
        };
        let (host, port) = match place.trim_end_matches('/').rsplit_once(':') {
            Some((host, port)) => (host, port.parse().map_err(|_| format!("mail_server: {port} is no port"))?),
            None => (place.trim_end_matches('/'), port),
        };
        if host.is_empty() || domain(from).is_none() {
            return Err(
                "mail_server and mail_from: expected a host, and an address such as moso@example.org".to_owned()
            );
        }
        Ok(Server { tls, host: host.to_owned(), port, login, from: from.to_owned() })
    }

    /// Sends a notification to an address that has a [`domain`].
    pub async fn send(&self, to: &str, notification: &Notification) -> Result<(), Undelivered> {
        // A server that does not let the node in says nothing about the notification.
        let later = |(Undelivered::Temporary(text) | Undelivered::Permanent(text))| Undelivered::Temporary(text);
        let mut stream = self.open().await.map_err(later)?;
        say(&mut stream, &format!("MAIL FROM:<{}>", self.from)).await?;
        say(&mut stream, &format!("RCPT TO:<{to}>")).await?;
        say(&mut stream, "DATA").await?;
        say(&mut stream, &format!("{}\r\n.", self.message(to, notification))).await
    }

    /// A connection to the server, which knows who sends.
    async fn open(&self) -> Result<Line, Undelivered> {
        let lost = |error| Undelivered::Temporary(format!("{}: {error}", self.host));
        let tls = if self.tls == Tls::Never { None } else { Some(trusted().await?) };
        let tls = tls.map(|mut tls| {
            // Some servers refuse those who ask for HTTP.
            tls.alpn_protocols.clear();
            Arc::new(tls)
        });
        let first = tls.clone().filter(|_| self.tls == Tls::AtOnce);
        let mut stream = BufReader::new(connect(&self.host, self.port, first).await.map_err(lost)?);
        answer(&mut stream).await?;
        say(&mut stream, "EHLO moso").await?;
        if let (Some(tls), Tls::Greeted) = (tls, self.tls) {
            say(&mut stream, "STARTTLS").await?;
            // Somebody else may have added it, and it would count as an answer over TLS.
            if !stream.buffer().is_empty() {
                return Err(lost("it sent more than an answer before TLS began".to_owned()));
            }
            stream = BufReader::new(secure(stream.into_inner(), &self.host, tls).await.map_err(lost)?);
            say(&mut stream, "EHLO moso").await?;
        }
        if let Some((name, password)) = &self.login {
            let login = BASE64_STANDARD.encode(format!("\0{name}\0{password}"));
            say(&mut stream, &format!("AUTH PLAIN {login}")).await?;
        }
        Ok(stream)
    }

    /// The text is encoded, so that names in it remain text.
    fn message(&self, to: &str, Notification { id, subject, text, .. }: &Notification) -> String {
        let (from, date) = (&self.from, httpdate::fmt_http_date(SystemTime::now()));
        let at = domain(from).unwrap_or_default();
        let text: Vec<_> = text.as_bytes().chunks(TEXT_BYTES).map(|line| BASE64_STANDARD.encode(line)).collect();
        format!(
            "From: moso <{from}>\r\nTo: {to}\r\nSubject: {subject}\r\nMessage-ID: <{id}@{at}>\r\nDate: {date}\r\n\
             MIME-Version: 1.0\r\nContent-Type: text/plain; charset=utf-8\r\nContent-Transfer-Encoding: base64\r\n\r\n{}",
            text.join("\r\n")
        )
    }
}

type Line = BufReader<Box<dyn Stream>>;

async fn say(stream: &mut Line, text: &str) -> Result<(), Undelivered> {
    let lost = |error: std::io::Error| Undelivered::Temporary(error.to_string());
    stream.write_all(format!("{text}\r\n").as_bytes()).await.map_err(lost)?;
    stream.flush().await.map_err(lost)?;
    answer(stream).await
}

/// Reads an answer, whose last line has a space after its code.
async fn answer(stream: &mut Line) -> Result<(), Undelivered> {
    loop {
        let mut line = String::new();
        let read = (&mut *stream).take(LINE_BYTES_MAX).read_line(&mut line).await;
        let text = format!("the mail server said {:?}", line.trim_end());
        match (read, line.as_bytes()) {
            (Ok(_), [b'2' | b'3', _, _, b'-', ..]) => {}
            (Ok(_), [b'2' | b'3', ..]) => return Ok(()),
            (Ok(_), [b'5', ..]) => return Err(Undelivered::Permanent(text)),
            (Ok(_), _) => return Err(Undelivered::Temporary(text)),
            (Err(error), _) => return Err(Undelivered::Temporary(error.to_string())),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn servers_and_addresses_are_read() {
        let server = |url| Server::new(url, "moso@example.org");
        let relay = server("smtp://relay.example.org").unwrap();
        assert_eq!((relay.tls, &*relay.host, relay.port, relay.login), (Tls::Never, "relay.example.org", 25, None));
        let own = server("smtps://me@x:p:w@mail.example.org:466/").unwrap();
        assert_eq!((own.tls, &*own.host, own.port), (Tls::AtOnce, "mail.example.org", 466));
        let greeted = server("smtp://me:word@mail.example.org").unwrap();
        assert_eq!((greeted.tls, greeted.port), (Tls::Greeted, 587), "a password needs TLS");
        assert_eq!(own.login, Some(("me@x".into(), "p:w".into())));
        for wrong in ["", "relay.example.org", "smtp://", "smtp://x:y", "smtps://me@mail.example.org"] {
            assert!(server(wrong).is_err(), "{wrong}");
        }
        assert_eq!(domain("ann.b+c@Example.org"), Some("Example.org"));
        for wrong in ["ann", "@x", "ann@", "a@b@c", "a b@c", "a@b>\r\nRCPT TO:<x@y", "a:b@c", "a@b, c@d", "ü@b"] {
            assert_eq!(domain(wrong), None, "{wrong}");
        }
    }
}
