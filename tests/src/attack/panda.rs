//! Invalid and excessive requests on the port for PanDA's programs.

use super::client::Script;
use super::probe::Case;
use super::{
    Group,
    How::{Cut, Play, Refuse},
};
use flate2::Compression;
use flate2::write::GzEncoder;
use moso_panda::limits::{BODY_BYTES_MAX, HEAD_TIME};
use std::io::Write as _;
use std::time::Duration;

const UPDATE: &str = "/api/v1/pilot/update_job";
const UPLOAD: &str = "/api/v1/file_server/upload_cache_file";
const FORM: &str = "Content-Type: multipart/form-data; boundary=b\r\n";
const FILE: &str = "--b\r\nContent-Disposition: form-data; name=\"file\"; filename=";
/// The default of `panda_body_s`.
const BODY_TIME: Duration = Duration::from_secs(60);

pub(super) const GROUPS: &[Group] = &[
    Group {
        port: "panda",
        must: "4xx, or cut off",
        attacks: &[
            ("bad_request_line", Refuse(8, bad_request_lines)),
            ("bad_heads", Refuse(8, bad_heads)),
            ("head_flood", Cut(4, head_flood, Duration::ZERO)),
            ("path_tricks", Refuse(12, path_tricks)),
        ],
    },
    Group {
        port: "panda",
        must: "413 before the body is read, or once it inflates to more than 16 MiB",
        attacks: &[("told_too_large", Refuse(4, told_too_large)), ("gzip_bomb", Refuse(4, gzip_bombs))],
    },
    Group {
        port: "panda",
        must: "400",
        attacks: &[("bad_chunks", Refuse(4, bad_chunks)), ("broken_gzip", Refuse(4, broken_gzip))],
    },
    Group {
        port: "panda",
        must: "refused with a message, without any effect",
        attacks: &[
            ("deep_json", Refuse(4, deep_json)),
            ("wrong_content_types", Refuse(8, wrong_content_types)),
            ("many_arguments", Refuse(4, many_arguments)),
            ("multipart_of_heads", Refuse(4, multipart_of_heads)),
            ("upload_tricks", Refuse(12, upload_tricks)),
        ],
    },
    Group {
        port: "panda",
        must: "413, or cut off once the body is too large",
        attacks: &[
            ("chunked_without_end", Play(4, |_| endless(UPDATE, "", ""))),
            (
                "multipart_without_end",
                Play(4, |_| {
                    endless(UPLOAD, FORM, &format!("{FILE}\"jobO.0123456789abcdef0123456789abcdef.tar.gz\"\r\n\r\n"))
                }),
            ),
        ],
    },
    Group {
        port: "panda",
        must: "cut off within 60 s, or 30 s in the head",
        attacks: &[
            ("slow_body", Cut(200, |_| slow(&begin(UPDATE, "Content-Length: 1000000\r\n\r\n")), BODY_TIME)),
            ("slow_head", Cut(200, |_| slow(&begin(UPDATE, "X: ")), HEAD_TIME)),
            ("churn", Play(32, |_| Script { first: begin(UPDATE, ""), leaves: true, ..Script::default() })),
        ],
    },
];

/// A request up to its own header lines.
fn begin(path: &str, lines: &str) -> Vec<u8> {
    format!("POST {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n{lines}").into_bytes()
}

fn post(path: &str, lines: &str, body: &[u8]) -> Vec<u8> {
    [begin(path, lines), format!("Content-Length: {}\r\n\r\n", body.len()).into_bytes(), body.to_vec()].concat()
}

fn json(body: &[u8]) -> Vec<u8> {
    post(UPDATE, "Content-Type: application/json\r\n", body)
}

fn get(path: &str) -> Vec<u8> {
    format!("GET {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n").into_bytes()
}

fn case(what: &'static str, request: Vec<u8>, codes: &'static [u16]) -> Case {
    Case { what, request, codes, never: "\"success\":true" }
}

fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut out = GzEncoder::new(Vec::new(), Compression::fast());
    out.write_all(bytes).and_then(|()| out.finish()).expect("memory takes all that is written")
}

fn bad_request_lines() -> Vec<Case> {
    let lines: [&[u8]; 7] = [
        b"\r\n\r\n\r\nnothing\r\n\r\n",
        b"GET\r\n\r\n",
        b"GET /api/v1/system/is_alive HTTP/9.9\r\n\r\n",
        b"\x16\x03\x01\x00\x20 this is no HTTP\r\n\r\n",
        b"GET /\x00\xff HTTP/1.1\r\nHost: x\r\n\r\n",
        b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n",
        b"GET http://[::1 HTTP/1.1\r\nHost: x\r\n\r\n",
    ];
    lines.map(|line| case("request line", line.to_vec(), &[400, 404, 405, 505])).to_vec()
}

fn bad_heads() -> Vec<Case> {
    let heads = [
        "no colon here",
        "X\0Y: z",
        "Content-Length: 5\r\nContent-Length: 6",
        "Content-Length: -1",
        "Transfer-Encoding: chunked, identity",
        "X: a\r\n  folded\r\nContent-Length: 99999999999999999999999",
    ];
    heads.map(|head| case("head", begin(UPDATE, &format!("{head}\r\n\r\n")), &[400, 413, 431])).to_vec()
}

/// An endless head.
fn head_flood(_: &super::victim::Target) -> Script {
    let flood = b"X: yyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyy\r\n".repeat(100);
    Script { first: begin(UPDATE, ""), flood, ..Script::default() }
}

fn told_too_large() -> Vec<Case> {
    let head = |length: u64| begin(UPDATE, &format!("Content-Length: {length}\r\n\r\n"));
    let lengths = [BODY_BYTES_MAX as u64 + 1, 1 << 40, u64::MAX];
    lengths.map(|length| case("told length", head(length), &[400, 413, 431])).to_vec()
}

fn bad_chunks() -> Vec<Case> {
    let bodies = ["xyz\r\n", "fffffffffffffffff\r\n", "-5\r\n12345\r\n", "5;a=\0\x01\r\n1234567\r\n"];
    let request = |body| begin(UPDATE, &format!("Transfer-Encoding: chunked\r\n\r\n{body}"));
    bodies.map(|body| case("chunks", request(body), &[400])).to_vec()
}

/// An endless body in chunks, after a first one.
fn endless(path: &str, lines: &str, chunk: &str) -> Script {
    let mut first = begin(path, &format!("{lines}Transfer-Encoding: chunked\r\n\r\n"));
    if !chunk.is_empty() {
        first.extend(format!("{:x}\r\n{chunk}\r\n", chunk.len()).into_bytes());
    }
    let flood = [b"10000\r\n".as_slice(), &[b' '; 0x1_0000], b"\r\n"].concat();
    Script { first, flood, ..Script::default() }
}

/// Sends the beginning at once, and then one byte at a time.
fn slow(begin: &[u8]) -> Script {
    let first = [begin, &[b' '; 10_000]].concat();
    Script { first, slow_from: begin.len(), slowly: true, ..Script::default() }
}

/// Small bodies that inflate to huge ones.
fn gzip_bombs() -> Vec<Case> {
    let twice = gzip(&vec![b' '; BODY_BYTES_MAX]).repeat(2);
    let bomb = gzip(&vec![b' '; BODY_BYTES_MAX + 1]);
    vec![case("bomb", json(&bomb), &[413]), case("two in one", json(&twice), &[413])]
}

fn broken_gzip() -> Vec<Case> {
    let good = gzip(br#"{"job_id": 1, "job_status": "running", "attempt_nr": 1}"#);
    let mut wrong_sum = good.clone();
    wrong_sum[good.len() - 5] ^= 1;
    vec![
        case("head of gzip only", json(&good[..12]), &[400]),
        case("half of a gzip", json(&good[..good.len() / 2]), &[400]),
        case("gzip with a wrong sum", json(&wrong_sum), &[400]),
        case("gzip of another method", json(&[0x1f, 0x8b, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10]), &[400]),
    ]
}

fn deep_json() -> Vec<Case> {
    vec![
        case("lists in lists", json(&b"[".repeat(1 << 20)), &[400]),
        case("objects in objects", json(&br#"{"a":"#.repeat(200_000)), &[400]),
        case("deep, gzip", json(&gzip(&b"[".repeat(8 << 20))), &[400]),
        case("numbers", json(&[b"{\"job_id\": ".as_slice(), &[b'9'; 100_000], b"}"].concat()), &[200, 400]),
    ]
}

fn wrong_content_types() -> Vec<Case> {
    let kinds = ["text/html", "multipart/form-data; boundary=b", "multipart/form-data", "application/xml", "\u{e9}"];
    let body = b"--b\r\nContent-Disposition: form-data; name=\"job_id\"\r\n\r\n1\r\n--b--\r\n";
    let with =
        |path, kind: &str| case("content type", post(path, &format!("Content-Type: {kind}\r\n"), body), &[200, 400]);
    kinds.iter().flat_map(|kind| [with(UPDATE, kind), with(UPLOAD, kind)]).collect()
}

fn many_arguments() -> Vec<Case> {
    let form = post(UPDATE, "Content-Type: application/x-www-form-urlencoded\r\n", &b"job_id=1&".repeat(20_000));
    let query = get(&format!("/api/v1/pilot/get_job_status?{}", "a&".repeat(20_000)));
    vec![case("arguments of a form", form, &[400]), case("arguments of a query", query, &[400, 414, 431])]
}

/// A part with a huge head, and a huge number of parts.
fn multipart_of_heads() -> Vec<Case> {
    let head = [b"--b\r\n".as_slice(), &b"X: y\r\n".repeat(100_000)].concat();
    let parts = b"--b\r\nContent-Disposition: form-data; name=\"x\"\r\n\r\n\r\n".repeat(10_000);
    [head, parts].map(|body| case("parts", post(UPLOAD, FORM, &body), &[200, 400])).to_vec()
}

/// File names that lead out of the folder for uploads.
fn upload_tricks() -> Vec<Case> {
    let long = "x".repeat(5_000);
    let names = ["..", ".", "", "../..", "a/..", ".hidden", "a\\..\\b", "sum-1", "a b", "a%2fb", "\u{e9}", &long];
    let body = |name: &str| format!("{FILE}\"{name}\"\r\n\r\nhello\r\n--b--\r\n");
    names.map(|name| case("name of an upload", post(UPLOAD, FORM, body(name).as_bytes()), &[200, 400])).to_vec()
}

fn path_tricks() -> Vec<Case> {
    let paths = [
        "/cache/../../../../etc/passwd",
        "/cache/..%2f..%2f..%2f..%2fetc%2fpasswd",
        "/cache//etc/passwd",
        "/cache/%00",
        "/cache/schedconfig/../../../etc/passwd.all.json",
        "/cache/schedconfig/%2e%2e%2fx.all.json",
        "/trf/user/..%2f..%2fetc%2fpasswd",
        "/api/v1/../../etc/passwd",
        "/server/panda/../../../etc/passwd",
    ];
    paths.map(|path| Case { never: "root:", ..case("path", get(path), &[400, 403, 404]) }).to_vec()
}
