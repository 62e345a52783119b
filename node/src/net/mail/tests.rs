//! Sends mail to a relay in the test.

use super::*;
use parking_lot::Mutex;
use rustls::ServerConfig;
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer};
use std::sync::Arc;
use tokio::io::{AsyncBufReadExt as _, AsyncRead, AsyncWrite, AsyncWriteExt as _, BufReader};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

const FROM: &str = "moso@example.org";

/// Replies that replace the usual ones, by the beginning of the command.
type Script = Vec<(String, String)>;

struct Relay {
    port: u16,
    certificate: CertificateDer<'static>,
    /// The commands so far, after `tls ` or `plain `. A mail's text counts as the command `.`.
    log: Arc<Mutex<Vec<String>>>,
}

impl Relay {
    async fn start(implicit_tls: bool, script: &[(&str, &str)]) -> Relay {
        let made = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
        let (certificate, key) = (made.cert.der().clone(), PrivatePkcs8KeyDer::from(made.signing_key.serialize_der()));
        let config = ServerConfig::builder_with_provider(Arc::new(moso_tls::provider()));
        let config = config.with_safe_default_protocol_versions().unwrap().with_no_client_auth();
        let tls = TlsAcceptor::from(Arc::new(config.with_single_cert(vec![certificate.clone()], key.into()).unwrap()));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let relay = Relay { port: listener.local_addr().unwrap().port(), certificate, log: Arc::default() };
        let script: Script = script.iter().map(|&(command, reply)| (command.into(), reply.into())).collect();
        let log = relay.log.clone();
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                if !implicit_tls && talk(&mut stream, "plain", true, &script, &log).await.is_none() {
                    continue;
                }
                if let Ok(mut stream) = tls.accept(stream).await {
                    talk(&mut stream, "tls", implicit_tls, &script, &log).await;
                }
            }
        });
        relay
    }

    /// `prefix`: the URL up to the host.
    fn server(&self, prefix: &str) -> Server {
        Server::new(&format!("{prefix}127.0.0.1:{}", self.port), FROM).unwrap()
    }

    /// Sends a mail, trusting the relay's certificate.
    async fn send(&self, server: &Server) -> Result<(), Undelivered> {
        server.send("ann@example.org", &notification(), std::slice::from_ref(&self.certificate)).await
    }

    /// The first words of the commands that came `over` TLS or plain text.
    fn commands(&self, over: &str) -> String {
        let log = self.log.lock();
        log.iter().filter_map(|line| line.strip_prefix(over)?.split(' ').nth(1)).collect::<Vec<_>>().join(" ")
    }
}

/// Serves a connection until it ends, or until TLS is to begin, which returns `Some`.
async fn talk(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    over: &str,
    greets: bool,
    script: &Script,
    log: &Mutex<Vec<String>>,
) -> Option<()> {
    let mut lines = BufReader::new(stream).lines();
    if greets {
        lines.get_mut().write_all(b"220 relay\r\n").await.ok()?;
    }
    let mut is_text = false;
    loop {
        let line = lines.next_line().await.ok()??;
        if is_text && line != "." {
            continue;
        }
        log.lock().push(format!("{over} {line}"));
        let scripted = script.iter().find(|(command, _)| line.starts_with(command)).map(|(_, reply)| &**reply);
        let reply = scripted.unwrap_or(match line.split(' ').next()? {
            "EHLO" => "250-relay\r\n250-STARTTLS\r\n250 AUTH LOGIN PLAIN",
            "STARTTLS" => "220 go on",
            "AUTH" => "235 welcome",
            "DATA" => "354 go on",
            "QUIT" => "221 bye",
            _ => "250 fine",
        });
        lines.get_mut().write_all(format!("{reply}\r\n").as_bytes()).await.ok()?;
        is_text = reply.starts_with("354");
        if reply.starts_with("220 go on") {
            return Some(());
        } else if reply.starts_with("220") {
            return None;
        }
    }
}

fn notification() -> Notification {
    Notification { id: "1".into(), subject: "Task 1".into(), text: "done".into(), json: String::new() }
}

fn plain(user: &str, password: &str) -> String {
    format!("AUTH PLAIN {}", BASE64_STANDARD.encode(format!("\0{user}\0{password}")))
}

fn is_temporary(sent: &Result<(), Undelivered>) -> bool {
    matches!(sent, Err(Undelivered::Temporary(_)))
}

#[test]
fn servers_and_addresses_are_read() {
    for (url, tls, host, port) in [
        ("smtp://relay.example.org", Tls::Opportunistic, "relay.example.org", 25),
        ("smtps://me@x:p:w@mail.example.org:466/", Tls::Implicit, "mail.example.org", 466),
        ("smtp://me:word@mail.example.org", Tls::Required, "mail.example.org", 587),
        ("smtp://[::1]", Tls::Opportunistic, "::1", 25),
        ("smtp://[::1]:26", Tls::Opportunistic, "::1", 26),
    ] {
        let server = Server::new(url, FROM).unwrap();
        assert_eq!((server.tls, &*server.host, server.port), (tls, host, port));
    }
    let unescaped = Server::new("smtp://me@x:p:w/?#%@mail.example.org", FROM).unwrap();
    assert_eq!(unescaped.credentials, [("me@x", "p:w/?#%").into()]);
    for wrong in ["", "relay.example.org", "smtp://", "smtp://x:y", "smtps://me@mail.example.org"] {
        assert!(Server::new(wrong, FROM).is_err(), "{wrong}");
    }
    assert_eq!(domain("ann.b+c@Example.org"), Some("Example.org"));
    for wrong in ["ann", "@x", "ann@", "a@b@c", "a b@c", "a@b>\r\nRCPT TO:<x@y", "a:b@c", "a@b, c@d", "ü@b"] {
        assert_eq!(domain(wrong), None, "{wrong}");
    }
}

#[test]
fn ehlo_gives_a_fully_qualified_name_or_an_address() {
    let name = |host, address: &str| ehlo_name(host, address.parse().unwrap()).to_string();
    assert_eq!(name("node-1.example.org", "192.0.2.1"), "node-1.example.org");
    assert_eq!(name("node-1", "2001:db8::1"), "[IPv6:2001:db8::1]");
    for host in ["node-1", "", "localhost.localdomain", "a_b.example.org", "node.", "192.0.2.7"] {
        assert_eq!(name(host, "192.0.2.1"), "[192.0.2.1]", "{host}");
    }
}

#[tokio::test]
async fn without_a_password_mail_is_encrypted_whatever_the_certificate() {
    let relay = Relay::start(false, &[]).await;
    assert_eq!(relay.server("smtp://").send("ann@example.org", &notification(), &[]).await, Ok(()));
    assert_eq!([relay.commands("plain"), relay.commands("tls")], ["EHLO STARTTLS", "EHLO MAIL RCPT DATA . QUIT"]);
    assert!(relay.log.lock()[0].contains('.'), "EHLO has a fully qualified name or an address");
}

#[tokio::test]
async fn without_tls_only_mail_without_a_password_is_sent() {
    for (script, before) in [
        (("EHLO", "250 relay"), ""),
        (("STARTTLS", "454 no certificate"), "EHLO STARTTLS QUIT "),
        (("STARTTLS", "220 but the handshake fails"), "EHLO STARTTLS "),
    ] {
        let relay = Relay::start(false, &[script]).await;
        assert_eq!(relay.send(&relay.server("smtp://")).await, Ok(()));
        assert_eq!(relay.commands("plain"), format!("{before}EHLO MAIL RCPT DATA . QUIT"));
        assert!(is_temporary(&relay.send(&relay.server("smtp://ann:word@")).await));
        assert!(!relay.commands("plain").contains("AUTH"));
    }
}

#[tokio::test]
async fn a_password_goes_only_to_a_trusted_relay() {
    for (implicit_tls, prefix) in [(false, "smtp://ann:word@"), (true, "smtps://ann:word@")] {
        let (relay, other) = (Relay::start(implicit_tls, &[]).await, Relay::start(implicit_tls, &[]).await);
        assert!(is_temporary(&other.send(&relay.server(prefix)).await), "another certificate is trusted");
        assert_eq!(relay.commands("tls"), "");
        assert_eq!(relay.send(&relay.server(prefix)).await, Ok(()));
        assert_eq!(relay.commands("tls"), "EHLO AUTH MAIL RCPT DATA . QUIT");
    }
}

#[tokio::test]
async fn text_that_follows_the_reply_to_starttls_is_no_reply_over_tls() {
    let relay = Relay::start(false, &[("STARTTLS", "220 go on\r\n250 injected\r\n235 injected")]).await;
    assert!(is_temporary(&relay.send(&relay.server("smtp://ann:word@")).await));
    assert_eq!(relay.commands("tls"), "");
}

#[tokio::test]
async fn the_relay_says_how_to_log_in() {
    let [user, password, ask_user, ask_password] =
        ["ann", "word", "Username:", "Password:"].map(|text| BASE64_STANDARD.encode(text));
    let (ask_user, ask_password) = (format!("334 {ask_user}"), format!("334 {ask_password}"));
    let login = [("EHLO", "250-relay\r\n250 AUTH LOGIN"), ("AUTH LOGIN", &ask_user), (&user, &ask_password)];
    let relay = Relay::start(true, &login).await;
    assert_eq!(relay.send(&relay.server("smtps://ann:word@")).await, Ok(()));
    assert_eq!(relay.commands("tls"), format!("EHLO AUTH {user} {password} MAIL RCPT DATA . QUIT"));

    let silent = Relay::start(true, &[("EHLO", "250 relay")]).await;
    assert_eq!(silent.send(&silent.server("smtps://ann:word@")).await, Ok(()));
    assert_eq!(silent.log.lock()[1], format!("tls {}", plain("ann", "word")));
}

#[tokio::test]
async fn credentials_are_decoded_or_else_sent_as_written() {
    let (prefix, decoded, written) = ("smtps://ann%40x:100%25@", plain("ann@x", "100%"), plain("ann%40x", "100%25"));
    let relay = Relay::start(true, &[(&written, "535 wrong")]).await;
    assert_eq!(relay.send(&relay.server(prefix)).await, Ok(()));
    assert_eq!(relay.log.lock()[1], format!("tls {decoded}"));

    let relay = Relay::start(true, &[(&decoded, "535 wrong")]).await;
    let server = relay.server(prefix);
    assert!(is_temporary(&relay.send(&server).await), "a wrong password says nothing about the mail");
    assert_eq!(relay.commands("tls"), "EHLO AUTH QUIT");
    assert_eq!([relay.send(&server).await, relay.send(&server).await], [Ok(()), Ok(())]);
}

#[tokio::test]
async fn only_a_refusal_of_the_mail_is_permanent() {
    let endless = "250-more\r\n".repeat(30_000) + "250 end";
    for (script, expected) in [
        (("EHLO", "554 go away"), "temporary"),
        (("RCPT", "451 later"), "temporary"),
        (("RCPT", "nonsense"), "temporary"),
        (("RCPT", &format!("250 {}", "x".repeat(300_000))), "temporary"),
        (("RCPT", &endless), "temporary"),
        (("RCPT", "550-no such\r\n550 user"), "permanent"),
        ((".", "554 spam"), "permanent"),
        (("QUIT", "500 what"), "delivered"),
    ] {
        let relay = Relay::start(false, &[script]).await;
        let result = match relay.send(&relay.server("smtp://")).await {
            Ok(()) => "delivered",
            Err(Undelivered::Temporary(_)) => "temporary",
            Err(Undelivered::Permanent(_)) => "permanent",
        };
        assert_eq!(result, expected, "{}: {:.40}", script.0, script.1);
    }
}
