//! Logins to `moso web` through a mock provider. `browser.rs` tries a real provider and a real browser.
//! The modules are about `moso login`.

mod contexts;
pub mod device;

use crate::common::http::head;
use crate::common::{self, Cluster, until};
use crate::web::Site;
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use moso_credentials::token::{SigningKey, ed25519_jwk};
use moso_local::LocalOptions;
use rcgen::{KeyPair, PKCS_ED25519};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};

const SECRET: &str = "ab+cd/ef=";
const ENCODED_SECRET: &str = "ab%2Bcd%2Fef%3D";

type Fields = BTreeMap<String, String>;

fn fields(query: &str) -> Fields {
    form_urlencoded::parse(query.as_bytes()).into_owned().collect()
}

/// The provider's behaviour, which tests change, and what it has seen.
#[derive(Default)]
struct Provider {
    /// The discovery document.
    document: Value,
    /// The secret as it must appear in the header. Empty: it must be in the form.
    basic: &'static str,
    /// Claims that replace the usual ones.
    claims: Value,
    /// The access token is opaque, so the nodes accept only the ID token.
    opaque: bool,
    /// The number of the only valid refresh token.
    refresh_token: u32,
    /// The forms that came with the right secret.
    forms: Vec<Fields>,
}

impl Provider {
    fn tokens(&mut self, key: &SigningKey, authorization: &str, form: Fields) -> (u16, Value) {
        let is_client = match self.basic {
            "" => authorization.is_empty() && form["client_secret"] == SECRET,
            secret => authorization == format!("Basic {}", BASE64_STANDARD.encode(format!("pages:{secret}"))),
        };
        if !is_client {
            return (401, json!({ "error": "invalid_client" }));
        }
        self.forms.push(form.clone());
        if form.get("refresh_token").is_some_and(|token| *token != self.refresh_token.to_string()) {
            return (400, json!({ "error": "invalid_grant" }));
        }
        self.refresh_token += 1;
        let now_s = common::now_ms() / 1_000;
        let mut claims = json!({
            "iss": self.document["issuer"], "sub": "anna", "aud": "pages", "iat": now_s, "exp": now_s + 3_600,
        });
        claims.as_object_mut().unwrap().extend(self.claims.as_object().cloned().unwrap_or_default());
        let token = key.sign_any(&claims).unwrap();
        let access_token = if self.opaque { "opaque" } else { &token };
        (
            200,
            json!({ "access_token": access_token, "id_token": token, "refresh_token": self.refresh_token.to_string() }),
        )
    }
}

async fn serve(listener: TcpListener, key: SigningKey, provider: Arc<Mutex<Provider>>) {
    while let Ok((stream, _)) = listener.accept().await {
        let (mut stream, mut line, mut headers) = (BufReader::new(stream), String::new(), Fields::new());
        while stream.read_line(&mut line).await.unwrap() > 2 {
            let (name, value) = line.trim().split_once(' ').unwrap();
            headers.insert(name.to_lowercase(), value.to_owned());
            line.clear();
        }
        let mut form = vec![0; headers.get("content-length:").map_or(0, |length| length.parse().unwrap())];
        stream.read_exact(&mut form).await.unwrap();
        let (code, body) = if headers.contains_key("post") {
            let authorization = headers.remove("authorization:").unwrap_or_default();
            provider.lock().unwrap().tokens(&key, &authorization, fields(str::from_utf8(&form).unwrap()))
        } else {
            (200, provider.lock().unwrap().document.clone())
        };
        let _ = stream.write_all(format!("HTTP/1.1 {code} X\r\nConnection: close\r\n\r\n{body}").as_bytes()).await;
    }
}

/// A provider, a node that accepts its tokens, and the pages.
struct Setup {
    provider: Arc<Mutex<Provider>>,
    site: Site,
    cluster: Cluster,
    folder: TempDir,
}

impl Setup {
    async fn start(flags: &[&str]) -> Setup {
        let (listener, folder) = (TcpListener::bind("127.0.0.1:0").await.unwrap(), tempfile::tempdir().unwrap());
        let issuer = format!("http://{}", listener.local_addr().unwrap());
        let document = json!({
            "issuer": issuer, "authorization_endpoint": format!("{issuer}/ask"), "token_endpoint": format!("{issuer}/token"),
        });
        let provider = Arc::new(Mutex::new(Provider { document, basic: ENCODED_SECRET, ..Provider::default() }));
        let pair = KeyPair::generate_for(&PKCS_ED25519).unwrap();
        let key = SigningKey::ed25519(pair.serialized_der(), pair.public_key_raw()).unwrap();
        tokio::spawn(serve(listener, key, provider.clone()));
        let write = |name: &str, text: String| {
            std::fs::write(folder.path().join(name), text).unwrap();
            folder.path().join(name).to_str().unwrap().to_owned()
        };
        let keys = write("keys.json", json!({ "keys": [ed25519_jwk(pair.public_key_raw())] }).to_string());
        let issuers = json!([{
            "issuer": issuer, "audience": ["pages"], "algorithms": ["EdDSA"], "keys": keys, "operator_groups": ["/ops"],
        }]);
        let env = vec![("MOSO_NODE_TOKEN_ISSUERS".to_owned(), write("issuers.json", issuers.to_string()))];
        let cluster =
            Cluster::start_with(LocalOptions { nodes: 1, secure: true, env, ..LocalOptions::default() }).await;
        let login = ["--login", &issuer, "--login-client", "pages", "--login-secret", &write("secret", SECRET.into())];
        let site = Site::start_with(&cluster, &[&login, flags].concat()).await;
        Setup { provider, site, cluster, folder }
    }

    fn provider(&self) -> MutexGuard<'_, Provider> {
        self.provider.lock().unwrap()
    }

    fn browser(&self) -> Browser {
        Browser { address: self.site.address.clone(), cookies: Fields::new() }
    }
}

/// Keeps cookies as browsers do.
#[derive(Clone)]
struct Browser {
    address: String,
    cookies: Fields,
}

impl Browser {
    /// The status of a page, and where it redirects to.
    async fn get(&mut self, path: &str) -> (u16, String) {
        let cookies: Vec<_> = self.cookies.iter().map(|(name, value)| format!("{name}={value}")).collect();
        let request = head(&self.address, "GET", path, &[&format!("Cookie: {}", cookies.join("; "))], 0);
        let (mut stream, mut reply) = (TcpStream::connect(&self.address).await.unwrap(), String::new());
        stream.write_all(request.as_bytes()).await.unwrap();
        tokio::time::timeout(common::DEADLINE, stream.read_to_string(&mut reply)).await.unwrap().unwrap();
        let headers = || reply.lines().take_while(|line| !line.is_empty());
        for cookie in headers().filter_map(|line| line.strip_prefix("set-cookie: ")) {
            assert!(cookie.len() <= 4_096 && cookie.contains("HttpOnly"), "{cookie}");
            let (name, value) = cookie.split(';').next().unwrap().split_once('=').unwrap();
            match cookie.contains("Max-Age=0") {
                true => self.cookies.remove(name),
                false => self.cookies.insert(name.to_owned(), value.to_owned()),
            };
        }
        let location = headers().find_map(|line| line.strip_prefix("location: ")).unwrap_or_default();
        (reply[9..12].parse().unwrap(), location.to_owned())
    }

    /// Follows a link that leads to the provider. Returns the fields of the request there.
    async fn go_to_provider(&mut self, path: &str) -> Fields {
        fields(self.get(path).await.1.split_once("/ask?").expect("the browser goes to the provider").1)
    }

    async fn log_in(&mut self, to: &str) -> (u16, String) {
        let request = self.go_to_provider(&format!("/login?to={to}")).await;
        self.get(&format!("/login?code=c&state={}", request["state"])).await
    }
}

#[tokio::test]
async fn a_login_needs_its_state_and_sends_the_secret_as_the_provider_wants_it() {
    let setup = Setup::start(&[]).await;
    let mut browser = setup.browser();
    assert_eq!(browser.get("/login?code=c&state=").await.0, 401);
    let request = browser.go_to_provider("/login").await;
    assert_eq!((&*request["code_challenge_method"], &*request["client_id"]), ("S256", "pages"));
    assert_eq!(browser.get("/login?code=c&state=other").await.0, 401);
    assert!(setup.provider().forms.is_empty());
    for basic in [ENCODED_SECRET, SECRET] {
        setup.provider().basic = basic;
        assert_eq!(browser.log_in("/jobs").await, (303, "/jobs".into()), "{basic}");
    }
    assert_eq!(setup.provider().forms[0]["code_verifier"].len(), 43);
    setup.provider().basic = "another";
    assert_eq!(browser.log_in("/jobs").await.0, 500);
    let secret = setup.folder.path().join("secret");
    std::fs::write(&secret, "\u{feff}another\r\n").unwrap();
    assert_eq!(browser.log_in("/jobs").await.0, 303, "a new secret needs no restart");
    std::fs::write(&secret, SECRET).unwrap();
    setup.provider().basic = "";
    setup.provider().document["token_endpoint_auth_methods_supported"] = json!(["client_secret_post"]);
    assert_eq!(browser.log_in("/jobs").await.0, 303);
    setup.provider().document["issuer"] = json!("https://other.invalid");
    assert_eq!(browser.get("/login").await.0, 500);
}

#[tokio::test]
async fn after_a_login_the_browser_stays_on_this_site() {
    let setup = Setup::start(&[]).await;
    let mut browser = setup.browser();
    let long = format!("/jobs?q={}", "x".repeat(5_000));
    for page in ["/jobs?q=owner:anna", &long] {
        assert_eq!(browser.log_in(page).await, (303, page.into()));
    }
    for to in ["", "https://", "//", "/%5C", "/%09/", "/%0A/", "/%0D%5C", "/.//", "/a/..//", "%20//", "javascript:"] {
        assert_eq!(browser.log_in(&format!("{to}other.invalid/x")).await, (303, "/".into()), "{to}");
    }
    assert_eq!(browser.get(&format!("//other.invalid/x?key={}", setup.site.key)).await, (303, "/".into()));
    assert!(
        !common::http::request(&setup.site.address, "GET", "//other.invalid/", &[], b"")
            .await
            .body
            .contains("action=\"//")
    );
}

#[tokio::test]
async fn groups_are_requested_where_they_are_offered_and_allowed() {
    let setup = Setup::start(&[]).await;
    let mut browser = setup.browser();
    assert_eq!(browser.go_to_provider("/login").await["scope"], "openid profile");
    setup.provider().document["scopes_supported"] = json!(["openid", "wlcg.groups"]);
    let first = browser.go_to_provider("/login?to=/jobs").await;
    assert_eq!(first["scope"], "openid profile wlcg.groups");
    let refusal = |request: &Fields| format!("/login?error=invalid_scope&state={}", request["state"]);
    let second = browser.go_to_provider(&refusal(&first)).await;
    assert_eq!(second["scope"], "openid profile");
    assert_eq!(browser.clone().get(&refusal(&second)).await.0, 401, "there is no third attempt");
    assert_eq!(browser.get(&format!("/login?code=c&state={}", second["state"])).await, (303, "/jobs".into()));

    let setup = Setup::start(&["--login-scope", "openid email"]).await;
    setup.provider().document["scopes_supported"] = json!(["openid", "wlcg.groups"]);
    assert_eq!(setup.browser().go_to_provider("/login").await["scope"], "openid email");
}

#[tokio::test]
async fn a_token_may_be_longer_than_a_cookie() {
    let setup = Setup::start(&[]).await;
    let mut browser = setup.browser();
    // The short token must not be joined with what is left of the long one.
    for bytes in [9_000, 10] {
        setup.provider().claims = json!({ "padding": "x".repeat(bytes) });
        assert_eq!(browser.log_in("/").await.0, 303);
        // As after a restart of the pages.
        browser.cookies.retain(|name, _| !name.ends_with("session"));
        assert_eq!(browser.get("/jobs").await.0, 200, "{bytes}");
    }
}

#[tokio::test]
async fn a_login_is_refreshed_once_at_a_time_until_the_provider_refuses() {
    let setup = Setup::start(&[]).await;
    // Nodes allow for clocks that differ, so they still accept such a token. Its refresh is due at once.
    let expiring = || json!({ "exp": common::now_ms() / 1_000 + 1 });
    let requests = || setup.provider().forms.len();
    for opaque in [false, true] {
        let mut browser = setup.browser();
        setup.provider().opaque = opaque;
        setup.provider().claims = expiring();
        assert_eq!(browser.log_in("/").await.0, 303);
        let before = requests();
        setup.provider().claims = json!({ "wlcg.groups": ["/ops"] });
        let uses_new_token = async || {
            let tabs = (0..8).map(|_| async { browser.clone().get("/audit").await.0 });
            futures::future::join_all(tabs).await == [200; 8]
        };
        until("the refreshed token makes her an operator", uses_new_token).await;
        assert_eq!(requests(), before + 1);
        let bob = crate::security::token(&setup.cluster, "bob", &[], &["submitter"]);
        assert_eq!(browser.get(&format!("/?key={bob}")).await.0, 303);
        assert_eq!(browser.get("/audit").await.0, 403, "another login replaces the session");
    }

    let mut browser = setup.browser();
    setup.provider().claims = expiring();
    assert_eq!(browser.log_in("/").await.0, 303);
    let before = requests();
    let refreshes = async |browser: &mut Browser, count| {
        browser.get("/jobs").await;
        requests() >= before + count
    };
    until("each refresh uses the newest refresh token", async || refreshes(&mut browser, 3).await).await;
    setup.provider().refresh_token += 1;
    let count = requests() - before + 1;
    until("a refresh is refused", async || refreshes(&mut browser, count).await).await;
    assert!(!refreshes(&mut browser, count + 1).await, "a refused refresh is not repeated");
}
