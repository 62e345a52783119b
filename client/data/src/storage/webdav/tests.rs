use super::*;
use axum::body::Body;
use axum::http::{HeaderMap, Method, Uri};
use axum::response::IntoResponse as _;
use bytes::Bytes;
use std::sync::{Arc, Mutex};

fn wikipedia() -> Sums {
    Sums::parse(Some(9), Some("11e60398"), None)
}

/// Sends at most four bytes of the range that is asked for.
fn in_parts(headers: &HeaderMap) -> axum::response::Response {
    let start = headers.get("range").map_or(0, |range| usize::from(range.as_bytes()[6] - b'0'));
    let range = [("Content-Range", format!("bytes {start}-8/9"))];
    (StatusCode::PARTIAL_CONTENT, range, &"Wikipedia"[start..9.min(start + 4)]).into_response()
}

/// A server whose behaviour the path chooses. Returns a client, the server's address, and what it has stored.
async fn server() -> (Doors, String, Arc<Mutex<Option<Bytes>>>) {
    let stored = Arc::new(Mutex::new(None::<Bytes>));
    let (disk, folders) = (stored.clone(), Arc::new(Mutex::new(Vec::<String>::new())));
    let serve = async move |method: Method, uri: Uri, headers: HeaderMap, body: Bytes| {
        let mut disk = disk.lock().unwrap();
        let redirect = |code, to| (StatusCode::from_u16(code).unwrap(), [(LOCATION, to)]).into_response();
        match (method.as_str(), uri.path(), uri.path()[1..].parse::<u16>()) {
            _ if headers["authorization"] != "Bearer secret" => StatusCode::UNAUTHORIZED.into_response(),
            ("MKCOL", path, _)
                if path.len() > 3 && !folders.lock().unwrap().iter().any(|made| *made == path[..path.len() - 2]) =>
            {
                StatusCode::CONFLICT.into_response()
            }
            ("MKCOL", path, _) => {
                folders.lock().unwrap().push(path.to_owned());
                StatusCode::CREATED.into_response()
            }
            ("PUT", "/a/b/c/file", _) if folders.lock().unwrap().len() < 3 => StatusCode::CONFLICT.into_response(),
            ("PUT", "/a/b/nginx", _) if folders.lock().unwrap().len() < 2 => {
                StatusCode::INTERNAL_SERVER_ERROR.into_response()
            }
            ("GET", "/broken", _) => in_parts(&headers),
            ("PUT", ..) if !headers.contains_key(CONTENT_LENGTH) => StatusCode::LENGTH_REQUIRED.into_response(),
            (_, "/portal", _) => redirect(302, "/login"),
            (_, "/login", _) => Body::from_stream(futures::stream::empty::<std::io::Result<Bytes>>()).into_response(),
            (_, "/page", _) => "<a>in</a>".into_response(),
            ("HEAD", "/headless", _) | ("HEAD" | "GET", "/secret", _) => StatusCode::FORBIDDEN.into_response(),
            ("PUT", _, Ok(code)) => redirect(code, "/disk"),
            ("PUT", "/loop", _) => redirect(307, "/loop"),
            ("PUT", "/nowhere", _) => StatusCode::TEMPORARY_REDIRECT.into_response(),
            ("PUT", path, _) => {
                *disk = (path != "/lost").then(|| if path == "/cut" { body.slice(..4) } else { body });
                StatusCode::CREATED.into_response()
            }
            (_, path, _) => match disk.clone() {
                Some(file) => ([("Digest", if path == "/damaged" { "ADLER32=1" } else { "adler32=11E60398" })], file)
                    .into_response(),
                None => StatusCode::NOT_FOUND.into_response(),
            },
        }
    };
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(axum::serve(listener, axum::Router::new().fallback(serve)).into_future());
    let _ = moso_tls::provider().install_default();
    let http = Client::builder().no_proxy().redirect(reqwest::redirect::Policy::none()).build().unwrap();
    (Doors { http, token: || Some("secret".into()), certificate: Box::new(|| "none".into()) }, address, stored)
}

/// Uploads and verifies "Wikipedia". Also returns what the server has stored.
async fn upload(path: &str) -> (Result<()>, Option<Bytes>) {
    let (http, address, stored) = server().await;
    let address = address + path;
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "Wikipedia").unwrap();
    let result = async {
        assert!(http.put(file.path(), 9, &address, &Patience::brief()).await?);
        http.verify(&address, &wikipedia(), &Patience::brief()).await
    };
    let result = result.await;
    (result, stored.lock().unwrap().clone())
}

#[tokio::test]
async fn an_upload_follows_redirects_with_the_whole_file() {
    for path in ["/disk", "/301", "/302", "/307", "/308", "/headless", "/a/b/c/file", "/a/b/nginx"] {
        let (result, stored) = upload(path).await;
        assert_eq!((result.map_err(|error| error.to_string()), stored), (Ok(()), Some("Wikipedia".into())), "{path}");
    }
}

#[tokio::test]
async fn an_upload_that_is_not_stored_whole_fails() {
    for (path, why) in [
        ("/303", "status 303"),
        ("/nowhere", "status 307"),
        ("/loop", "more than 10 times"),
        ("/lost", "reports it as missing"),
        ("/cut", "is 4 bytes, expected 9"),
        ("/damaged", "checksum 00000001"),
        ("/portal", "/portal is 0 bytes, expected 9"),
        ("/page", "/page has the checksum"),
        ("/secret", "cannot read back the upload"),
    ] {
        let error = upload(path).await.0.unwrap_err();
        assert!(error.to_string().contains(why) && !error.is_temporary(), "{path}: {error}");
    }
}

#[tokio::test]
async fn a_page_does_not_pass_for_a_download() {
    let ((http, address, stored), to) = (server().await, tempfile::NamedTempFile::new().unwrap());
    *stored.lock().unwrap() = Some("Wikipedia".into());
    for (path, is_file) in [("/disk", true), ("/portal", false), ("/page", false)] {
        let mut copy = Download::new(Some(to.path()));
        let fetched = http.fetch(&format!("{address}{path}"), &wikipedia(), &mut copy, &Patience::brief()).await;
        let fetched = fetched.and_then(|()| wikipedia().check(&copy.sums(), path));
        assert_eq!(fetched.is_ok(), is_file, "{path}");
    }
}

#[test]
fn webdav_is_http_and_each_name_has_its_own_address() {
    for (replica, name, expected) in [
        ("davs://x:2880/y", "y", "https://x:2880/y"),
        ("dav://x/a%20b/a#1", "a#1", "http://x/a%20b/a%231"),
        ("http://x/b%25c", "b%25c", "http://x/b%2525c"),
        ("http://x/d/q?x\\\t ", "d/q?x\\\t ", "http://x/d/q%3Fx%5C%09%20"),
        ("https://x/a#1?sign=%2F", "a#1", "https://x/a%231?sign=%2F"),
        ("https://x/a%231", "a#1", "https://x/a%231"),
    ] {
        assert_eq!(reqwest::Url::parse(&address(replica, name).unwrap()).unwrap().as_str(), expected);
    }
    assert_eq!(address("root://x//y", "y"), None);
}

#[tokio::test]
async fn a_download_goes_on_where_it_has_ended() {
    let ((http, address, _), to) = (server().await, tempfile::NamedTempFile::new().unwrap());
    let (mut copy, mut sizes) = (Download::new(Some(to.path())), Vec::new());
    while let Err(error) = http.fetch(&format!("{address}/broken"), &wikipedia(), &mut copy, &Patience::brief()).await {
        assert!(error.is_temporary() && sizes.len() < 2, "{error}");
        sizes.push(copy.bytes());
    }
    assert_eq!((sizes, copy.sums(), std::fs::read(&to).unwrap()), (vec![4, 8], wikipedia(), b"Wikipedia".into()));
}

#[test]
fn a_token_is_neither_shown_nor_sent_in_the_clear() {
    let url = |text| Url::parse(text).unwrap();
    assert_eq!(shown(&url("https://x:1094/a?authz=Bearer%20secret")), "https://x:1094/a");
    let private = ["https://x/", "http://127.0.0.1/", "http://[::1]/", "http://x/"].map(|text| is_private(&url(text)));
    assert_eq!(private, [true, true, true, false]);
}

#[test]
fn a_redirect_that_does_not_escape_the_name_keeps_it() {
    let next = |from, to| redirected(&Url::parse(from).unwrap(), to).map(String::from).ok();
    assert_eq!(next("https://x/a%20b%231", "https://y/a%20b#1?z").unwrap(), "https://y/a%20b%231?z");
    assert_eq!(next("https://x/a%231", "https://y/a%231?z").unwrap(), "https://y/a%231?z");
    assert_eq!(next("https://x/a%3F1", "https://y/a?1?z"), None);
}
