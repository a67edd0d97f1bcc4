//! Every bound of the server in one place, each with its reason (B1).

/// The minimum number of shards in a data directory. It is enough to use all cores of a laptop.
pub const SHARDS_MIN: u16 = 4;
/// The maximum number of shards. Each step of a schema change writes a record per shard, which must stay cheap.
pub const SHARDS_MAX: u16 = 256;

/// The maximum size in bytes of a row that is stored entirely inline. It lets the row and its before image fit in one WAL
/// frame. If a row is larger, its longest values are stored out of line.
pub const ROW_BYTES_MAX: usize = 480 << 10;
/// The headroom in bytes that the current version of a system-versioned row must leave below [`ROW_BYTES_MAX`]. The version
/// grows when an update or delete ends it: it gains a role name and any columns that were added since it was written.
pub const VERSION_END_BYTES: usize = 1 << 10;
/// The maximum size of a stored value, in bytes. A statement that reads or writes a value holds a few copies of it in
/// memory.
pub const VALUE_BYTES_MAX: usize = 64 << 20;
/// The maximum size of a row including its out-of-line values, in bytes.
pub const LARGE_ROW_BYTES_MAX: usize = 2 * VALUE_BYTES_MAX + ROW_BYTES_MAX;
/// The maximum bytes of large rows (rows with out-of-line values) that one transaction may log on one core, including
/// before images. In a bulk load, the limit applies to each chunk.
///
/// The limit is needed because the transaction's outcome record lists every WAL frame of these rows.
pub const LARGE_COMMIT_BYTES_MAX: u64 = 2 << 30;
/// How long, in milliseconds, the read of an out-of-line value waits for spare memory beyond what the value itself needs.
/// The wait helps because earlier values may still occupy memory while they are sent to the client.
pub const LARGE_READ_SPARE_WAIT_MS: u64 = 2_000;
/// How long the read of an out-of-line value waits for enough memory to hold the value, in milliseconds. Then it fails
/// with 53200.
pub const LARGE_READ_WAIT_MS_MAX: u64 = 10_000;
/// The maximum size in bytes of a default that `ADD COLUMN` applies to existing rows in constant time. A larger default
/// causes a table rewrite, which checks that each row stays within [`ROW_BYTES_MAX`].
pub const ADDED_DEFAULT_BYTES_MAX: usize = 256;
/// The maximum size of a frame in a core's reply stream, in bytes. A frame that holds a single row may be larger.
pub const FRAME_BYTES_MAX: usize = 256 << 10;
/// The maximum size of a WAL frame, in bytes. A frame holds the records of one statement for one core.
pub const WAL_FRAME_BYTES_MAX: usize = 1 << 20;
/// The capacity, in messages, of a ring between a core and the Raft thread. When it is full, the sender waits.
pub const REPLICA_RING: usize = 4096;
/// The maximum size in bytes of the replicated records that a core has proposed or received but not yet applied. At the
/// limit, the core waits before it takes more.
pub const REPLICA_UNAPPLIED_BYTES_MAX: usize = 8 << 20;
/// The maximum size of a WAL segment, in bytes. Segments are small because a core keeps two of them after a checkpoint.
/// Creating a segment costs two syncs and filling it with zeros.
pub const WAL_SEGMENT_BYTES_MAX: u32 = 4 << 20;
/// The maximum size in bytes of one chunk of uncommitted (staged) rows that is sent to a core.
pub const STAGE_CHUNK_BYTES_MAX: usize = 1 << 20;
/// The size in bytes above which a `COPY` starts writing its rows while it is still reading input. A smaller `COPY` is
/// buffered and written all at once, either in one turn of one core or as one set of uncommitted (staged) rows.
pub const LOAD_BYTES_MIN: usize = 512 << 10;
/// The size in bytes of the chunks in which a core logs the rows of a bulk load. Applying a chunk takes about 20 ms, during
/// which other commits wait.
pub const LOAD_CHUNK_BYTES_MIN: usize = 2 << 20;
/// The maximum number of bulk-load chunks in one transaction. The commit decisions for all of them must fit one WAL frame.
pub const LOAD_CHUNKS_MAX: usize = 16 << 10;
/// The maximum size in bytes of the time-series points that are buffered for one table, so that duplicates are merged
/// before they are written. A typical request fits.
pub const MERGED_POINTS_BYTES_MAX: usize = 8 << 20;
/// How long the deletion of expired rows waits for a lock, in milliseconds. It is short because waiting delays the cleanup
/// of other rows and tables.
pub const RETENTION_LOCK_WAIT_MS: u64 = 50;
/// The number of failed deletions of expired rows after which the retention job moves on to the next table.
pub const RETENTION_FAILURES_MAX: u32 = 32;
/// The maximum number of expired rows that one expiry pass over a key-value table skips because they are locked. The keys
/// of skipped rows are held in memory.
pub const EXPIRY_SKIPPED_MAX: usize = 16 << 10;
/// The maximum memory for one statement's new rows and buffered replies, in bytes.
pub const STATEMENT_BYTES_MAX: usize = 256 << 20;
/// The maximum length of an encoded key, in bytes. Several keys must fit one index page.
pub const KEY_BYTES_MAX: usize = 1024;
/// Longest `VARCHAR(n)` and `CHAR(n)`, as in PostgreSQL.
pub const CHARACTERS_MAX: u32 = 10_485_760;
/// The maximum number of dimensions of a vector. It keeps the row under [`ROW_BYTES_MAX`].
pub const VECTOR_DIMENSIONS_MAX: usize = 16_000;
/// The maximum number of dimensions of a `sparsevec`, as in pgvector. At most [`VECTOR_DIMENSIONS_MAX`] of its elements may
/// be non-zero.
pub const SPARSE_DIMENSIONS_MAX: u32 = 1_000_000_000;
/// Longest bit string: the longest `BIT(n)` of PostgreSQL.
pub const BITS_MAX: u32 = 83_886_080;
/// The largest `LIMIT` for which a vector search uses the approximate graph index. A larger `LIMIT` gets an exact search.
pub const VECTOR_WALK_ROWS_MAX: u64 = 1000;
/// The maximum number of graph nodes that one search of a vector index visits, which bounds its memory. A search that needs
/// more falls back to a scan.
pub const VECTOR_WALK_VISITS_MAX: u64 = 100_000;
/// The maximum number of kinds of vector query for which a node tracks the recall. A kind is a combination of index, result
/// size and filter. The least recently used kind is evicted.
pub const VECTOR_RECALL_KINDS_MAX: usize = 1024;
/// The maximum nesting depth of geometry collections. It bounds the recursion of the code that reads them.
pub const GEOMETRY_DEPTH_MAX: usize = 64;
/// The maximum length of a text search lexeme, in bytes, as in PostgreSQL.
pub const LEXEME_BYTES_MAX: usize = 2046;
/// The maximum total bytes of the lexemes in a `tsvector` or a `tsquery`, as in PostgreSQL.
pub const LEXEMES_BYTES_MAX: usize = (1 << 20) - 1;
/// The highest word position in a `tsvector`, as in PostgreSQL. Later words are all given this position.
pub const LEXEME_POSITION_MAX: u16 = (1 << 14) - 1;
/// The maximum number of positions of one lexeme, as in PostgreSQL. Later positions are dropped.
pub const LEXEME_POSITIONS_MAX: usize = 256;
/// The maximum depth of a `tsquery` tree, which is read recursively. A chain of `&` has one level for each word.
pub const TSQUERY_DEPTH_MAX: usize = 4096;
/// The maximum depth of a `jsonpath` tree, which is read recursively. Each step of the path is one level.
pub const JSONPATH_DEPTH_MAX: usize = 1024;
/// The maximum number of lexemes in a `tsvector` from which a `gin` index extracts keys in one turn. A row with a larger
/// value is treated as a possible match in every search. [`INVERTED_BYTES_MAX`] is the matching limit for text, documents
/// and arrays.
pub const INVERTED_LEXEMES_MAX: usize = 2048;
pub const INVERTED_BYTES_MAX: usize = 8 << 10;
/// The maximum number of keys that one condition looks up in a `gin` index. Further keys are checked against the row
/// itself.
pub const INVERTED_LOOKUPS_MAX: usize = 128;
/// The maximum number of columns in a collection, as in PostgreSQL.
pub const COLUMNS_MAX: usize = 1600;
/// The maximum number of entries in a select list, as in PostgreSQL. Without a limit, nested subqueries that use `*` could
/// double the number at each level.
pub const SELECT_LIST_MAX: usize = 1664;
/// The maximum nesting depth of rows and arrays in a value. Values are read recursively, and each level doubles the quotes
/// in the text form.
pub const ROW_DEPTH_MAX: usize = 16;
/// The maximum number of labels of an enum. All labels must fit one catalog row.
pub const ENUM_LABELS_MAX: usize = 4096;
/// The cleanup interval of the type registry, in bytes of newly registered definitions. Each cleanup removes the unused
/// definitions of row types and enums. Unused definitions occupy at most about twice this size.
pub const TYPE_SWEEP_BYTES: usize = 2 << 20;
/// The maximum length of a name in bytes, as in PostgreSQL.
pub const NAME_BYTES_MAX: usize = 63;
/// The maximum number of access tokens of a role. They are stored in the role's catalog row, and a login compares all of
/// them.
pub const ACCESS_TOKENS_MAX: usize = 100;

/// The maximum length of a statement's text, in bytes.
pub const STATEMENT_TEXT_BYTES_MAX: usize = 16 << 20;
/// Deepest nesting of parentheses and the like in a statement.
pub const STATEMENT_DEPTH_MAX: usize = 256;
/// The maximum length of a chain of operators in a statement, such as `a + b + c`. Planning a longer chain would recurse
/// too deeply.
pub const STATEMENT_TERMS_MAX: usize = 10_000;
/// Limits how much a statement may expand during binding. The binder may produce this many expressions, plus one for each
/// byte of the statement's text.
///
/// Views and some constructs duplicate subexpressions, so nesting them can cause exponential growth.
pub const STATEMENT_EXPANSION_MAX: usize = 250_000;
/// The maximum number of grouping sets in one query, as in PostgreSQL.
pub const GROUPING_SETS_MAX: usize = 4096;
/// The maximum number of grouping sets for which aggregation is pushed down to the cores. Each set needs a hash table on
/// each core. With more sets, the executor aggregates the rows itself.
pub const CORE_GROUPING_SETS_MAX: usize = 64;
/// The maximum number of facets in one query. Each takes two grouping keys, and the executor supports at most 64 keys.
pub const FACETS_MAX: usize = 30;
/// The maximum number of rankings that `rrf` fuses. Each ranking is a query on all cores.
pub const RANKINGS_MAX: usize = 16;
/// The maximum number of conditions that `EXPLAIN WHY` tests. Each test reads the row twice.
pub const EXPLAINED_CONDITIONS_MAX: usize = 200;
/// The maximum number of segment crossings in one polygon overlay or one buffer operation. The geometry library keeps a
/// node in memory for each crossing, and cannot be interrupted.
pub const GEOMETRY_CROSSINGS_MAX: usize = 1 << 17;
/// The maximum number of segments in one polygon overlay or one buffer operation.
pub const GEOMETRY_SEGMENTS_MAX: usize = 1 << 19;
/// The maximum number of segment pairs with overlapping bounding boxes in one polygon overlay or one buffer operation. The
/// geometry library may test each pair.
pub const GEOMETRY_PAIRS_MAX: usize = 1 << 23;
/// The maximum number of cells that one call of an H3 function returns. All of them are held in memory at once.
pub const H3_CELLS_MAX: usize = 1 << 20;
/// Most parameters of a statement: the protocol counts them in 16 bits.
pub const PARAMETERS_MAX: usize = 65_535;
/// The maximum number of values, names, rows and terms in one native request. Each takes much more space in memory than on
/// the wire.
pub const NATIVE_ITEMS_MAX: usize = 4 * PARAMETERS_MAX;
/// The maximum size of a client's message, in bytes. It is checked before the body is read. The largest `bytea` fits in
/// hexadecimal form.
pub const MESSAGE_BYTES_MAX: usize = 2 * VALUE_BYTES_MAX + (1 << 20);

/// The capacity of the request ring between one worker and one core.
pub const REQUEST_RING: usize = 1024;
/// The credits of a reply stream: the number of frames that a core may send ahead of the reader.
pub const REPLY_CREDITS: usize = 8;
/// The maximum number of reply streams that one worker has open. Each stream takes at most one slot in the worker's wake-up
/// ring (its doorbell).
pub const STREAMS_PER_WORKER_MAX: usize = 16_384;
/// The maximum number of scans that non-superuser roles may have open on one core. The limit leaves each worker enough
/// reply streams for one request per connection.
pub const SCANS_PER_CORE_MAX: usize = 6144;
const _: () = assert!(SCANS_PER_CORE_MAX + CONNECTIONS_MAX < STREAMS_PER_WORKER_MAX);
/// The minimum memory that a core has for open scans and their unread rows, in bytes.
pub const REPLY_MEMORY_BYTES_MIN: usize = 64 << 20;
/// The capacity, in events, of a core's ring to the event plane.
pub const EVENT_RING: usize = 4096;
/// The maximum number of logged-in connections over all protocols. The same limit applies to sessions.
pub const CONNECTIONS_MAX: usize = 10_000;
/// The maximum number of connections that have not logged in yet. At the limit, a new connection evicts another one. The
/// victim is the oldest from the client address that has the most of these connections.
pub const OPENINGS_MAX: usize = 1024;
/// The lower bound of the limit on connections that have not logged in yet. Even a node with little memory allows this
/// many, so that a client pool can open all its connections at once.
pub const OPENINGS_MIN: usize = 128;
/// The memory in bytes that one connection may hold before it logs in. The total for all such connections is limited to the
/// size of the node's statement memory.
pub const OPENING_BYTES: usize = 2 * HTTP_HEAD_BYTES_MAX;
/// The maximum size of the request line and headers of an HTTP request, in bytes. They are read before the login. A larger
/// request gets the status 431.
pub const HTTP_HEAD_BYTES_MAX: usize = 64 << 10;
/// The maximum number of file descriptors that are reserved for the store: several for each shard.
pub const DESCRIPTOR_RESERVE_MAX: usize = 8 * SHARDS_MAX as usize;
/// The maximum number of concurrent password checks for clients that send their password. Further logins wait.
pub const PASSWORD_CHECKS_MAX: usize = 4;
/// The divisor that sets the superusers' reserve: `1 / SUPERUSER_SHARE` of each shared resource is reserved for them.
pub const SUPERUSER_SHARE: usize = 16;
/// The fair-share factor for shared resources. A role's usage may be at most this factor times the amount that is still
/// free. After the superusers' reserve is deducted, this lets a single role use three quarters of the capacity.
pub const SHARE_OF_FREE_MAX: usize = 4;
/// Limits the memory for the catalog definitions of all non-superuser roles. The limit is the node's statement memory
/// divided by this number.
pub const CATALOG_SHARE_OF_NODE: usize = 2;
/// The fixed memory charged for each catalog definition, in bytes, in addition to its stored row. It covers map entries and
/// state on the cores.
pub const DEFINITION_BYTES_MIN: usize = 2 << 10;
/// The multiplier that converts the stored size of a catalog definition to the memory charged for it. It allows for the
/// larger decoded form, and for older versions that catalog snapshots still hold.
pub const DEFINITION_COPIES: usize = 2;
/// The maximum stored size of the definition of a table, an index or another object, in bytes. It leaves headroom in the
/// catalog row, because a definition can grow when it is restored from a dump: default names are spelled out, and ids
/// change.
pub const DEFINITION_BYTES_MAX: usize = ROW_BYTES_MAX - (16 << 10);
/// The maximum length of `search_path`, in bytes. The parsed schema names take much more memory than the text, and each
/// plan keeps its own search path.
pub const SEARCH_PATH_BYTES_MAX: usize = 16 << 10;
/// The maximum number of open transactions that span several HTTP requests. Each holds a session whose client may be gone.
pub const HTTP_TRANSACTIONS_MAX: usize = 1000;
/// The maximum size in bytes of an HTTP reply that is saved so that a retry of the idempotent request can return it. The
/// reply must fit in one row.
pub const REPLY_BYTES_MAX: usize = 256 << 10;
/// The maximum length of the `Idempotency-Key` of an HTTP request, in bytes.
pub const REPLY_KEY_BYTES_MAX: usize = 255;
/// The maximum number of prepared statements and portals together in one session.
pub const PREPARED_PER_SESSION_MAX: usize = 10_000;

/// Limits the memory that all sessions together keep between statements. The limit is the node's statement memory divided
/// by this number. The rest stays available to running statements.
pub const KEPT_SHARE_OF_NODE: usize = 2;
/// Limits the memory that one session keeps between statements, so that a few sessions cannot use up the shared pool. The
/// limit is the node's statement memory divided by this number.
pub const KEPT_SHARE_OF_SESSION: usize = 8;
/// Limits the memory for caching the trees of prepared statements. A tree is cached only while the memory kept between
/// statements stays below its limit divided by this number, both for the session and for the node.
///
/// The rest is reserved for state that cannot be rebuilt: statement texts, portals, cursor rows and savepoints.
pub const KEPT_SHARE_OF_TREES: usize = 2;
/// The maximum bytes of padded `CHAR(n)` values in one batch of a result, unless a single row has more.
pub const PADDED_BATCH_BYTES_MAX: usize = 1 << 20;
/// The maximum memory in which `COPY … TO` sorts a table, in bytes. If the table turns out to be larger, the rows read up
/// to then are discarded, and the table is read again and sent unsorted.
pub const SORTED_EXPORT_BYTES_MAX: usize = 32 << 20;
/// Limits the memory in which `COPY … TO` sorts a table. The limit is the statement's memory limit divided by this number.
pub const SORTED_EXPORT_SHARE: usize = 8;
/// Limits the memory that the open cursors and suspended portals of one session hold while they run. The limit is the
/// node's statement memory divided by this number.
pub const CURSOR_SHARE_OF_SESSION: usize = 2;
/// The maximum combined number of suspended portals and non-`HOLD` cursors in one session. Each may occupy an executor
/// thread.
pub const CURSORS_PER_SESSION_MAX: usize = 256;
/// The fixed bytes charged for each open cursor or suspended portal, in addition to the memory of its statement.
pub const PAUSED_QUERY_BYTES: usize = 64 << 10;
/// The maximum size of a notification's payload in bytes, as in PostgreSQL.
pub const NOTIFY_PAYLOAD_BYTES_MAX: usize = 7999;
/// The maximum bytes of notifications in one transaction. They are kept in memory until it commits. More fail with 54000.
pub const NOTIFY_TRANSACTION_BYTES_MAX: usize = 32 << 20;
/// The maximum size in bytes of the committed notifications that listeners have not read yet. Beyond it, the listener with
/// the largest backlog is disconnected.
pub const NOTIFY_QUEUE_BYTES_MAX: usize = 4 * NOTIFY_TRANSACTION_BYTES_MAX;
/// The maximum number of channels that one session listens to. More fail with 54000.
pub const LISTEN_CHANNELS_MAX: usize = 10_000;
/// The maximum number of queries that are paused because their clients are not reading results. A paused query keeps its
/// executor thread, but does not count as running.
pub const PAUSED_QUERIES_MAX: usize = 8 * CURSORS_PER_SESSION_MAX;

/// The maximum depth of nested routine calls in a session. Each level takes a part of the worker's stack. A deeper call
/// fails with 54001.
pub const ROUTINE_DEPTH_MAX: usize = 512;

/// The maximum size in bytes of the notices that are queued for a client. Further notices are dropped, and a warning
/// reports how many.
pub const NOTICE_BYTES_MAX: usize = 1 << 20;

/// The maximum length of an error's context, in bytes. Once it is reached, the lines for outer routine calls are omitted.
pub const CONTEXT_BYTES_MAX: usize = 16 << 10;
/// The maximum number of query threads that may be waiting for a called routine to return. A call beyond the limit fails
/// with 53000. Waiting threads do not count as running, because the routine may need a thread of its own.
pub const CALLING_QUERIES_MAX: usize = 2048;

/// The maximum number of parameters of a routine, as in PostgreSQL.
pub const ROUTINE_PARAMETERS_MAX: usize = 100;
/// The maximum bytes of one session's settings, including their names. Every bound statement gets a copy.
pub const SETTINGS_BYTES_MAX: usize = 1 << 20;
/// The maximum number of advisory locks that one session holds. Each is an entry in a table that all sessions share.
pub const ADVISORY_LOCKS_PER_SESSION_MAX: usize = 20_000;

/// The stack size of a thread that parses, plans or evaluates statements, in bytes. All of these recurse over the
/// statement. Only pages that are touched take memory.
pub const STACK_BYTES: usize = 256 << 20;
/// The CPU time in nanoseconds after which a worker or a core offloads a computation to another thread. It equals the
/// maximum length of a core's turn.
pub const ATTEMPT_NS_MAX: u64 = TURN_MAX_US * 1000;
/// The largest uninterruptible step, in units of work, that a computation may run without being offloaded. A larger step is
/// moved to another thread before it begins. The limit equals about one pass over a megabyte.
pub const ATTEMPT_UNITS_MAX: usize = 1 << 16;
/// The maximum CPU time of a computation that cannot be offloaded, in nanoseconds. Other sessions wait for it.
pub const INLINE_NS_MAX: u64 = 500_000_000;
/// The bytes that a computation may use without being charged to a memory account. They suffice to evaluate expressions on
/// an ordinary batch, even while the statement's operators hold all of its memory.
pub const SCOPE_FREE_BYTES: usize = 4 << 20;
/// The maximum number of offloaded computations that run at a time, each on its own thread.
pub const OFFLOAD_THREADS_MAX: usize = 32;
/// The maximum number of queries that wait for a thread. The same limit applies to offloaded computations. More fail
/// with 53300.
pub const WAITING_JOBS_MAX: usize = CONNECTIONS_MAX;

/// The CPU time that one turn of a core aims to stay below, in microseconds (P2).
pub const TURN_TARGET_US: u64 = 500;
/// The maximum CPU time of one turn of a core, in microseconds (P2).
pub const TURN_MAX_US: u64 = 2_000;

/// The number of row ids in one block, the unit in which sets of rows are evaluated. A block is one container of a roaring
/// bitmap.
pub const BLOCK_IDS: u32 = 65_536;
/// The number of consecutive row ids in one id range of a collection. Each range belongs to one shard.
pub const IDS_PER_RANGE: u32 = BLOCK_IDS;
/// The number of row ids in one chunk of a per-row lookup table. The store keeps row locations in one array per chunk, and
/// an index does the same with its values.
pub const CHUNK_IDS: u32 = 1_024;

/// The maximum number of levels below the root in a fetch of related rows. Each level becomes two levels of subqueries.
pub const FETCH_DEPTH_MAX: u32 = 8;
/// The maximum number of relations in one fetch of related rows. Each adds a scan and a join to the plan.
pub const FETCH_RELATIONS_MAX: usize = 64;
/// The maximum number of rows that a fetch of related rows may request, as computed from its row limits. The request's own
/// budget cannot raise this maximum, because the rows are held in memory.
pub const FETCH_ROWS_MAX: u64 = 1_000_000;

/// The maximum number of rows over which a core evaluates an expression in one step.
pub const EXPRESSION_ROWS_MAX: usize = 256;
/// The maximum number of attempts of a multi-shard statement that runs into a locked key. Then it fails with 40001.
pub const STATEMENT_RETRIES_MAX: u32 = 10;
/// The maximum number of attempts of a schema change before it fails with 40001. It is retried whenever another transaction
/// commits a change to the same definitions first. The limit is high because many sessions may rewrite one table at once.
pub const SCHEMA_CHANGE_ATTEMPTS_MAX: u32 = 1000;
/// The maximum bytes of old row versions that a core keeps for MVCC snapshots. Beyond it the oldest statement fails.
pub const HISTORY_BYTES_MAX: usize = 256 << 20;
/// The capacity of the node's list of unusable (set-aside) tables. Each pair of a table and a shard takes one entry. If the
/// list is full, access to a further unusable table is refused only by the affected shard.
pub const SET_ASIDE_LISTED_MAX: usize = 4096;
/// The minimum size of a core's buffer pool for rows and key pages, in bytes. The pool must hold several times as many
/// pages as the running statements need at one moment.
pub const BUFFER_POOL_BYTES_MIN: usize = 16 << 20;
/// The memory in bytes that is reserved for process overhead: the program, stacks, caches, and memory that the allocator
/// retains. This overhead is not charged to any memory account.
pub const PROCESS_BYTES: usize = 64 << 20;
/// The memory in bytes that is reserved on each core for WAL, checkpoint and read buffers. These buffers are not charged to
/// any memory account.
pub const CORE_BUFFER_BYTES: usize = 16 << 20;
/// The minimum memory that a core allows for indexes, in bytes.
pub const INDEX_BYTES_MIN: usize = 4 << 20;
/// The maximum number of partitions of a topic. A read by a consumer group looks at the offsets of all of them.
pub const TOPIC_PARTITIONS_MAX: u16 = 256;
/// The maximum bytes of the key and the value of a topic message, which is stored as a row. A larger message fails
/// with 54000.
pub const TOPIC_MESSAGE_BYTES_MAX: usize = ROW_BYTES_MAX - 1024;
/// The number of messages or events that a consumer group reads at a time if there is no `LIMIT`.
pub const GROUP_BATCH_ROWS: u64 = 100;
/// The size in bytes at which a consumer group's batch ends, even if its `LIMIT` has not been reached.
pub const GROUP_BATCH_BYTES: usize = 8 << 20;
/// The maximum number of schedules that one role may own. The same limit applies separately to consumer groups. Both keep
/// state in memory. Creating more fails with 54000.
pub const OWNED_CONSUMERS_MAX: usize = 1024;
/// The maximum number of scheduled jobs that run at a time. Each takes a session. Other runs wait, and may be missed.
pub const SCHEDULE_RUNS_MAX: usize = 32;
/// The maximum number of one owner's scheduled jobs that run at a time, so that one role cannot delay the schedules of all
/// others.
pub const SCHEDULE_RUNS_OF_OWNER_MAX: usize = 8;
/// The default number of past runs that a schedule's history keeps.
pub const SCHEDULE_HISTORY: u32 = 100;
/// The maximum number of runs that a schedule's history can keep. Finding the oldest runs reads the keys of all of them.
pub const SCHEDULE_HISTORY_MAX: u32 = 10_000;
/// The grace period of a schedule that skips missed runs, in seconds. A run that is late by less than this still starts.
pub const SCHEDULE_GRACE_SECONDS: i64 = 60;
/// The maximum number of tables in one change stream. A read of the stream opens a reader for each.
pub const STREAM_TABLES_MAX: usize = 32;
/// The default amount of WAL that is retained for a change stream, in bytes. Only a superuser may choose more.
pub const STREAM_RETENTION_BYTES: u64 = 1 << 30;
/// The maximum number of `truncate` and `reset` events that a change stream keeps. Each one keeps an old table definition
/// in memory. At the limit, the stream discards all history before the oldest of these events that it still keeps.
pub const STREAM_TABLE_EVENTS_MAX: usize = 1024;
/// The maximum total number of columns in the old table definitions that one change stream keeps. It bounds their memory at
/// a few megabytes.
pub const STREAM_HISTORY_COLUMNS_MAX: usize = 32 * STREAM_TABLE_EVENTS_MAX;
/// The maximum number of open change stream readers. An idle reader holds almost no memory. A reader whose client has
/// stalled holds three pages of about [`STREAM_PAGE_BYTES`].
pub const STREAM_READERS_MAX: usize = 1024;
/// The maximum number of change stream readers that read from the WAL at a time. Each holds a page of it. The others wait
/// for their turn.
pub const STREAM_LOG_READERS_MAX: usize = 64;
/// The time in milliseconds for which a change stream reader with a stalled client may block other readers from reading the
/// WAL. After that, the events that it has read but not sent must be read again.
pub const STREAM_LOG_STALL_MS_MAX: u64 = 500;
/// The size of one page of change stream rows that is prepared for a reader. It is measured in bytes of the rows' stored
/// form.
pub const STREAM_PAGE_BYTES: usize = 64 << 10;
/// The amount of change stream rows that is read from the WAL as one page, in bytes of their stored form. The WAL is read
/// in whole blocks, so smaller pages would read the same blocks repeatedly.
pub const STREAM_LOG_PAGE_BYTES: usize = 512 << 10;
/// The size of the in-memory window of recent change events, in stored bytes. Readers get these events without reading the
/// WAL.
pub const STREAM_WINDOW_BYTES: usize = 2 << 20;
/// The maximum stored bytes of change events that are buffered until slower cores catch up. Beyond it they are dropped, and
/// read from the WAL later.
pub const STREAM_PENDING_BYTES_MAX: usize = 4 << 20;
/// The maximum rate at which change streams read the WAL, in bytes per second. They share the disk with writers.
pub const STREAM_LOG_BYTES_PER_SECOND: u64 = 128 << 20;
/// The maximum total number of feeds of all background consumers. A feed delivers the events of one table to one consumer.
/// Each consumer holds in memory one page of events per feed, plus one batch.
pub const CONSUMER_FEEDS_MAX: usize = 512;
/// The number of events that a consumer applies in one transaction.
pub const CONSUMER_BATCH_EVENTS: usize = 1024;
/// The size of the batch of events that a consumer applies in one transaction, in stored bytes.
pub const CONSUMER_BATCH_BYTES: usize = 512 << 10;
/// The maximum bytes of WAL that are retained for a lagging consumer, further limited to a quarter of the free space.
/// Beyond it the consumer stops.
pub const CONSUMER_LOG_BYTES_MAX: u64 = 16 << 30;
/// The number of bytes by which the WAL must grow before an idle consumer saves its position, even though it has received
/// no events.
pub const CONSUMER_SAVE_BYTES: u64 = 32 << 20;
/// The pause in milliseconds before a consumer retries after its first failure. The pause doubles with each further
/// failure.
pub const CONSUMER_BACKOFF_MS_MIN: u64 = 50;
/// The longest pause of a consumer before it retries after a failure, in milliseconds.
pub const CONSUMER_BACKOFF_MS_MAX: u64 = 30_000;
/// The timeout of a consumer's statement, or of one call of an async trigger.
pub const CONSUMER_CALL_MS_MAX: u64 = 60_000;
/// How long a consumer waits for a lock. Then it releases its own locks, and tries again later.
pub const CONSUMER_LOCK_WAIT_MS: u64 = 5_000;
/// The number of times that an async trigger may fail on one event. After that, the event becomes a dead letter.
pub const ASYNC_TRIGGER_ATTEMPTS: u32 = 5;
/// How long an async trigger works on a batch of events before it commits, in milliseconds. This keeps it from holding
/// locks for long.
pub const ASYNC_TRIGGER_BATCH_MS: u64 = 50;
/// The longest chain of async triggers in which each one is fired by a write of the one before.
pub const ASYNC_TRIGGER_DEPTH_MAX: u8 = 16;
/// The maximum number of dead letters (events set aside after repeated failures) of one consumer. At the limit, the
/// consumer keeps retrying a failing event instead of setting it aside.
pub const DEAD_LETTERS_MAX: u32 = 10_000;
/// The maximum number of dead letters that one statement lists.
pub const DEAD_LETTERS_SHOWN_MAX: u64 = 1_000;
/// The maximum size of an event that is shown in the list of dead letters, in bytes of JSON. A larger event can still be
/// retried.
pub const DEAD_LETTER_SHOWN_BYTES_MAX: usize = 16 << 10;
/// The maximum number of webhooks in a database. Each has one connection and one batch.
pub const WEBHOOKS_MAX: usize = 128;
/// The longest pause, in seconds, that a webhook's receiver can request with `Retry-After`.
pub const WEBHOOK_RETRY_AFTER_SECONDS_MAX: u64 = 3_600;
/// The maximum length of a text that is sent to an embedding model, in bytes. A longer text fails with 54000.
pub const EMBEDDING_TEXT_BYTES_MAX: usize = 1 << 20;
/// The target size in bytes of one request to an embedding model. Once a request reaches it, no more texts are added.
pub const EMBEDDING_REQUEST_BYTES: usize = 512 << 10;
/// The maximum total number of vector elements that one request to an embedding model asks for. It bounds the size of the
/// response.
pub const EMBEDDING_REQUEST_ELEMENTS_MAX: usize = 512 << 10;
/// The number of keys that one step of a table scan collects when it looks for rows without an embedding.
pub const EMBEDDING_SCAN_ROWS: usize = 8_192;
/// The number of attempts that one call of `embed()` makes when the endpoint is unavailable.
pub const EMBED_ATTEMPTS: u32 = 4;

/// The maximum number of live queries on a node. A query counts once for each table that it reads. More fail with 53300.
pub const LIVE_QUERIES_MAX: usize = 1_000_000;
/// The maximum number of rows in the result of a live query. A larger result ends the query with 54000.
pub const LIVE_ROWS_MAX: usize = 100_000;
/// The minimum pause between two runs of a live query, in milliseconds. A query that takes longer than this pauses for as
/// long as it ran.
pub const LIVE_PAUSE_MS_MIN: u64 = 100;
/// The polling interval in milliseconds for a live query whose result can change without a write.
pub const LIVE_POLL_MS: u64 = 1000;
/// The maximum size in bytes of the changed rows that are queued for the live queries of one session. If the queue
/// overflows, a query is run again instead of being updated from the changes.
pub const LIVE_INBOX_BYTES_MAX: usize = 4 << 20;
/// Limits the memory for changed rows that are queued for the live queries of all sessions. The limit is the node's
/// statement memory divided by this number.
pub const LIVE_INBOX_SHARE_OF_NODE: usize = 8;
/// The maximum number of alternatives in one condition of a live query, such as the values of an `IN` list. A longer
/// condition is not indexed.
pub const LIVE_TERMS_MAX: usize = 1024;
/// The default limit on the WAL that is retained for the next backup, in bytes. Beyond it, the next backup is a full
/// backup.
pub const BACKUP_LOG_BYTES: u64 = 4 << 30;
/// The minimum number of sequence values that are reserved on disk at a time. A crash may skip the reserved values.
pub const SEQUENCE_RESERVED_MIN: u64 = 32;
/// The maximum number of sequence values that are reserved on disk at a time. Reservations grow to this size for a sequence
/// that uses them up within a second.
pub const SEQUENCE_RESERVED_MAX: u64 = 1 << 16;
/// The capacity of a worker's plan cache, in statements.
pub const PLAN_CACHE_ENTRIES: usize = 1024;
/// The maximum number of hashes that a worker keeps of statements that it has seen only once. A statement enters the plan
/// cache on its second use.
pub const PLAN_CACHE_SEEN_MAX: usize = 8 * PLAN_CACHE_ENTRIES;
/// The approximate memory limit for all statements in a plan cache, in bytes.
pub const PLAN_CACHE_BYTES: usize = 64 << 20;
/// The maximum size of one statement in the plan cache, in bytes. The limit keeps a large one-off `INSERT … VALUES` from
/// evicting other plans.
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

/// The maximum number of digits before the decimal point of a `numeric`, as in PostgreSQL.
pub const NUMERIC_WHOLE_DIGITS_MAX: i32 = 131_072;

/// The maximum number of digits after the decimal point of a `numeric`, as in PostgreSQL.
pub const NUMERIC_SCALE_MAX: i32 = 16_383;

/// The largest precision and scale that a `numeric` can declare, and the largest scale of an inexact result.
pub const NUMERIC_PRECISION_MAX: u16 = 1000;

/// The maximum number of dimensions of an array value, as in PostgreSQL.
pub const ARRAY_DIMENSIONS_MAX: usize = 6;

/// The maximum number of elements of an array value, as in PostgreSQL. The memory limit usually applies first.
pub const ARRAY_ELEMENTS_MAX: usize = (1 << 27) - 1;

/// The maximum number of entries in `pg_stat_statements`, as in PostgreSQL. At the limit, the 5% with the fewest calls are
/// evicted.
pub const STATEMENT_STATISTICS_MAX: usize = 5000;

/// The number of leading bytes of a statement that `pg_stat_statements` uses to identify and to show it. The rest is
/// ignored.
pub const STATEMENT_STATISTICS_TEXT_BYTES_MAX: usize = 8 << 10;

/// The default retention period for the tombstones and conflicts of a synced table, in seconds. It is longer than most
/// devices stay offline.
pub const SYNC_RETENTION_SECONDS: u64 = 30 * 86_400;

/// The maximum number of changed keys per table that a sync pull looks up individually. If more keys have changed, the pull
/// reads all rows of the subscription.
pub const SYNC_KEYS_MAX: usize = 1024;

/// The maximum memory in bytes for the log of recently written keys, from which a sync pull learns what has changed. If the
/// log has dropped keys that a pull needs, the pull reads all rows of the subscription.
pub const SYNC_LOG_BYTES_MAX: usize = 8 << 20;

/// Limits the memory for the saved positions of sync pulls. The limit is the node's statement memory divided by this
/// number. Beyond it, the oldest positions are evicted.
pub const SYNC_POSITIONS_SHARE_OF_NODE: usize = 8;

/// The minimum polling interval in milliseconds for a sync subscription whose rows depend on other tables or on the clock.
pub const SYNC_POLL_MS: u64 = 1000;

/// The interval at which every sync subscription is read in full, in milliseconds. A pull position that is unused for this
/// long is discarded.
pub const SYNC_REFRESH_MS: u64 = 300_000;

/// The maximum size of the reply to a subscription's pull, in bytes. A larger reply stops the subscription with an error.
pub const SYNC_REPLY_BYTES_MAX: usize = 1 << 30;

/// The lock timeout of a sync subscription, in milliseconds. It applies when another writer holds a lock in the
/// subscription's tables. It is short so that the subscription backs off before deadlock detection could abort a client's
/// transaction.
pub const SYNC_LOCK_WAIT_MS: u64 = 50;

/// The maximum number of databases on a node. Each background job visits all of them every second.
pub const DATABASES_MAX: usize = 1000;

/// How long a statement that needs exclusive use of a database waits for other clients to disconnect, as in PostgreSQL.
pub const DATABASE_LEAVE_WAIT_MS: u64 = 5000;
