//! Every bound of the server in one place, each with its reason (B1).

/// Fewest shards of a data directory: enough to spread over the cores of a laptop.
pub const SHARDS_MIN: u16 = 4;
/// Most shards: a record per shard for each schema step must stay cheap.
pub const SHARDS_MAX: u16 = 256;

/// Largest row that is stored in one piece, bytes: it fits a frame of the WAL beside its before image. The longest
/// values of a larger row are stored out of line.
pub const ROW_BYTES_MAX: usize = 480 << 10;
/// Room that the current version of a system-versioned row leaves below [`ROW_BYTES_MAX`], bytes. Ending the version adds
/// the name of a role, and columns that were added since.
pub const VERSION_END_BYTES: usize = 1 << 10;
/// Largest stored value, bytes. A statement that reads or writes it holds a few copies in memory.
pub const VALUE_BYTES_MAX: usize = 64 << 20;
/// Largest row with its out-of-line values, bytes.
pub const LARGE_ROW_BYTES_MAX: usize = 2 * VALUE_BYTES_MAX + ROW_BYTES_MAX;
/// Large rows that one transaction logs on one core, bytes, with before images. Its outcome record names each of their
/// frames. Each chunk of a load counts by itself.
pub const LARGE_COMMIT_BYTES_MAX: u64 = 2 << 30;
/// How long a reader of an out-of-line value waits for memory to spare, milliseconds. Earlier values of its statement
/// may be on their way to the client.
pub const LARGE_READ_SPARE_WAIT_MS: u64 = 2_000;
/// How long it waits for the memory of the value itself, milliseconds. Then it fails with 53200.
pub const LARGE_READ_WAIT_MS_MAX: u64 = 10_000;
/// Largest default that `ADD COLUMN` gives to existing rows without rewriting them, bytes. A rewrite checks that each
/// row stays within [`ROW_BYTES_MAX`]; small defaults skip it, so that adding a column takes constant time.
pub const ADDED_DEFAULT_BYTES_MAX: usize = 256;
/// Largest reply frame, bytes, unless it holds a single row.
pub const FRAME_BYTES_MAX: usize = 256 << 10;
/// Largest WAL frame, bytes: the records of one statement for one core.
pub const WAL_FRAME_BYTES_MAX: usize = 1 << 20;
/// Messages in a ring between a core and the Raft thread. When it is full, the sender waits.
pub const REPLICA_RING: usize = 4096;
/// Bytes of records that a core of a cluster node has proposed or received and not yet applied. Beyond that it waits.
pub const REPLICA_UNAPPLIED_BYTES_MAX: usize = 8 << 20;
/// Largest segment of a core's log, bytes. A core keeps two of them after a checkpoint, so they are
/// small; each costs two syncs and as many bytes of zeros.
pub const WAL_SEGMENT_BYTES_MAX: u32 = 4 << 20;
/// Largest chunk of staged rows, bytes.
pub const STAGE_CHUNK_BYTES_MAX: usize = 1 << 20;
/// Rows of a COPY that are held before any of them is written, bytes: fewer are one turn of one core, or
/// are staged at once.
pub const LOAD_BYTES_MIN: usize = 512 << 10;
/// Rows of a load that a core logs together, bytes: applying them takes some 20 ms, for which commits of
/// others wait.
pub const LOAD_CHUNK_BYTES_MIN: usize = 2 << 20;
/// Pieces of one transaction: one frame of the log has the decisions of all.
pub const LOAD_CHUNKS_MAX: usize = 16 << 10;
/// Points of one table that are merged in memory before they are written, bytes: a usual request fits.
pub const MERGED_POINTS_BYTES_MAX: usize = 8 << 20;
/// How long the deletion of expired rows waits for a lock, milliseconds: other rows and tables wait meanwhile.
pub const RETENTION_LOCK_WAIT_MS: u64 = 50;
/// Deletions of expired rows that may fail in one table before the other tables have their turn.
pub const RETENTION_FAILURES_MAX: u32 = 32;
/// Expired rows of a key-value table that one pass skips because they are locked: their keys are held in memory.
pub const EXPIRY_SKIPPED_MAX: usize = 16 << 10;
/// Most memory that one statement's new rows and held replies may take, bytes.
pub const STATEMENT_BYTES_MAX: usize = 256 << 20;
/// Longest key, canonical bytes: several fit one page of an index.
pub const KEY_BYTES_MAX: usize = 1024;
/// Longest `VARCHAR(n)` and `CHAR(n)`, as in PostgreSQL.
pub const CHARACTERS_MAX: u32 = 10_485_760;
/// Widest vector: its row stays under [`ROW_BYTES_MAX`].
pub const VECTOR_DIMENSIONS_MAX: usize = 16_000;
/// Most dimensions of a `sparsevec`, as in pgvector. At most [`VECTOR_DIMENSIONS_MAX`] of its elements are not zero.
pub const SPARSE_DIMENSIONS_MAX: u32 = 1_000_000_000;
/// Longest bit string: the longest `BIT(n)` of PostgreSQL.
pub const BITS_MAX: u32 = 83_886_080;
/// Most rows that a search of a vector graph is asked for. A larger `LIMIT` is answered exactly.
pub const VECTOR_WALK_ROWS_MAX: u64 = 1000;
/// Most nodes that one search of a vector graph visits, which bounds its memory. Then it scans.
pub const VECTOR_WALK_VISITS_MAX: u64 = 100_000;
/// Kinds of vector queries whose recall a node keeps. The one unused for longest is forgotten.
pub const VECTOR_RECALL_KINDS_MAX: usize = 1024;
/// Deepest nesting of geometry collections: readers recurse.
pub const GEOMETRY_DEPTH_MAX: usize = 64;
/// Longest lexeme of text search, bytes. This and the next three are PostgreSQL's figures.
pub const LEXEME_BYTES_MAX: usize = 2046;
/// Most bytes of all lexemes of a `tsvector` or a `tsquery`.
pub const LEXEMES_BYTES_MAX: usize = (1 << 20) - 1;
/// The last position in a `tsvector`. All later words have it too.
pub const LEXEME_POSITION_MAX: u16 = (1 << 14) - 1;
/// Most positions of one lexeme. Later ones are dropped.
pub const LEXEME_POSITIONS_MAX: usize = 256;
/// Deepest tree of a `tsquery`: readers recurse. A chain of `&` has one level for each word.
pub const TSQUERY_DEPTH_MAX: usize = 4096;
/// Deepest tree of a `jsonpath`, in which each step is a level: readers recurse.
pub const JSONPATH_DEPTH_MAX: usize = 1024;
/// Most lexemes of a value, and most bytes of a text, a document or an array, that a `gin` index takes apart in one
/// turn. A row with more is a candidate of every search.
pub const INVERTED_LEXEMES_MAX: usize = 2048;
pub const INVERTED_BYTES_MAX: usize = 8 << 10;
/// Most keys that one condition looks up in a `gin` index. Further keys are left to the test of the row.
pub const INVERTED_LOOKUPS_MAX: usize = 128;
/// Most columns of a collection: PostgreSQL's figure.
pub const COLUMNS_MAX: usize = 1600;
/// Most entries of a select list: PostgreSQL's figure. `*` can double them in each subquery.
pub const SELECT_LIST_MAX: usize = 1664;
/// Deepest nesting of rows and arrays in a value: readers recurse, and each level doubles the quotes of the text form.
pub const ROW_DEPTH_MAX: usize = 16;
/// Most labels of an enum: all of them are in one row of the catalog.
pub const ENUM_LABELS_MAX: usize = 4096;
/// New definitions of row types and enums between two sweeps of their registry, bytes. Unused ones take about twice this.
pub const TYPE_SWEEP_BYTES: usize = 2 << 20;
/// Longest name, bytes: PostgreSQL's figure.
pub const NAME_BYTES_MAX: usize = 63;
/// Most access tokens of a role: they are in its row, and a login compares all of them.
pub const ACCESS_TOKENS_MAX: usize = 100;

/// Longest statement, bytes.
pub const STATEMENT_TEXT_BYTES_MAX: usize = 16 << 20;
/// Deepest nesting of parentheses and the like in a statement.
pub const STATEMENT_DEPTH_MAX: usize = 256;
/// Most operators in one run of a statement; a longer chain would recurse too deeply when planned.
pub const STATEMENT_TERMS_MAX: usize = 10_000;
/// Most expressions that a statement is bound to, beyond one for each byte of its text. Views and some
/// constructs repeat their parts, and nested repetition grows exponentially.
pub const STATEMENT_EXPANSION_MAX: usize = 250_000;
/// Most grouping sets of one query: PostgreSQL's figure.
pub const GROUPING_SETS_MAX: usize = 4096;
/// Most grouping sets that the cores compute. Each has a hash table on each core. More are computed from the rows.
pub const CORE_GROUPING_SETS_MAX: usize = 64;
/// Most facets of one query. Each takes two keys of a grouping, and the executor tells at most 64 keys apart.
pub const FACETS_MAX: usize = 30;
/// Most rankings that `rrf` fuses. Each is a query of all cores.
pub const RANKINGS_MAX: usize = 16;
/// Most conditions that `EXPLAIN WHY` tests. Each is two reads of the row.
pub const EXPLAINED_CONDITIONS_MAX: usize = 200;
/// Most crossings of segments in one overlay of polygons or one buffer. The library keeps a node for each and cannot
/// be interrupted.
pub const GEOMETRY_CROSSINGS_MAX: usize = 1 << 17;
/// Most segments of the same.
pub const GEOMETRY_SEGMENTS_MAX: usize = 1 << 19;
/// Most pairs of segments with overlapping boxes in the same: the library may test each.
pub const GEOMETRY_PAIRS_MAX: usize = 1 << 23;
/// Most cells that one call of an H3 function gives. They are in memory together.
pub const H3_CELLS_MAX: usize = 1 << 20;
/// Most parameters of a statement: the protocol counts them in 16 bits.
pub const PARAMETERS_MAX: usize = 65_535;
/// Most values, names, rows and terms in one native request. Each takes much more memory than bytes on the wire.
pub const NATIVE_ITEMS_MAX: usize = 4 * PARAMETERS_MAX;
/// Longest message a client may send, bytes, before its body is read. The largest `bytea` fits in hexadecimal.
pub const MESSAGE_BYTES_MAX: usize = 2 * VALUE_BYTES_MAX + (1 << 20);

/// Requests that wait in the ring of one worker and one core.
pub const REQUEST_RING: usize = 1024;
/// Frames in a reply stream: its credits.
pub const REPLY_CREDITS: usize = 8;
/// Streams that one worker has open at a time; each is in the doorbell ring at most once.
pub const STREAMS_PER_WORKER_MAX: usize = 16_384;
/// Open scans of ordinary roles on one core. The other streams of a worker suffice for one request of each connection.
pub const SCANS_PER_CORE_MAX: usize = 6144;
const _: () = assert!(SCANS_PER_CORE_MAX + CONNECTIONS_MAX < STREAMS_PER_WORKER_MAX);
/// Least memory of one core for these scans and their unread rows, bytes.
pub const REPLY_MEMORY_BYTES_MIN: usize = 64 << 20;
/// Events that wait in a core's ring to the event plane.
pub const EVENT_RING: usize = 4096;
/// Connections of all protocols together whose clients have logged in, and likewise sessions.
pub const CONNECTIONS_MAX: usize = 10_000;
/// Connections whose clients have not logged in yet. A further one evicts the oldest of the address with the most.
pub const OPENINGS_MAX: usize = 1024;
/// Connections without a login on a node with little memory: a pool of clients can still connect at once.
pub const OPENINGS_MIN: usize = 128;
/// Memory that such a connection may hold, bytes. All together get as much as the statements.
pub const OPENING_BYTES: usize = 2 * HTTP_HEAD_BYTES_MAX;
/// Longest head of an HTTP request, bytes. It is read before the login. A longer one gets the status 431.
pub const HTTP_HEAD_BYTES_MAX: usize = 64 << 10;
/// Most file descriptors that are kept for the store: several for each shard.
pub const DESCRIPTOR_RESERVE_MAX: usize = 8 * SHARDS_MAX as usize;
/// Passwords that are checked at a time, for clients that send them. Others wait.
pub const PASSWORD_CHECKS_MAX: usize = 4;
/// The part of each shared resource that only superusers get, as a divisor.
pub const SUPERUSER_SHARE: usize = 16;
/// A role may hold so many times what it leaves free of a shared resource. One role alone gets three quarters.
pub const SHARE_OF_FREE_MAX: usize = 4;
/// The definitions of all roles that are no superusers may take the statements' memory divided by this.
pub const CATALOG_SHARE_OF_NODE: usize = 2;
/// Memory that each definition counts with besides its stored row, bytes: entries in maps, and state on the cores.
pub const DEFINITION_BYTES_MIN: usize = 2 << 10;
/// How many times the stored row of a definition counts: decoded, it is larger, and older snapshots have versions of it.
pub const DEFINITION_COPIES: usize = 2;
/// Largest stored definition of a table, an index or another object, bytes. The rest of its row is kept for loading a
/// dump, which spells out default names and gets other ids.
pub const DEFINITION_BYTES_MAX: usize = ROW_BYTES_MAX - (16 << 10);
/// Longest `search_path`, bytes. Each of its names takes much more memory than text, and plans keep their path.
pub const SEARCH_PATH_BYTES_MAX: usize = 16 << 10;
/// Transactions over several HTTP requests that are open at a time: each is a session whose client may
/// be gone.
pub const HTTP_TRANSACTIONS_MAX: usize = 1000;
/// Longest reply that is kept for the case that its request comes again, bytes: it fits a row.
pub const REPLY_BYTES_MAX: usize = 256 << 10;
/// Longest name of such a request, bytes.
pub const REPLY_KEY_BYTES_MAX: usize = 255;
/// Prepared statements and portals of one session together.
pub const PREPARED_PER_SESSION_MAX: usize = 10_000;

/// The share of the statements' memory that all sessions together may keep between statements, as a divisor.
/// The rest stays available to statements that run.
pub const KEPT_SHARE_OF_NODE: usize = 2;
/// The same for one session, so that a few sessions cannot use up what all share.
pub const KEPT_SHARE_OF_SESSION: usize = 8;
/// The part of these two shares up to which prepared statements keep their trees, as a divisor. The rest is for
/// what cannot be made again: their texts, portals, rows of cursors and savepoints.
pub const KEPT_SHARE_OF_TREES: usize = 2;
/// Bytes that `CHAR(n)` values are padded to in one batch of a result, unless one row has more.
pub const PADDED_BATCH_BYTES_MAX: usize = 1 << 20;
/// Most memory in which `COPY … TO` sorts a table, bytes. Of a larger table so much is read twice.
pub const SORTED_EXPORT_BYTES_MAX: usize = 32 << 20;
/// The same as a share of a statement's memory, as a divisor.
pub const SORTED_EXPORT_SHARE: usize = 8;
/// The share that the open cursors and suspended portals of one session may hold while they run, as a divisor.
pub const CURSOR_SHARE_OF_SESSION: usize = 2;
/// Cursors without HOLD and suspended portals of one session: each may keep a thread of the executor.
pub const CURSORS_PER_SESSION_MAX: usize = 256;
/// Bytes that each of these cursors and portals counts for, besides what its statement is charged with.
pub const PAUSED_QUERY_BYTES: usize = 64 << 10;
/// The longest payload of a notification, bytes, as in PostgreSQL.
pub const NOTIFY_PAYLOAD_BYTES_MAX: usize = 7999;
/// The notifications of one transaction, bytes. They are kept in memory until its commit. More fail with 54000.
pub const NOTIFY_TRANSACTION_BYTES_MAX: usize = 32 << 20;
/// Committed notifications that listeners have not read yet, bytes. Beyond it, the listener with the largest backlog
/// is disconnected.
pub const NOTIFY_QUEUE_BYTES_MAX: usize = 4 * NOTIFY_TRANSACTION_BYTES_MAX;
/// Channels that one session listens to. More fail with 54000.
pub const LISTEN_CHANNELS_MAX: usize = 10_000;
/// Threads of the executor that wait for their clients without counting as queries that run.
pub const PAUSED_QUERIES_MAX: usize = 8 * CURSORS_PER_SESSION_MAX;

/// Most routines that run inside one another in a session. Each level takes a part of the worker's stack. A deeper call
/// fails with 54001.
pub const ROUTINE_DEPTH_MAX: usize = 512;

/// Most bytes of notices that wait for a client. Further notices are dropped, and a warning says how many.
pub const NOTICE_BYTES_MAX: usize = 1 << 20;

/// Longest context of a failure, bytes. The lines of further outer routines are left out.
pub const CONTEXT_BYTES_MAX: usize = 16 << 10;
/// Query threads that wait for a routine. Like paused ones they do not count as running, because the routine may need
/// a thread itself. A further call fails with 53000.
pub const CALLING_QUERIES_MAX: usize = 2048;

/// Parameters of one routine, as in PostgreSQL.
pub const ROUTINE_PARAMETERS_MAX: usize = 100;
/// Bytes of the settings of one session, names included. Every statement that is bound gets a copy.
pub const SETTINGS_BYTES_MAX: usize = 1 << 20;
/// Advisory locks that one session holds at a time; each is an entry of a table that all sessions share.
pub const ADVISORY_LOCKS_PER_SESSION_MAX: usize = 20_000;

/// Stack of a thread that parses, plans or evaluates statements, bytes: all of that recurses with the
/// statement. Only pages that are touched take memory.
pub const STACK_BYTES: usize = 256 << 20;
/// CPU time after which a worker or a core offloads a computation, nanoseconds: the bound of a turn.
pub const ATTEMPT_NS_MAX: u64 = TURN_MAX_US * 1000;
/// Work of one uninterruptible step that is offloaded before it begins: a pass over a megabyte.
pub const ATTEMPT_UNITS_MAX: usize = 1 << 16;
/// CPU time of a computation that cannot be offloaded, nanoseconds. Other sessions wait for it.
pub const INLINE_NS_MAX: u64 = 500_000_000;
/// Memory of a computation that no account is charged with, bytes: enough for the expressions of an ordinary
/// batch, also while the statement's operators hold all of its memory.
pub const SCOPE_FREE_BYTES: usize = 4 << 20;
/// Offloaded computations that run at a time, each on a thread of its own.
pub const OFFLOAD_THREADS_MAX: usize = 32;
/// Queries that wait for a thread, and likewise offloaded computations. More fail with 53300.
pub const WAITING_JOBS_MAX: usize = CONNECTIONS_MAX;

/// Target of one turn of a core, microseconds of its CPU time (P2).
pub const TURN_TARGET_US: u64 = 500;
/// Bound of one turn of a core, microseconds of its CPU time (P2).
pub const TURN_MAX_US: u64 = 2_000;

/// Ids in one block of set evaluation: one roaring container.
pub const BLOCK_IDS: u32 = 65_536;
/// Ids in one extent of a collection's space, which belongs to one shard.
pub const IDS_PER_RANGE: u32 = BLOCK_IDS;
/// Ids whose locations, and whose values in an index, are kept in one array.
pub const CHUNK_IDS: u32 = 1_024;

/// Levels below the root of a fetch. Each is two levels of subqueries.
pub const FETCH_DEPTH_MAX: u32 = 8;
/// Relations of one fetch. Each is a scan and a join of its plan.
pub const FETCH_RELATIONS_MAX: usize = 64;
/// Rows that the limits of a fetch may allow, whatever its budget: the related rows are held in memory.
pub const FETCH_ROWS_MAX: u64 = 1_000_000;

/// Rows that a core evaluates an expression over in one piece.
pub const EXPRESSION_ROWS_MAX: usize = 256;
/// Tries of a statement over several shards that met a locked key, before 40001.
pub const STATEMENT_RETRIES_MAX: u32 = 10;
/// Runs of a schema change whose definitions other transactions keep changing, before 40001. Each is a lost race with a
/// commit, so many sessions that rewrite one table need many.
pub const SCHEMA_CHANGE_ATTEMPTS_MAX: u32 = 1000;
/// History that a core keeps for old snapshots, bytes; beyond it the oldest statement fails.
pub const HISTORY_BYTES_MAX: usize = 256 << 20;
/// Parts of tables, one per shard, that a node lists as set aside. Further ones are refused only by their own shard.
pub const SET_ASIDE_LISTED_MAX: usize = 4096;
/// Rows and key pages that a core has memory for at the least, bytes: what the steps of the
/// statements under way read must fit several times.
pub const BUFFER_POOL_BYTES_MIN: usize = 16 << 20;
/// Memory that is charged to no account, bytes: the program, stacks, caches, and what the allocator keeps.
pub const PROCESS_BYTES: usize = 64 << 20;
/// The same of each core: buffers for the log, checkpoints and reads.
pub const CORE_BUFFER_BYTES: usize = 16 << 20;
/// What indexes may take of a core's memory at the least, bytes.
pub const INDEX_BYTES_MIN: usize = 4 << 20;
/// Partitions of one topic. A read of a consumer group looks at the offsets of all of them.
pub const TOPIC_PARTITIONS_MAX: u16 = 256;
/// Bytes of the key and the value of one message, which is stored as a row. More fails with 54000.
pub const TOPIC_MESSAGE_BYTES_MAX: usize = ROW_BYTES_MAX - 1024;
/// Messages or events that a consumer group takes at a time without a `LIMIT`.
pub const GROUP_BATCH_ROWS: u64 = 100;
/// Bytes after which a consumer group's batch ends, whatever its `LIMIT`.
pub const GROUP_BATCH_BYTES: usize = 8 << 20;
/// Schedules of one owner, and likewise consumer groups. Each has state in memory. More fail with 54000.
pub const OWNED_CONSUMERS_MAX: usize = 1024;
/// Runs of schedules at a time. Each takes a session. Others wait, and may be missed.
pub const SCHEDULE_RUNS_MAX: usize = 32;
/// The same for one owner, so that one role cannot delay the schedules of all others.
pub const SCHEDULE_RUNS_OF_OWNER_MAX: usize = 8;
/// Runs that the history of a schedule keeps by default.
pub const SCHEDULE_HISTORY: u32 = 100;
/// The same at most. The oldest are found by reading the keys of all of them.
pub const SCHEDULE_HISTORY_MAX: u32 = 10_000;
/// A schedule that skips missed runs still starts one that is late by less than this, seconds.
pub const SCHEDULE_GRACE_SECONDS: i64 = 60;
/// Tables of one change stream. A read of the stream opens a reader for each.
pub const STREAM_TABLES_MAX: usize = 32;
/// Change streams keep this much of the log by default, bytes. Only a superuser may choose more.
pub const STREAM_RETENTION_BYTES: u64 = 1 << 30;
/// `truncate` and `reset` events that a change stream keeps. The catalog holds a table definition
/// for each of them in memory. Events before the oldest one are not kept.
pub const STREAM_TABLE_EVENTS_MAX: usize = 1024;
/// Columns in all these definitions of one stream, which bounds their memory at a few megabytes.
pub const STREAM_HISTORY_COLUMNS_MAX: usize = 32 * STREAM_TABLE_EVENTS_MAX;
/// Reads of change streams that are open at a time. One that waits for news holds next to nothing;
/// one whose client has stalled holds three pieces of about [`STREAM_PAGE_BYTES`].
pub const STREAM_READERS_MAX: usize = 1024;
/// Reads of change streams at a time that read back from the log: each holds a page of it. The
/// others wait for their turn.
pub const STREAM_LOG_READERS_MAX: usize = 64;
/// How long a read keeps its turn while its client takes nothing and others wait for theirs. What
/// it has read back and not sent is read again afterwards.
pub const STREAM_LOG_STALL_MS_MAX: u64 = 500;
/// Rows of a stream that are made ready at a time, bytes as stored.
pub const STREAM_PAGE_BYTES: usize = 64 << 10;
/// Rows of a stream that are read back from the log at a time, bytes as stored: a page reads
/// whole blocks of log, so small pages would read them again and again.
pub const STREAM_LOG_PAGE_BYTES: usize = 512 << 10;
/// Newest events that readers get without the log, bytes as stored.
pub const STREAM_WINDOW_BYTES: usize = 2 << 20;
/// Events that wait for slower cores before they are final, bytes as stored; beyond it they are
/// dropped and read back from the log.
pub const STREAM_PENDING_BYTES_MAX: usize = 4 << 20;
/// Bytes of log that are read back for streams in a second: writers share the disk.
pub const STREAM_LOG_BYTES_PER_SECOND: u64 = 128 << 20;
/// Tables that all consumers together read. A consumer holds a page of events for each of its tables, and one batch.
pub const CONSUMER_FEEDS_MAX: usize = 512;
/// Events that a consumer applies in one transaction.
pub const CONSUMER_BATCH_EVENTS: usize = 1024;
/// The same in bytes as stored.
pub const CONSUMER_BATCH_BYTES: usize = 512 << 10;
/// Log that is held back for a consumer that is behind, bytes; and at most a quarter of the free space. Beyond it the
/// consumer stops.
pub const CONSUMER_LOG_BYTES_MAX: u64 = 16 << 30;
/// A consumer without events writes its position after so much was logged, bytes.
pub const CONSUMER_SAVE_BYTES: u64 = 32 << 20;
/// The pause of a consumer after its first failure. It doubles with each further one.
pub const CONSUMER_BACKOFF_MS_MIN: u64 = 50;
/// The longest such pause.
pub const CONSUMER_BACKOFF_MS_MAX: u64 = 30_000;
/// The timeout of a consumer's statement, or of one call of an async trigger.
pub const CONSUMER_CALL_MS_MAX: u64 = 60_000;
/// How long a consumer waits for a lock. Then it releases its own locks, and tries again later.
pub const CONSUMER_LOCK_WAIT_MS: u64 = 5_000;
/// Failures after which the event of an async trigger becomes a dead letter.
pub const ASYNC_TRIGGER_ATTEMPTS: u32 = 5;
/// An async trigger commits after this time, so that it holds no lock for long.
pub const ASYNC_TRIGGER_BATCH_MS: u64 = 50;
/// The longest chain of async triggers in which each one is fired by a write of the one before.
pub const ASYNC_TRIGGER_DEPTH_MAX: u8 = 16;
/// Dead letters of one consumer. With so many it keeps trying the failing event.
pub const DEAD_LETTERS_MAX: u32 = 10_000;
/// The dead letters that one statement lists.
pub const DEAD_LETTERS_SHOWN_MAX: u64 = 1_000;
/// A larger event is not shown in that list, bytes of JSON. It can still be retried.
pub const DEAD_LETTER_SHOWN_BYTES_MAX: usize = 16 << 10;
/// Webhooks of a database. Each has one connection and one batch.
pub const WEBHOOKS_MAX: usize = 128;
/// The longest pause that a receiver can ask for with `Retry-After`, seconds.
pub const WEBHOOK_RETRY_AFTER_SECONDS_MAX: u64 = 3_600;
/// The longest text that is given to an embedding model, bytes. A longer one fails with 54000.
pub const EMBEDDING_TEXT_BYTES_MAX: usize = 1 << 20;
/// No further text is added to a request to a model that has so many bytes.
pub const EMBEDDING_REQUEST_BYTES: usize = 512 << 10;
/// The elements of all vectors that one request asks for. It bounds the size of the answer.
pub const EMBEDDING_REQUEST_ELEMENTS_MAX: usize = 512 << 10;
/// Keys of rows without a vector that one step of a table scan finds.
pub const EMBEDDING_SCAN_ROWS: usize = 8_192;
/// Requests that one call of `embed()` makes to an endpoint that is not available.
pub const EMBED_ATTEMPTS: u32 = 4;

/// Live queries of a node; one counts once for each table that it reads. More fail with 53300.
pub const LIVE_QUERIES_MAX: usize = 1_000_000;
/// Rows in the result of a live query. More end it with 54000.
pub const LIVE_ROWS_MAX: usize = 100_000;
/// Least pause between two runs of a live query, milliseconds. A slower query pauses as long as it ran.
pub const LIVE_PAUSE_MS_MIN: u64 = 100;
/// Pause between the runs of a live query whose result can change without a write, milliseconds.
pub const LIVE_POLL_MS: u64 = 1000;
/// Changed rows that wait for the live queries of one session, bytes. Beyond it a query runs again instead.
pub const LIVE_INBOX_BYTES_MAX: usize = 4 << 20;
/// Those of all sessions take at most the statements' memory divided by this.
pub const LIVE_INBOX_SHARE_OF_NODE: usize = 8;
/// Alternatives of one condition of a live query, such as the values of an `IN` list. A longer one is not indexed.
pub const LIVE_TERMS_MAX: usize = 1024;
/// Log that waits for the next backup by default, bytes; with more of it, that one copies everything.
pub const BACKUP_LOG_BYTES: u64 = 4 << 30;
/// Calls of a sequence that are reserved on disk at a time at the least: what a crash may leave out.
pub const SEQUENCE_RESERVED_MIN: u64 = 32;
/// The same at the most, for a sequence that uses up its reservations within a second.
pub const SEQUENCE_RESERVED_MAX: u64 = 1 << 16;
/// Statements in the plan cache of a worker.
pub const PLAN_CACHE_ENTRIES: usize = 1024;
/// Statements that were used once and whose hashes a worker keeps. A second use puts one into the cache.
pub const PLAN_CACHE_SEEN_MAX: usize = 8 * PLAN_CACHE_ENTRIES;
/// What the statements in the cache weigh together, bytes, about.
pub const PLAN_CACHE_BYTES: usize = 64 << 20;
/// What the heaviest of them weighs: a large `INSERT` of values, which comes once, drives out
/// nothing.
pub const PLAN_CACHE_ENTRY_BYTES_MAX: usize = 4 << 20;

const _: () = assert!(STREAM_LOG_READERS_MAX < STREAM_READERS_MAX);
const _: () = assert!(STREAM_READERS_MAX < CONNECTIONS_MAX);
const _: () = assert!(HTTP_TRANSACTIONS_MAX < CONNECTIONS_MAX);
const _: () = assert!(PLAN_CACHE_ENTRY_BYTES_MAX * 16 <= PLAN_CACHE_BYTES);
const _: () = assert!(REPLY_BYTES_MAX + 4096 <= ROW_BYTES_MAX);
const _: () = assert!(REPLY_KEY_BYTES_MAX <= KEY_BYTES_MAX);
const _: () = assert!(ROW_BYTES_MAX * 2 + 4096 <= WAL_FRAME_BYTES_MAX);
const _: () = assert!(LOAD_CHUNKS_MAX * 50 < WAL_FRAME_BYTES_MAX);
const _: () = assert!(LARGE_ROW_BYTES_MAX <= STATEMENT_BYTES_MAX);
const _: () = assert!(ROW_BYTES_MAX <= STAGE_CHUNK_BYTES_MAX);
const _: () = assert!(ROW_BYTES_MAX * 16 <= BUFFER_POOL_BYTES_MIN);
const _: () = assert!(VECTOR_DIMENSIONS_MAX * 4 < ROW_BYTES_MAX);
const _: () = assert!(IDS_PER_RANGE.is_power_of_two() && IDS_PER_RANGE.is_multiple_of(CHUNK_IDS));
const _: () = assert!(SHARDS_MIN.is_power_of_two() && SHARDS_MAX.is_power_of_two());

/// Digits of a `numeric` before the point, as in PostgreSQL.
pub const NUMERIC_WHOLE_DIGITS_MAX: i32 = 131_072;

/// Digits of a `numeric` after the point, as in PostgreSQL.
pub const NUMERIC_SCALE_MAX: i32 = 16_383;

/// The largest precision and scale that a `numeric` can declare, and the largest scale of an inexact result.
pub const NUMERIC_PRECISION_MAX: u16 = 1000;

/// Dimensions of an array value, as in PostgreSQL.
pub const ARRAY_DIMENSIONS_MAX: usize = 6;

/// Elements of an array value, as in PostgreSQL. The memory limit usually applies first.
pub const ARRAY_ELEMENTS_MAX: usize = (1 << 27) - 1;

/// Entries of `pg_stat_statements`, as in PostgreSQL. At the limit, the twentieth with the fewest calls is discarded.
pub const STATEMENT_STATISTICS_MAX: usize = 5000;

/// Bytes of a statement that `pg_stat_statements` tells it from others by, and shows. The rest is not read.
pub const STATEMENT_STATISTICS_TEXT_BYTES_MAX: usize = 8 << 10;

/// How long tombstones and conflicts of a synced table are kept by default: longer than most devices stay offline.
pub const SYNC_RETENTION_SECONDS: u64 = 30 * 86_400;

/// Changed keys of one table that a pull looks up. Beyond that it reads the whole subscription.
pub const SYNC_KEYS_MAX: usize = 1024;

/// Memory for the keys that recent transactions have written. A pull that misses some reads the whole subscription.
pub const SYNC_LOG_BYTES_MAX: usize = 8 << 20;

/// The positions of pulls take at most this fraction of the memory for statements. Then the oldest are forgotten.
pub const SYNC_POSITIONS_SHARE_OF_NODE: usize = 8;

/// The least pause between reads of a subscription that depends on other tables or on the clock.
pub const SYNC_POLL_MS: u64 = 1000;

/// Every subscription is read whole this often. A position that is unused for as long is forgotten.
pub const SYNC_REFRESH_MS: u64 = 300_000;

/// The reply to the pull of a subscription. A longer one stops the subscription with an error.
pub const SYNC_REPLY_BYTES_MAX: usize = 1 << 30;

/// How long a subscription waits for the writers of its tables. It yields before a deadlock check could choose a client.
pub const SYNC_LOCK_WAIT_MS: u64 = 50;

/// Databases of a node. Each background job visits all of them every second.
pub const DATABASES_MAX: usize = 1000;

/// How long a statement that needs a database for itself waits for other clients to leave, as in PostgreSQL.
pub const DATABASE_LEAVE_WAIT_MS: u64 = 5000;
