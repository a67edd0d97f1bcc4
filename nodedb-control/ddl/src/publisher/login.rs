//! The start of a replication connection: its settings, and the login with SCRAM, MD5 or a plain password.

use bytes::BufMut;
use md5::{Digest, Md5};
use nodedb_transaction::execute::bulk;
use nodedb_transaction::node::Worker;
use nodedb_transaction::random::random;
use nodedb_types::replication::connection::{ChannelBinding, ConnectionString};
use nodedb_types::replication::{Reader, malformed};
use nodedb_types::scram::{BOUND_MECHANISM, MECHANISM, Proof, is_same};
use nodedb_types::{Failure, Result, SqlState};

use super::Publisher;
use super::frames::frame;

const PROTOCOL_VERSION: u32 = 3 << 16;

/// They override the defaults of the publisher's role and database. Values must arrive exact and in formats without
/// ambiguity, and a row policy must fail a copy instead of leaving out rows.
const SETTINGS: [(&str, &str); 12] = [
    ("replication", "database"),
    ("client_encoding", "UTF8"),
    ("DateStyle", "ISO"),
    ("IntervalStyle", "postgres"),
    ("TimeZone", "UTC"),
    ("extra_float_digits", "3"),
    ("search_path", ""),
    ("standard_conforming_strings", "on"),
    ("row_security", "off"),
    ("statement_timeout", "0"),
    ("lock_timeout", "0"),
    ("idle_in_transaction_session_timeout", "0"),
];

// The requests of the message `Authentication`.
const OK: u32 = 0;
const PLAIN: u32 = 3;
const MD5: u32 = 5;
const SASL: u32 = 10;
const SASL_CONTINUE: u32 = 11;
const SASL_FINAL: u32 = 12;

fn startup(options: &ConnectionString, name: &str) -> Vec<u8> {
    let application = options.application_name.as_deref().unwrap_or(name);
    let own = [
        ("user", &*options.user),
        ("database", &*options.database),
        ("application_name", application),
    ];
    let more = options.options.as_deref().map(|text| ("options", text));
    let mut body = PROTOCOL_VERSION.to_be_bytes().to_vec();
    for (name, value) in own.into_iter().chain(more).chain(SETTINGS) {
        body.extend([name, "\0", value, "\0"].concat().bytes());
    }
    body.push(0);
    // This message has no kind.
    frame(0, &body).split_off(1)
}

fn refused(message: &str) -> Failure {
    Failure::new(SqlState::InvalidAuthorization, message)
}

fn md5(first: &str, second: &[u8]) -> String {
    let sum = Md5::digest([first.as_bytes(), second].concat());
    sum.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn text_of(request: &Reader) -> Result<&str> {
    str::from_utf8(&request.0).map_err(|_| malformed("a string is not UTF-8"))
}

impl Publisher {
    /// `name` is the default of `application_name`.
    pub(super) async fn log_in(
        &mut self,
        worker: &Worker,
        options: &ConnectionString,
        name: &str,
        certificate_hash: Option<Vec<u8>>,
    ) -> Result<()> {
        self.outgoing.write(&startup(options, name)).await?;
        let (kind, mut request) = self.request().await?;
        let mut offered = Vec::new();
        while kind == SASL && request.0.len() > 1 {
            offered.push(request.string()?);
        }
        let binding = certificate_hash.filter(|_| {
            options.channel_binding != ChannelBinding::Disable
                && offered.iter().any(|own| own == BOUND_MECHANISM)
        });
        if options.channel_binding == ChannelBinding::Require && binding.is_none() {
            return Err(refused("the publisher does not offer channel binding"));
        }
        let password = options.password.as_ref().map(|own| &*own.0);
        let password = password.ok_or_else(|| refused("the publisher asks for a password"));
        match kind {
            OK => return self.read_parameters().await,
            PLAIN => self.answer(format!("{}\0", password?).as_bytes()).await?,
            MD5 => {
                let hashed = md5(&md5(password?, options.user.as_bytes()), &request.0);
                self.answer(format!("md5{hashed}\0").as_bytes()).await?;
            }
            SASL => self.prove(worker, password?, binding).await?,
            _ => return Err(Failure::unsupported("the publisher's method of login")),
        }
        self.expect(OK).await?;
        self.read_parameters().await
    }

    async fn request(&mut self) -> Result<(u32, Reader)> {
        let frame = self.frames.receive().await?;
        if frame.kind != b'R' {
            return Err(frame.failure());
        }
        let mut reader = Reader(frame.body);
        Ok((reader.u32()?, reader))
    }

    async fn expect(&mut self, wanted: u32) -> Result<Reader> {
        match self.request().await? {
            (kind, reader) if kind == wanted => Ok(reader),
            _ => Err(malformed("a step of the login is out of order")),
        }
    }

    async fn answer(&mut self, body: &[u8]) -> Result<()> {
        self.outgoing.write(&frame(b'p', body)).await
    }

    async fn prove(
        &mut self,
        worker: &Worker,
        password: &str,
        binding: Option<Vec<u8>>,
    ) -> Result<()> {
        let mechanism = binding.as_ref().map_or(MECHANISM, |_| BOUND_MECHANISM);
        let proof = Proof::new(password, random()?).bound_to(binding);
        let (mut body, first) = (format!("{mechanism}\0").into_bytes(), proof.first());
        body.put_u32(first.len() as u32);
        body.put_slice(first.as_bytes());
        self.answer(&body).await?;
        let challenge = text_of(&self.expect(SASL_CONTINUE).await?)?.to_owned();
        // The publisher chooses the number of iterations.
        let (last, expected) = bulk::aside(worker, move || proof.answer(&challenge)).await??;
        self.answer(last.as_bytes()).await?;
        if is_same(&self.expect(SASL_FINAL).await?.0, expected.as_bytes()) {
            Ok(())
        } else {
            Err(refused("the publisher does not know the password"))
        }
    }

    /// Reads up to the first `ReadyForQuery`.
    async fn read_parameters(&mut self) -> Result<()> {
        loop {
            let frame = self.frames.receive().await?;
            match frame.kind {
                b'S' if let Some(version) = frame.body.strip_prefix(b"server_version\0") => {
                    let digits = version.iter().take_while(|byte| byte.is_ascii_digit());
                    let digits = digits.take(4).map(|digit| u32::from(digit - b'0'));
                    self.version = digits.fold(0, |number, digit| 10 * number + digit);
                }
                b'S' | b'K' => {}
                b'Z' => return Ok(()),
                _ => return Err(frame.failure()),
            }
        }
    }
}
