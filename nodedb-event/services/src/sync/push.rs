//! A push: one transaction with the rights of the session, and a savepoint for each transaction of the replica.
//!
//! It locks the ledger of its replica first and moves it last. So pushes of one replica run one after another, and a change
//! has its effect exactly if the ledger says so.
//!
//! A replica's transaction is applied whole or not at all (W4). The parts of a large one are held in `sys.sync` until the
//! last one arrives. If its changes fail in their order, they are tried again as a relaxed replay, which checks the
//! constraints between rows only at the end.
//!
//! A push that reaches a limit of its budget keeps the transactions before that point. The replica sends the others again.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet, btree_map};

use futures::future::LocalBoxFuture;
use nodedb_bridge::plan::OnConflict;
use nodedb_control::session::authority::redacted;
use nodedb_control::session::{Session, budget, transient};
use nodedb_sql::statement::transaction::{Isolation, Modes};
use nodedb_sync::ledger::Ledger;
use nodedb_sync::{Change, Op, PushReply, PushRequest, Refusal, to_json};
use nodedb_transaction::catalog::sync::Kind;
use nodedb_transaction::catalog::system::SYNC;
use nodedb_transaction::persist::store;
use nodedb_transaction::persist::sync::{self, Data, Entry, now_us};
use nodedb_transaction::transaction::payments::{pay_for_new_row, pay_for_rows};
use nodedb_transaction::write;
use nodedb_types::limits::INVERTED_WRITE_FACTOR;
use nodedb_types::role_budget::Limit;
use nodedb_types::schema::ReferenceAction;
use nodedb_types::{Collection, CollectionId, Failure, Result, SqlState, Value};
use serde::{Deserialize, Serialize};

use super::values::Format;
use super::{change, failure_of, next_command};

/// Runs of a push that meets deadlocks or schema changes.
const TRIES_MAX: u32 = 8;
/// The size up to which writing a ledger again is free.
const FREE_LEDGER_BYTES: usize = 4096;
const SAVEPOINT: &str = "\0sync";
/// Classes of SQLSTATEs, and single ones, after which the replica sends a change again, beside the failures of the
/// server's state. Class 28 is a token that has ended during the push. What a routine raises is never among them.
const TRANSIENT: [&str; 9] = [
    "25006", "28", "40", "53", "55006", "55P03", "57", "58", "XX",
];

/// The state that the server stores for one sync replica: its role, and a ledger of which of its changes were merged or
/// refused.
#[derive(Serialize, Deserialize)]
pub(super) struct Account {
    role: u32,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    subject: String,
    /// Until then the row is not stored, so a role that can write nothing takes no space. That of an end user is
    /// stored with the first push, and counts against its budget.
    has_merged: bool,
    pub ledger: Ledger,
}

/// The changes of one transaction that one push has brought.
#[derive(Serialize, Deserialize)]
struct Part<'a> {
    is_text: bool,
    changes: Cow<'a, [Change]>,
}

/// A part as it is stored until its transaction is complete. It counts against the disk space of `role`.
#[derive(Serialize)]
struct HeldPart<'a> {
    role: u32,
    #[serde(flatten)]
    part: &'a Part<'a>,
}

impl Part<'_> {
    fn format(&self) -> Format {
        Format {
            is_text: self.is_text,
        }
    }
}

fn is_transient(failure: &Failure) -> bool {
    let code = failure.code().code();
    transient::is_transient(failure) || TRANSIENT.iter().any(|start| code.starts_with(start))
}

/// Derives a pseudo table id from a sync replica's id. The pseudo id is the key for waking that replica's waiting pull
/// requests.
pub(super) fn wakeup_of(session: &Session, replica: &str) -> CollectionId {
    CollectionId(xxhash_rust::xxh3::xxh3_64(stored_name(session, replica).as_bytes()) as u32)
}

/// Merges the changes that a sync replica has pushed. Rejected transactions are listed in the reply, and do not
/// fail the call. Fails with 42501 if the replica belongs to another role. A failed call changes nothing.
pub fn push<'a>(
    session: &'a mut Session,
    request: &'a PushRequest,
) -> LocalBoxFuture<'a, Result<PushReply>> {
    Box::pin(async move {
        request.check().map_err(failure_of)?;
        budget::shorten_lock_waits(session)?;
        let mut tries = 1;
        loop {
            session.begin_block(Modes {
                isolation: Some(Isolation::ReadCommitted),
                ..Modes::default()
            })?;
            let failure = match Box::pin(merge_all(session, request)).await {
                Err(failure) => failure,
                Ok(account) if !account.has_merged => {
                    session.roll_back_block().await;
                    return Ok(account.ledger.reply(now_us(session.worker())));
                }
                Ok(account) => match session.commit_block().await {
                    Ok(()) => {
                        let wakeups = &session.worker().node.sync.writes.wakeups;
                        wakeups.wake(wakeup_of(session, &request.replica));
                        return Ok(account.ledger.reply(now_us(session.worker())));
                    }
                    Err(failure) => failure,
                },
            };
            session.roll_back_block().await;
            if tries == TRIES_MAX || !failure.code().code().starts_with("40") {
                return Err(redacted(&session.catalog(), session.info(), failure));
            }
            tries += 1;
        }
    })
}

/// The name of a replica in the keys of its ledger and its held parts. Each subject has its own ids.
fn stored_name(session: &Session, replica: &str) -> String {
    match &*super::subject_key(session.principal()) {
        "" => replica.to_owned(),
        subject => format!("{subject}/{replica}"),
    }
}

fn ledger_key(session: &Session, name: &str) -> Vec<u8> {
    Kind::Ledger.key(
        session.worker().database(),
        CollectionId(0),
        name.as_bytes(),
    )
}

fn account_key(session: &Session, replica: &str) -> Vec<u8> {
    ledger_key(session, &stored_name(session, replica))
}

/// The key of an empty [`Account`] that names the first subject that has pushed with this replica id.
fn first_use_key(session: &Session, replica: &str) -> Vec<u8> {
    ledger_key(session, &format!("/{replica}"))
}

/// Returns the stored state of a replica as the transaction sees it, or a new state if there is none.
///
/// `applied` is the number of changes that the replica knows to be processed. If there are any, and only another login has
/// used the id, this fails with 42501: the user of a device has changed, and must not send the changes of the last one.
pub(super) async fn account_of(session: &Session, replica: &str, applied: u64) -> Result<Account> {
    let ((statement, _snapshot), role) = (next_command(session).snapshot(), session.info().role.0);
    let subject = super::subject_key(session.principal());
    let mut account = Account {
        role,
        subject: subject.clone(),
        has_merged: false,
        ledger: Ledger::default(),
    };
    // Older data directories have the ledger of an end user under the plain id.
    let mut keys = vec![account_key(session, replica), ledger_key(session, replica)];
    keys.dedup();
    if applied > 0 && !subject.is_empty() {
        keys.push(first_use_key(session, replica));
    }
    for key in keys {
        let Some(entry) = sync::get(session.worker(), &statement, &[key], Data::With)
            .await?
            .pop()
        else {
            continue;
        };
        let found: Account = entry.parse()?;
        if found.subject == subject || subject.is_empty() || applied > 0 {
            account = found;
            break;
        }
    }
    if account.role != role || account.subject != subject {
        let other = if account.role == role { "user" } else { "role" };
        let message = format!("replica \"{replica}\" belongs to another {other}");
        return Err(Failure::new(SqlState::InsufficientPrivilege, message));
    }
    Ok(account)
}

fn account_entry(session: &Session, replica: &str, account: &Account) -> Entry {
    Entry::new(
        account_key(session, replica),
        now_us(session.worker()),
        false,
        account,
    )
}

async fn merge_all(session: &mut Session, request: &PushRequest) -> Result<Account> {
    session.check_writable("a push")?;
    let replica = &request.replica;
    let known = account_of(session, replica, request.confirmed).await?;
    let new = account_entry(session, replica, &known);
    let lock = store::row_touch(&Value::Bytea(new.key.clone()))?;
    session
        .write_system(SYNC, vec![new.insert(OnConflict::Nothing)?])
        .await?;
    session.write_system(SYNC, vec![lock]).await?;
    let mut account = account_of(session, replica, request.confirmed).await?;
    if !account.has_merged {
        Box::pin(open_account(session, replica, &mut account)).await?;
    }
    let transaction = next_command(session).require_command()?.transaction.clone();
    transaction
        .deferred
        .replay
        .replica
        .replace(Some(super::stamped_name(session, replica)));
    let stored = account.ledger.parts();
    // The oldest part expires first. The reply then tells the replica to begin again.
    if stored > 0
        && held_part(session, replica, 0, Data::Without)
            .await?
            .is_none()
    {
        account.ledger.held = None;
    }
    let transactions = account.ledger.admit(request);
    // Each push writes the ledger again, with the refusals that its replica has not confirmed.
    if let Some(bytes) = to_json(&account.ledger)
        .len()
        .checked_sub(FREE_LEDGER_BYTES)
    {
        pay_for_new_row(&next_command(session), SYNC, bytes).await?;
    }
    if account.ledger.parts() == 0 {
        discard_parts(session, replica, stored).await?;
    }
    for (at, changes) in transactions.into_iter().enumerate() {
        let part = Part {
            is_text: request.text,
            changes: changes.into(),
        };
        match take_part(session, replica, &mut account, &part, at == 0).await {
            Err(failure) if at > 0 && failure.code() == SqlState::BudgetExceeded => break,
            taken => taken?,
        }
    }
    session
        .write_system(SYNC, vec![account_entry(session, replica, &account).put()?])
        .await?;
    Ok(account)
}

/// Charges the budget for a new replica. Fails with 53N01 if the subject has too many.
async fn open_account(session: &Session, replica: &str, account: &mut Account) -> Result<()> {
    let mut entry = account_entry(session, replica, account);
    let bytes = entry.key.len() + entry.data.len();
    if account.subject.is_empty() {
        return pay_for_new_row(&next_command(session), SYNC, bytes).await;
    }
    if let Some(most) = budget::limit(session, Limit::Replicas) {
        let (statement, _snapshot) = next_command(session).snapshot();
        let (prefix, mut others) = (account_key(session, ""), 0_u64);
        let count = |found: Entry| {
            others += u64::from(found.key != entry.key);
            Ok(())
        };
        sync::scan(
            session.worker(),
            &statement,
            (&prefix[..], Data::Without),
            count,
        )
        .await?;
        if others >= most {
            return Err(Limit::Replicas.exceeded(most));
        }
    }
    // The record, and the one that names its first subject.
    for _ in 0..2 {
        pay_for_new_row(&next_command(session), SYNC, bytes).await?;
    }
    // A replica whose changes were all refused has a past too, which must not be taken for that of another subject.
    account.has_merged = true;
    entry.key = first_use_key(session, replica);
    let row = entry.insert(OnConflict::Nothing)?;
    session.write_system(SYNC, vec![row]).await.map(drop)
}

fn part_key(session: &Session, replica: &str, number: u32) -> Vec<u8> {
    let name = stored_name(session, replica);
    let rest = [name.as_bytes(), &[0], &number.to_be_bytes()].concat();
    Kind::Held.key(session.worker().database(), CollectionId(0), &rest)
}

/// `None` if it has expired.
async fn held_part(
    session: &Session,
    replica: &str,
    number: u32,
    data: Data,
) -> Result<Option<Entry>> {
    let (statement, _snapshot) = next_command(session).snapshot();
    let keys = [part_key(session, replica, number)];
    Ok(sync::get(session.worker(), &statement, &keys, data)
        .await?
        .pop())
}

async fn discard_parts(session: &mut Session, replica: &str, count: u32) -> Result<()> {
    for number in 0..count {
        let deletion = sync::delete(part_key(session, replica, number))?;
        session.write_system(SYNC, vec![deletion]).await?;
    }
    Ok(())
}

/// Holds a part, or applies or refuses its transaction, and moves the ledger. A failure with 53N01 has no effect.
/// `is_first` says that no other part of the push has used its budget.
async fn take_part(
    session: &mut Session,
    replica: &str,
    account: &mut Account,
    part: &Part<'_>,
    is_first: bool,
) -> Result<()> {
    let (ledger, Some(last)) = (&mut account.ledger, part.changes.last()) else {
        return Ok(());
    };
    let held = ledger.parts();
    let done = if last.ends_transaction() {
        Box::pin(merge_transaction(session, replica, held, part)).await
    } else {
        // A role that can write nothing must take no space.
        change::check_change(session, last, part.format()).await
    };
    session.notices().take();
    let is_too_large =
        |failure: &Failure| is_first && held == 0 && is_due_to_others(session, part, failure);
    match done {
        Err(failure) if is_transient(&failure) && !is_too_large(&failure) => return Err(failure),
        Err(failure) => {
            let failure = redacted(&session.catalog(), session.info(), failure);
            let refusal = Refusal {
                number: last.transaction(),
                code: failure.sqlstate().to_owned(),
                message: failure.message().to_owned(),
                detail: failure.detail().map(str::to_owned),
            };
            // A ledger shortens the texts.
            let mut sample = Ledger::default();
            sample.refuse(refusal.clone());
            pay_for_new_row(&next_command(session), SYNC, to_json(&sample).len()).await?;
            ledger.refuse(refusal);
        }
        Ok(()) if last.ends_transaction() => {
            ledger.merged(last.number);
            account.has_merged = true;
        }
        Ok(()) => {
            let entry = Entry::new(
                part_key(session, replica, held),
                now_us(session.worker()),
                true,
                &HeldPart {
                    role: account.role,
                    part,
                },
            );
            pay_for_new_row(
                &next_command(session),
                SYNC,
                entry.key.len() + entry.data.len(),
            )
            .await?;
            ledger.hold(last);
            account.has_merged = true;
            return session
                .write_system(SYNC, vec![entry.put()?])
                .await
                .map(drop);
        }
    }
    discard_parts(session, replica, held).await
}

/// Applies so many held parts and the last one. After a failure none has an effect.
async fn merge_transaction(
    session: &mut Session,
    replica: &str,
    held: u32,
    last: &Part<'_>,
) -> Result<()> {
    let is_single = held == 0 && last.changes.len() == 1;
    session.savepoint(SAVEPOINT)?;
    let mut merged = replay(session, replica, held, last, false).await;
    // A key without a row cannot be locked. If another transaction has inserted it meanwhile, the two are merged now.
    if merged.as_ref().is_err_and(|failure| {
        !is_transient(failure) && (!is_single || failure.code() == SqlState::UniqueViolation)
    }) {
        session.roll_back_to(SAVEPOINT).await?;
        merged = replay(session, replica, held, last, !is_single).await;
    }
    if merged.is_err() {
        session.roll_back_to(SAVEPOINT).await?;
    }
    session.release_savepoint(SAVEPOINT)?;
    merged
}

/// Merges the changes of a transaction, and runs the checks that its commit would run.
async fn replay(
    session: &mut Session,
    replica: &str,
    held: u32,
    last: &Part<'_>,
    is_relaxed: bool,
) -> Result<()> {
    let transaction = next_command(session).require_command()?.transaction.clone();
    transaction.deferred.replay.is_relaxed.set(is_relaxed);
    transaction.deferred.replay.has_cascaded.set(false);
    transaction.deferred.replay.has_waited.set(false);
    transaction.deferred.replay.system_bytes.set(0);
    let mut rules = is_relaxed.then(KnownRules::new);
    for number in 0..held {
        let entry = held_part(session, replica, number, Data::With).await?;
        let part = entry.ok_or_else(expired)?.parse()?;
        merge_part(session, replica, &part, rules.as_mut()).await?;
    }
    merge_part(session, replica, last, rules.as_mut()).await?;
    run_checks(session, true).await?;
    // Messages are written at the commit of the push, where a used-up budget would fail all its transactions.
    let (messages, dispatcher) = (&transaction.deferred.messages, &session.worker().dispatcher);
    let bytes = dispatcher.written_bytes(transaction.id) + messages.stored_bytes() as u64;
    match budget::limit(session, Limit::TransactionBytes) {
        Some(most) if bytes > most => Err(Limit::TransactionBytes.exceeded(most)),
        _ => pay_for_rows(&next_command(session), messages.take_unpaid()),
    }
}

/// Ends a relaxed replay, and runs the checks that it has postponed. With `is_commit`, deferred constraints are checked too.
async fn run_checks(session: &mut Session, is_commit: bool) -> Result<()> {
    let context = next_command(session);
    write::unique::write_postponed(&context, context.require_command()?).await?;
    drop(context);
    let deadline = session.deadline();
    Box::pin(session.run_deferred(is_commit, &deadline)).await
}

/// What a relaxed replay knows about the rules that run when a table is written.
struct Rules {
    /// The tables that they may read.
    read: Vec<CollectionId>,
    /// How many queued checks were examined.
    seen: usize,
    /// Whether a synchronous trigger can fire.
    has_trigger: bool,
}

type KnownRules = BTreeMap<CollectionId, Rules>;

impl Rules {
    /// Collects the rules of `table`, of its partitions, and of the tables that its referential actions reach.
    fn of(session: &Session, table: &Collection) -> Result<Rules> {
        use ReferenceAction::{NoAction, Restrict};
        let catalog = session.catalog();
        let (mut pending, mut ids, mut tables) = (vec![table], BTreeSet::new(), Vec::new());
        while let Some(table) = pending.pop() {
            if !ids.insert(table.id) {
                continue;
            }
            tables.push(table);
            pending.extend(catalog.descendants(table).into_iter().map(|own| &**own));
            for (of, key) in catalog.references_reaching(table) {
                let acts = |action| !matches!(action, NoAction | Restrict);
                pending.extend((acts(key.on_delete) || acts(key.on_update)).then_some(&**of));
            }
        }
        let mut triggers = tables.iter().flat_map(|own| own.triggers.iter());
        Ok(Rules {
            read: nodedb_types::budget::scope(|| Ok(session.read_by_rules(&tables)))?,
            seen: 0,
            has_trigger: triggers.any(|own| !own.is_async),
        })
    }
}

/// Prepares a relaxed replay for a change of `table`. A row that violates a constraint could grant access, and be removed
/// before the end of the replay (S1). So the postponed checks run first if the table's rules may read unchecked rows.
/// In a restricted session, a change that may fire a trigger is not relaxed at all.
async fn check_before(session: &mut Session, table: &str, known: &mut KnownRules) -> Result<()> {
    // The change itself reports a table that is not synced.
    let Ok(table) = super::synced_table(session, table) else {
        return Ok(());
    };
    let rules = match known.entry(table.id) {
        btree_map::Entry::Occupied(own) => own.into_mut(),
        btree_map::Entry::Vacant(slot) => slot.insert(Rules::of(session, &table)?),
    };
    let transaction = next_command(session).require_command()?.transaction.clone();
    let is_relaxed = &transaction.deferred.replay.is_relaxed;
    let is_strict = session.info().inputs.is_restricted && rules.has_trigger;
    if is_strict && is_relaxed.get()
        || transaction
            .deferred
            .has_unchecked(&rules.read, &mut rules.seen)
    {
        run_checks(session, false).await?;
    }
    is_relaxed.set(!is_strict);
    Ok(())
}

/// `rules` is given in a relaxed replay.
async fn merge_part(
    session: &mut Session,
    replica: &str,
    part: &Part<'_>,
    mut rules: Option<&mut KnownRules>,
) -> Result<()> {
    let replica = &super::stamped_name(session, replica);
    for change in part.changes.iter() {
        if let Some(known) = &mut rules {
            check_before(session, &change.table, known).await?;
        }
        let merged = Box::pin(change::merge_change(
            session,
            replica,
            change,
            part.format(),
        ));
        merged.await?;
        session.notices().take();
    }
    Ok(())
}

/// Whether a transaction of one part may have exceeded a limit because of what others have written. They decide how large
/// a shared row is, and how many rows a deletion cascades to, and must not block the replica by that.
fn is_due_to_others(session: &Session, part: &Part<'_>, failure: &Failure) -> bool {
    if Limit::TransactionBytes.has_caused(failure) {
        let own_bytes = 2 * INVERTED_WRITE_FACTOR * to_json(part).len() as u64;
        return may_cascade(session, part)
            || budget::limit(session, Limit::TransactionBytes) >= Some(own_bytes);
    }
    let command = next_command(session).command;
    let Some(replay) = command.as_ref().map(|own| &own.transaction.deferred.replay) else {
        return false;
    };
    let is_much = |most| replay.system_bytes.get() > most / 2;
    session.info().inputs.is_restricted
        && replay.has_cascaded.get()
        && (Limit::StatementTimeout.has_caused(failure) && !replay.has_waited.get()
            || Limit::SystemBytesPerDay.has_caused(failure)
                && budget::limit(session, Limit::SystemBytesPerDay).is_some_and(is_much))
}

/// Whether a part deletes a row that other rows may refer to.
fn may_cascade(session: &Session, part: &Part<'_>) -> bool {
    let catalog = session.catalog();
    let is_referenced = |table: &Collection| catalog.references_to(table.id).next().is_some();
    (part.changes.iter()).any(|own| {
        own.op == Op::Delete
            && super::synced_table(session, &own.table).is_ok_and(|table| is_referenced(&table))
    })
}

fn expired() -> Failure {
    Failure::new(
        SqlState::SerializationFailure,
        "the first parts of the transaction have expired",
    )
}
