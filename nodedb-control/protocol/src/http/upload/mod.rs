//! Uploads: a file is sent once, previewed with the types of its columns, and imported into a table.
//!
//! 1. `POST /v1/uploads` writes the body to a temporary file, and reads all of it to infer the types ([`file`]).
//! 2. `POST /v1/uploads/{id}/import` is one transaction with the client's rights ([`load`]). After a failure the upload stays.
//! 3. It is deleted by a successful import, by `DELETE`, or after [`KEPT`].
//!
//! Uploads can take half of `--temp-file-limit`. Only the role that has sent one can use it. The uploads of a role count
//! against its `temporary_bytes` together, and each pass over a file runs in a session, like a statement.

mod file;
mod load;

use std::collections::HashMap;
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::{Duration, Instant};

use axum::Extension;
use axum::body::Body;
use axum::extract::{ConnectInfo, RawQuery, Request, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use futures::StreamExt;
use futures::channel::oneshot;
use nodedb_bridge::budget::share::{Claimant, Permit, Shares};
use nodedb_control::session::{Session, budget};
use nodedb_control::worker::pool::Purpose;
use nodedb_files::text::{Notation, TextFormat, names};
use nodedb_transaction::node::Worker;
use nodedb_transaction::node::activity::Origin;
use nodedb_transaction::node::principal::Principal;
use nodedb_transaction::shutdown::{Stage, stopping};
use nodedb_types::role::{Right, Role};
use nodedb_types::role_budget::Limit;
use nodedb_types::{Failure, Result, RoleId, SqlState};
use serde_json::{Value as Json, json};

use super::groups::rule::{group_of_id, random_id};
use super::job::{self, Job};
use super::routes::Segment;
use super::url::parameters;
use super::{Server, failed, hex, problem, received, trace};
use crate::login::Admitted;
use file::{File, Format, Preview};

/// How long an upload is kept, and how long it may take to arrive.
const KEPT: Duration = Duration::from_secs(30 * 60);
/// Largest file, bytes. More fails with 54000.
const FILE_BYTES_MAX: u64 = 1 << 30;
/// Uploads of a node, also those that are being received. Each can have a thread. Beyond its fair share of these, an
/// upload fails with 53300 (B2).
const UPLOADS_MAX: usize = 32;
/// Beyond this, an upload replaces the role's oldest one that is not in use.
const OF_ROLE_MAX: usize = 8;
/// How long a client may be silent while it sends a file.
const SILENCE_MAX: Duration = Duration::from_secs(60);
const NAME_BYTES_MAX: usize = 1024;
/// Largest description of an import, bytes.
const IMPORT_BYTES_MAX: usize = 1 << 20;

#[derive(Default)]
pub(super) struct Uploads(Mutex<Slots>);

#[derive(Default)]
struct Slots {
    ready: HashMap<String, Arc<Upload>>,
    /// The occupied upload slots: one for each upload that is ready, is being received, or is deleted but still in use.
    taken: Vec<Weak<Slot>>,
    shares: Shares,
}

struct Slot {
    /// The role that has sent the upload.
    role: RoleId,
    /// The role whose budget it uses, and the bytes that have arrived.
    payer: RoleId,
    bytes: AtomicU64,
    _permit: Permit,
}

struct Upload {
    id: String,
    name: String,
    slot: Arc<Slot>,
    file: File,
    preview: Preview,
    until: Instant,
    is_importing: AtomicBool,
    rows_imported: AtomicU64,
}

impl Uploads {
    fn lock(&self) -> MutexGuard<'_, Slots> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn reserve(&self, role: &Role) -> Result<Arc<Slot>> {
        let (claimant, payer, role) = (Claimant::of_role(role), role.payer(), role.id);
        let mut slots = self.lock();
        let of_role = |slots: &Slots| {
            let all = slots.taken.iter().filter_map(Weak::upgrade);
            all.filter(|by| by.role == role).count()
        };
        let idle = slots
            .ready
            .values()
            .filter(|own| own.slot.role == role && Arc::strong_count(own) == 1);
        let oldest = idle.min_by_key(|own| own.until).map(|own| own.id.clone());
        if let Some(id) = oldest.filter(|_| of_role(&slots) >= OF_ROLE_MAX) {
            slots.ready.remove(&id);
        }
        slots.taken.retain(|slot| slot.strong_count() > 0);
        let permit = slots.shares.take(claimant, UPLOADS_MAX);
        let Some(_permit) = permit.filter(|_| of_role(&slots) < OF_ROLE_MAX) else {
            return Err(
                Failure::new(SqlState::TooManyConnections, "too many uploads")
                    .with_hint("Wait for an import to end, or delete an upload."),
            );
        };
        let slot = Arc::new(Slot {
            role,
            payer,
            bytes: AtomicU64::new(0),
            _permit,
        });
        slots.taken.push(Arc::downgrade(&slot));
        Ok(slot)
    }

    /// Counts more bytes of an upload. Fails with 53N01 if the uploads of its payer then have more than `bytes_max`.
    fn charge(&self, slot: &Slot, bytes: usize, bytes_max: Option<u64>) -> Result<()> {
        slot.bytes.fetch_add(bytes as u64, Ordering::Relaxed);
        let slots = self.lock();
        let all = slots.taken.iter().filter_map(Weak::upgrade);
        let of_payer = all.filter(|own| own.payer == slot.payer);
        let used: u64 = of_payer.map(|own| own.bytes.load(Ordering::Relaxed)).sum();
        match bytes_max {
            Some(most) if used > most => Err(Limit::TemporaryBytes.exceeded(most)),
            _ => Ok(()),
        }
    }

    fn find(&self, id: &str, role: &Role) -> Option<Arc<Upload>> {
        let found = self.lock().ready.get(id).cloned();
        found.filter(|upload| upload.slot.role == role.id)
    }

    /// Deletes expired uploads periodically. It never returns.
    pub(super) async fn expire(&self) {
        // reason: their clients may never come back.
        let mut ticks = tokio::time::interval(Duration::from_secs(30));
        loop {
            ticks.tick().await;
            let now = Instant::now();
            self.lock().ready.retain(|_, upload| now < upload.until);
        }
    }
}

fn unknown() -> Response {
    let failure = Failure::new(SqlState::UndefinedObject, "there is no such upload")
        .with_detail("It was imported or deleted, or it has expired.");
    problem(StatusCode::NOT_FOUND, &failure)
}

fn invalid(message: impl Into<String>) -> Failure {
    Failure::new(SqlState::InvalidParameterValue, message)
}

impl Upload {
    fn json(&self) -> Json {
        let columns = self.preview.columns.iter().zip(&self.preview.names);
        let columns = columns.map(|((_, of), name)| json!({"name": name, "type": of.name()}));
        json!({
            "id": self.id,
            "name": self.name,
            "format": self.file.format.name(),
            "bytes": self.file.bytes,
            "row_count": self.preview.row_count,
            "rows_imported": self.rows_imported.load(Ordering::Relaxed),
            "expires_in_ms": self.until.saturating_duration_since(Instant::now()).as_millis() as u64,
            "table": names::of_table(&self.name),
            "columns": columns.collect::<Json>(),
            "rows": self.preview.rows,
        })
    }
}

/// The file's name, format and notation.
fn described(address: &str) -> Result<(String, Format, Notation)> {
    let (mut name, mut format) = (String::new(), None);
    let (mut nulls, mut dates) = (Vec::new(), None);
    for (parameter, value) in parameters(address)? {
        match &*parameter {
            "name" if value.len() <= NAME_BYTES_MAX => name = value,
            "name" => {
                return Err(invalid(format!(
                    "the name is longer than {NAME_BYTES_MAX} bytes"
                )));
            }
            "format" => format = Some(value),
            "null" => nulls.push(value),
            "date_format" => dates = Some(value),
            _ => {
                return Err(invalid(format!(
                    "unrecognized URL parameter \"{parameter}\""
                )));
            }
        }
    }
    let format = match format {
        Some(format) => Format::named(&format),
        None => Format::of_file(&name),
    };
    let unknown = || {
        invalid("the format of the file is not known")
            .with_hint("Add ?name= with the file name and its extension, or ?format= with csv, tsv, ndjson or parquet.")
    };
    let format = format.ok_or_else(unknown)?;
    if !nulls.is_empty() && !matches!(format, Format::Text(TextFormat::Csv | TextFormat::Tsv)) {
        return Err(invalid("the parameter \"null\" is for CSV and TSV"));
    }
    if dates.is_some() && format == Format::Parquet {
        return Err(invalid("the parameter \"date_format\" is for text files"));
    }
    Ok((name, format, Notation::new(nulls, dates.as_deref())?))
}

pub(super) async fn create(
    State(server): State<Server>,
    Extension(login): Extension<Admitted>,
    RawQuery(address): RawQuery,
    headers: HeaderMap,
    body: Body,
) -> Response {
    if let Err(failure) = super::authenticate::check_connect(&server.node, &login) {
        return failed(&failure);
    }
    // These are what the form of another site can send, and what curl sends unless it is told otherwise.
    let kind = received::media_type(&headers);
    if [
        "",
        "text/plain",
        "application/x-www-form-urlencoded",
        "multipart/form-data",
    ]
    .contains(&&*kind)
    {
        let failure = Failure::new(
            SqlState::ProtocolViolation,
            "the body must be the file itself",
        )
        .with_hint("Set Content-Type to application/octet-stream or text/csv.");
        return problem(StatusCode::UNSUPPORTED_MEDIA_TYPE, &failure);
    }
    let received = receive(
        &server,
        &login,
        address.as_deref().unwrap_or_default(),
        &headers,
        body,
    );
    let upload = tokio::select! {
        upload = received => upload,
        () = server.node.shutdown.reached(Stage::Stopping) => Err(stopping()),
    };
    match upload {
        Ok(upload) => {
            let (json, place) = (upload.json(), format!("/v1/uploads/{}", upload.id));
            server
                .uploads
                .lock()
                .ready
                .insert(upload.id.clone(), Arc::new(upload));
            (
                StatusCode::CREATED,
                [(header::LOCATION, place)],
                axum::Json(json),
            )
                .into_response()
        }
        Err(failure) => failed(&failure),
    }
}

async fn receive(
    server: &Server,
    login: &Admitted,
    address: &str,
    headers: &HeaderMap,
    body: Body,
) -> Result<Upload> {
    let ((name, format, notation), role) = (described(address)?, &*login.principal.role);
    if format == Format::Parquet && !role.has(Right::Superuser) {
        // The memory that its reader takes has no limit.
        return Err(Failure::new(
            SqlState::InsufficientPrivilege,
            "must be superuser to upload Parquet",
        )
        .with_hint("Use ndb import, which reads the file on your machine."));
    }
    let check_size = |bytes: u64| {
        if bytes <= FILE_BYTES_MAX {
            Ok(())
        } else {
            Err(Failure::new(
                SqlState::ProgramLimitExceeded,
                "the file is larger than 1 GiB",
            )
            .with_hint("Compress it with gzip or zstd, or use ndb import."))
        }
    };
    let announced = headers.get(header::CONTENT_LENGTH);
    check_size(
        announced
            .and_then(|bytes| bytes.to_str().ok()?.parse().ok())
            .unwrap_or(0),
    )?;
    let slot = server.uploads.reserve(role)?;
    let (mut file, mut chunks) = (File::create(&server.node, format)?, body.into_data_stream());
    file.notation = notation;
    let allowance = login.principal.allowance(&server.node);
    let bytes_max = allowance.and_then(|own| own.limit(Limit::TemporaryBytes));
    let began = Instant::now();
    loop {
        let patience = SILENCE_MAX.min(KEPT.saturating_sub(began.elapsed()));
        // reason: a client that sends little or nothing holds one of few slots.
        match tokio::time::timeout(patience, chunks.next()).await {
            Ok(Some(Ok(chunk))) => {
                check_size(file.bytes + chunk.len() as u64)?;
                server.uploads.charge(&slot, chunk.len(), bytes_max)?;
                file.append(chunk).await?;
            }
            Ok(None) => break,
            _ => return Err(received::incomplete()),
        }
    }
    Ok(Upload {
        id: hex(&random_id(&server.node)?),
        name,
        slot,
        preview: preview(server, login, headers, file.clone()).await?,
        file,
        until: Instant::now() + KEPT,
        is_importing: AtomicBool::new(false),
        rows_imported: AtomicU64::new(0),
    })
}

/// Reads a file in a session, which has it as its statement. So it is shown, cancelled and limited as one.
async fn preview(
    server: &Server,
    login: &Admitted,
    headers: &HeaderMap,
    file: File,
) -> Result<Preview> {
    let origin = login.origin;
    let open = move |worker: &Rc<Worker>, principal: &Principal| {
        Session::open(worker, origin, principal, [], Vec::new())
    };
    let job: Job<Preview> = Box::new(move |session| {
        Box::pin(async move {
            let _slot = budget::take_slot(session)?;
            let running = (session.activity()).run(&"POST /v1/uploads".into(), &Arc::default());
            match file.preview(session.deadline()).await {
                Ok(preview) => Ok(preview),
                Err(failure) => {
                    let failure = budget::refusal(session, failure).await;
                    running.failed(&failure);
                    Err(failure)
                }
            }
        })
    });
    job::run(server, login.principal.clone(), headers, open, job).await
}

pub(super) async fn show(
    State(server): State<Server>,
    Extension(role): Extension<Arc<Role>>,
    Segment(id): Segment,
) -> Response {
    let found = server.uploads.find(&id, &role);
    found.map_or_else(unknown, |upload| axum::Json(upload.json()).into_response())
}

pub(super) async fn delete(
    State(server): State<Server>,
    Extension(role): Extension<Arc<Role>>,
    Segment(id): Segment,
) -> Response {
    server.uploads.find(&id, &role).map_or_else(unknown, |_| {
        server.uploads.lock().ready.remove(&id);
        StatusCode::NO_CONTENT.into_response()
    })
}

/// An upload that is being imported.
struct Importing(Arc<Upload>);

impl Drop for Importing {
    fn drop(&mut self) {
        self.0.rows_imported.store(0, Ordering::Relaxed);
        self.0.is_importing.store(false, Ordering::SeqCst);
    }
}

pub(super) async fn import(
    State(server): State<Server>,
    ConnectInfo(origin): ConnectInfo<Origin>,
    Extension(principal): Extension<Principal>,
    Segment(id): Segment,
    headers: HeaderMap,
    request: Request,
) -> Response {
    let (wanted, _memory): (load::Import, _) =
        match received::json(request, &server, IMPORT_BYTES_MAX).await {
            Ok(wanted) => wanted,
            Err((status, failure)) => return problem(status, &failure),
        };
    if headers.contains_key(super::transactions::HEADER)
        || headers.contains_key(super::replies::HEADER)
    {
        return failed(&Failure::unsupported(
            "an import with a Transaction or an Idempotency-Key",
        ));
    }
    let is_elsewhere = group_of_id(&id).is_some_and(|group| group != server.node.group());
    if is_elsewhere && server.node.has_groups() {
        let failure = Failure::unsupported("importing an upload of another Raft group")
            .with_hint("Send the same Database header with the upload and with its import.");
        return failed(&failure);
    }
    let Some(upload) = server.uploads.find(&id, &principal.role) else {
        return unknown();
    };
    if upload.is_importing.swap(true, Ordering::SeqCst) {
        let failure = Failure::new(SqlState::ObjectInUse, "the upload is being imported");
        return problem(StatusCode::CONFLICT, &failure);
    }
    let upload = Importing(upload);
    let named = match server.queries.enter(principal.id(), &headers) {
        Ok(named) => named,
        Err(failure) => return failed(&failure),
    };
    let (parent, uploads) = (trace::parent(&headers), server.uploads.clone());
    let (mut told, telling) = oneshot::channel();
    let purpose = Purpose::of(principal.claimant());
    let submitted = server.pool.submit_as(
        purpose,
        Box::new(move |worker: Rc<Worker>| {
            Box::pin(async move {
                let imported = async {
                    let mut session = Session::open(&worker, origin, &principal, [], Vec::new())?;
                    session.trace_under(parent);
                    let cancel = session.cancel().clone();
                    named
                        .watch(&cancel, wanted.run(&mut session, &upload.0, &named))
                        .await
                };
                let imported = tokio::select! {
                    imported = imported => imported,
                    () = told.cancellation() => return,
                    () = worker.node.shutdown.reached(Stage::Over) => Err(stopping()),
                };
                if imported.is_ok() {
                    uploads.lock().ready.remove(&id);
                }
                drop((upload, named));
                // The client may be gone.
                let _ = told.send(imported);
            })
        }),
    );
    let imported = match submitted {
        Ok(()) => telling.await.unwrap_or_else(|_| Err(stopping())),
        Err(failure) => Err(failure),
    };
    imported.map_or_else(
        |failure| failed(&failure),
        |json| axum::Json(json).into_response(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn created_roles_share_the_uploads_of_their_payer() {
        let uploads = Uploads::default();
        let reserve = |id: u32, payer: u32| {
            let mut role = Role::owner();
            (role.id, role.rights) = (RoleId(id), Vec::new());
            role.budget.payer = Some(RoleId(payer));
            uploads.reserve(&role).ok()
        };
        let created = Vec::from_iter((100..200).filter_map(|id| reserve(id, 7)));
        assert_eq!(created.len(), 24);
        let others = Vec::from_iter((200..300).filter_map(|id| reserve(id, id)));
        assert!(!others.is_empty());
        assert!(uploads.reserve(&Role::owner()).is_ok());
    }
}
