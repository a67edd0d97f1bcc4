//! An object store in memory that is as strict as the specifications: Amazon's for signatures and digests, and R2's for parts.
//!
//! It is also the service from which a container gets credentials that expire.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::Command;
use std::sync::{Arc, Mutex, MutexGuard};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use md5::Md5;
use ring::hmac;
use sha2::{Digest, Sha256};

const REGION: &str = "eu-north-1";
const CONTAINER_TOKEN: &str = "token-of-the-container";
const PART_BYTES_MIN: usize = 5 << 20;

#[derive(Default)]
pub struct State {
    objects: BTreeMap<String, Vec<u8>>,
    parts: BTreeMap<u32, Vec<u8>>,
    /// The number of the only credentials that are valid.
    pub generation: u32,
    /// Whether the service of the credentials fails.
    pub lacks_credentials: bool,
    /// The answers to the next requests, the last one first.
    pub failures: Vec<Refusal>,
    pub refusals: Vec<Refusal>,
    pub completed_parts: usize,
}

/// A status and the code of its error.
pub type Refusal = (u16, &'static str);

struct Request {
    method: String,
    /// As it was sent.
    path: String,
    query: BTreeMap<String, String>,
    headers: BTreeMap<String, String>,
    body: Vec<u8>,
}

/// A status, header lines and a body.
type Answer = (u16, String, Vec<u8>);

pub struct Store {
    endpoint: String,
    state: Arc<Mutex<State>>,
}

impl Store {
    pub fn start() -> Store {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let endpoint = format!("http://{}", listener.local_addr().expect("an address"));
        let state = Arc::<Mutex<State>>::default();
        let shared = state.clone();
        std::thread::spawn(move || {
            for socket in listener.incoming().flatten() {
                let state = shared.clone();
                std::thread::spawn(move || serve(&socket, &state));
            }
        });
        Store { endpoint, state }
    }

    pub fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no thread has panicked")
    }

    /// Leads a server to this store, and to its service of credentials.
    pub fn configure(&self, command: &mut Command) {
        for (name, _) in std::env::vars().filter(|(name, _)| name.starts_with("AWS_")) {
            command.env_remove(name);
        }
        command.envs([
            ("NO_PROXY", "127.0.0.1"),
            ("AWS_ENDPOINT_URL", &self.endpoint),
            ("AWS_METADATA_ENDPOINT", &self.endpoint),
            ("AWS_REGION", REGION),
            (
                "AWS_CONTAINER_CREDENTIALS_FULL_URI",
                &format!("{}/credentials", self.endpoint),
            ),
            ("AWS_CONTAINER_AUTHORIZATION_TOKEN", CONTAINER_TOKEN),
        ]);
    }
}

fn decoded(text: &str) -> String {
    let mut parts = text.split('%');
    let mut bytes = Vec::from(parts.next().unwrap_or_default());
    for part in parts {
        bytes.extend(hex::decode(&part[..2]).expect("two digits"));
        bytes.extend(part[2..].bytes());
    }
    String::from_utf8(bytes).expect("UTF-8")
}

/// The specification's `UriEncode`.
fn encoded(text: &str) -> String {
    let one = |byte: u8| match byte {
        _ if byte.is_ascii_alphanumeric() || b"-._~".contains(&byte) => {
            char::from(byte).to_string()
        }
        _ => format!("%{byte:02X}"),
    };
    text.bytes().map(one).collect()
}

fn serve(mut socket: &TcpStream, state: &Mutex<State>) -> Option<()> {
    let mut input = BufReader::new(socket);
    let mut lines = input
        .by_ref()
        .lines()
        .map_while(Result::ok)
        .take_while(|line| !line.is_empty());
    let first = lines.next()?;
    let (method, target) = first.rsplit_once(' ')?.0.split_once(' ')?;
    let header = |line: String| {
        line.split_once(':')
            .map(|(name, value)| (name.to_lowercase(), value.trim().to_owned()))
    };
    let headers = BTreeMap::from_iter(lines.filter_map(header));
    let length = headers
        .get("content-length")
        .and_then(|own| own.parse().ok());
    let mut body = vec![0; length.unwrap_or(0)];
    input.read_exact(&mut body).ok()?;
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    let pair = |pair: &str| {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        (decoded(name), decoded(&value.replace('+', " ")))
    };
    let request = Request {
        method: method.to_owned(),
        path: path.to_owned(),
        query: query.split_terminator('&').map(pair).collect(),
        headers,
        body,
    };
    let mut state = state.lock().ok()?;
    let (status, lines, body) = state.answer(request).unwrap_or_else(|(status, code)| {
        state.refusals.push((status, code));
        (
            status,
            String::new(),
            format!("<Error><Code>{code}</Code></Error>").into(),
        )
    });
    drop(state);
    let length = body.len();
    write!(
        socket,
        "HTTP/1.1 {status} S\r\nConnection: close\r\nContent-Length: {length}\r\n{lines}\r\n"
    )
    .ok()?;
    socket
        .write_all(if method == "HEAD" { &[] } else { &body })
        .ok()
}

fn require(holds: bool, refusal: Refusal) -> Result<(), Refusal> {
    holds.then_some(()).ok_or(refusal)
}

impl Request {
    fn header(&self, name: &str) -> &str {
        self.headers.get(name).map_or("", String::as_str)
    }

    /// Checks the digests, and Signature Version 4.
    fn check(&self, generation: u32) -> Result<(), Refusal> {
        let fields = self
            .header("authorization")
            .strip_prefix("AWS4-HMAC-SHA256 ")
            .unwrap_or_default();
        let fields = BTreeMap::from_iter(
            fields
                .split(',')
                .filter_map(|own| own.trim().split_once('=')),
        );
        let field = |name| fields.get(name).copied().ok_or((403, "AccessDenied"));
        let (time, hash) = (
            self.header("x-amz-date"),
            self.header("x-amz-content-sha256"),
        );
        let scope = format!(
            "{}/{REGION}/s3/aws4_request",
            time.get(..8).unwrap_or_default()
        );
        let (id, given_scope) = field("Credential")?.split_once('/').unwrap_or_default();
        require(given_scope == scope, (400, "AuthorizationHeaderMalformed"))?;
        require(id == format!("id-{generation}"), (400, "ExpiredToken"))?;
        require(
            self.header("x-amz-security-token") == format!("token-{generation}"),
            (400, "InvalidToken"),
        )?;
        let signed = Vec::from_iter(field("SignedHeaders")?.split(';'));
        let must_be_signed = |name: &str| {
            name.starts_with("x-amz-") || ["host", "content-md5", "content-type"].contains(&name)
        };
        let mut names = self.headers.keys().map(String::as_str);
        require(
            signed.is_sorted() && names.all(|name| !must_be_signed(name) || signed.contains(&name)),
            (403, "AccessDenied"),
        )?;
        let path = Vec::from_iter(self.path.split('/').map(|part| encoded(&decoded(part))));
        let query = Vec::from_iter(
            self.query
                .iter()
                .map(|(name, value)| format!("{}={}", encoded(name), encoded(value))),
        );
        let lines = String::from_iter(
            signed
                .iter()
                .map(|name| format!("{name}:{}\n", self.header(name))),
        );
        let canonical = [
            &*self.method,
            &path.join("/"),
            &query.join("&"),
            &lines,
            &signed.join(";"),
            hash,
        ]
        .join("\n");
        let text = format!(
            "AWS4-HMAC-SHA256\n{time}\n{scope}\n{}",
            hex::encode(Sha256::digest(canonical))
        );
        let sign = |key: Vec<u8>, part: &str| {
            hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &key), part.as_bytes())
                .as_ref()
                .to_vec()
        };
        let signature = scope
            .split('/')
            .chain([&*text])
            .fold(format!("AWS4secret-{generation}").into_bytes(), sign);
        require(
            hex::encode(signature) == field("Signature")?,
            (403, "SignatureDoesNotMatch"),
        )?;
        require(
            hash == hex::encode(Sha256::digest(&self.body)),
            (400, "XAmzContentSHA256Mismatch"),
        )?;
        let needs_digest =
            self.method == "PUT" && !self.body.is_empty() || self.query.contains_key("delete");
        require(
            !needs_digest || self.header("content-md5") == STANDARD.encode(Md5::digest(&self.body)),
            (400, "BadDigest"),
        )
    }
}

fn tag_of(bytes: &[u8]) -> String {
    format!("\"{}\"", hex::encode(&Sha256::digest(bytes)[..16]))
}

fn with_text(text: String) -> Answer {
    (200, String::new(), text.into())
}

impl State {
    fn answer(&mut self, request: Request) -> Result<Answer, Refusal> {
        let number = self.generation;
        if request.path == "/credentials" {
            require(
                request.header("authorization") == CONTAINER_TOKEN,
                (401, "Unauthorized"),
            )?;
            require(!self.lacks_credentials, (500, "NoCredentials"))?;
            // Those of generation 0 are about to expire, so they are fetched again and again.
            let year = if number == 0 { 2000 } else { 2200 };
            return Ok(with_text(format!(
                r#"{{"AccessKeyId": "id-{number}", "SecretAccessKey": "secret-{number}", "Token": "token-{number}", "Expiration": "{year}-01-01T00:00:00Z"}}"#
            )));
        }
        request.check(number)?;
        self.failures.pop().map_or(Ok(()), Err)?;
        let key = decoded(request.path.splitn(3, '/').nth(2).unwrap_or_default());
        let (has, old) = (
            |name| request.query.contains_key(name),
            self.objects.get(&key),
        );
        let (wanted, tag) = (request.header("if-match"), old.map(|own| tag_of(own)));
        let is_absent = request.header("if-none-match").is_empty() || old.is_none();
        require(
            is_absent && (wanted.is_empty() || tag.as_deref() == Some(wanted)),
            (412, "PreconditionFailed"),
        )?;
        let stored = |bytes: &[u8]| (200, format!("ETag: {}\r\n", tag_of(bytes)), Vec::new());
        Ok(match &*request.method {
            "GET" if has("list-type") => {
                with_text(self.list(request.query.get("prefix").map_or("", String::as_str)))
            }
            "GET" | "HEAD" => read(old.ok_or((404, "NoSuchKey"))?, request.header("range"))?,
            "PUT" if has("partNumber") => {
                let number = request.query["partNumber"].parse().expect("a number");
                stored(self.parts.entry(number).insert_entry(request.body).get())
            }
            "PUT" => stored(self.objects.entry(key).insert_entry(request.body).get()),
            "POST" if has("uploads") => with_text("<R><UploadId>a+b/c</UploadId></R>".to_owned()),
            "POST" if has("uploadId") => {
                let parts = Vec::from_iter(std::mem::take(&mut self.parts).into_values());
                let (last, others) = parts.split_last().ok_or((400, "InvalidPart"))?;
                let fits = |part: &Vec<u8>| {
                    part.len() == parts[0].len() && part.len() >= PART_BYTES_MIN.max(last.len())
                };
                require(others.iter().all(fits), (400, "InvalidPart"))?;
                self.completed_parts += parts.len();
                let tag = tag_of(self.objects.entry(key).insert_entry(parts.concat()).get());
                with_text(format!("<R><ETag>{tag}</ETag></R>"))
            }
            "POST" if has("delete") => {
                let (text, mut deleted) = (String::from_utf8_lossy(&request.body), String::new());
                for (key, _) in text
                    .split("<Key>")
                    .filter_map(|rest| rest.split_once("</Key>"))
                {
                    self.objects.remove(key);
                    deleted += &format!("<Deleted><Key>{key}</Key></Deleted>");
                }
                with_text(format!("<DeleteResult>{deleted}</DeleteResult>"))
            }
            _ => return Err((501, "NotImplemented")),
        })
    }

    fn list(&self, prefix: &str) -> String {
        let entry = |(key, bytes): (&String, &Vec<u8>)| {
            Some(match key.strip_prefix(prefix)?.split_once('/') {
                Some((folder, _)) => {
                    format!("<CommonPrefixes><Prefix>{prefix}{folder}/</Prefix></CommonPrefixes>")
                }
                None => format!(
                    "<Contents><Key>{key}</Key><Size>{}</Size><ETag>{}</ETag><LastModified>2020-01-01T00:00:00Z</LastModified></Contents>",
                    bytes.len(),
                    tag_of(bytes)
                ),
            })
        };
        let mut entries = Vec::from_iter(self.objects.iter().filter_map(entry));
        entries.sort();
        entries.dedup();
        format!("<ListBucketResult>{}</ListBucketResult>", entries.concat())
    }
}

fn read(bytes: &[u8], range: &str) -> Result<Answer, Refusal> {
    let lines = format!(
        "ETag: {}\r\nLast-Modified: Wed, 01 Jan 2020 00:00:00 GMT\r\n",
        tag_of(bytes)
    );
    let Some((first, last)) = range
        .strip_prefix("bytes=")
        .and_then(|own| own.split_once('-'))
    else {
        return Ok((200, lines, bytes.to_vec()));
    };
    let (first, size) = (first.parse::<usize>().expect("a position"), bytes.len());
    require(first < size, (416, "InvalidRange"))?;
    let last = last.parse().unwrap_or(size).min(size - 1);
    let lines = format!("{lines}Content-Range: bytes {first}-{last}/{size}\r\n");
    Ok((206, lines, bytes[first..=last].to_vec()))
}
