//! Every bound of the server in one place, each with its reason (B1).

/// Most ended transactions with an id whose outcome a node remembers, for `pg_xact_status` and `pg_current_snapshot`. Each
/// takes 24 bytes.
pub const ENDED_TRANSACTIONS_MAX: usize = 1 << 16;

/// Most snapshots that one transaction exports. Each is kept by a task until the transaction ends.
pub const EXPORTED_SNAPSHOTS_MAX: usize = 100;

/// The lines per minute that the sessions of a role may write to the log by default: a few hundred megabytes a day at most.
/// It is also the total of many addresses or end users, and the rate of each place in the code that logs for the node.
pub const LOG_LINES_OF_ROLE: u64 = 600;
/// The lines of one kind per minute that an address may cause before a login, or a role through background jobs.
pub const LOG_LINES_OF_ADDRESS: u64 = 60;
/// The bytes to which a field of a line of the log is cut, as it is written. It holds a statement with its escapes.
pub const LOG_FIELD_BYTES_MAX: usize = 10 << 10;
/// The bytes to which a field is cut for a client that has not logged in. It holds any valid name.
pub const LOG_UNKNOWN_FIELD_BYTES_MAX: usize = 256;
/// The most addresses and end users whose lines of the log are counted at a time. Lines of further ones are suppressed.
pub const LOG_AUTHORS_MAX: usize = 1 << 16;

/// The longest JSON Web Token, in bytes. It holds 200 groups with a UUID each, and fits into a message before a login.
pub const JWT_BYTES_MAX: usize = 14 << 10;
/// The longest subject of a JSON Web Token, in bytes, as in OpenID Connect. It fits into [`VERSION_END_BYTES`].
pub const SUBJECT_BYTES_MAX: usize = 255;
/// The largest key set of an auth provider, in bytes.
pub const KEY_SET_BYTES_MAX: usize = 256 << 10;
/// The shortest pause before a client is told that it has exceeded its budget, in milliseconds. Without it, a client that tries
/// again at once would keep a worker busy with refusals.
pub const BUDGET_REFUSAL_PAUSE_MS: u64 = 250;

/// How many times a row counts against the limits on written bytes, if its table has an index of words or elements. Such an
/// index can get an entry for every few bytes, and later commits wait while a core adds them.
pub const INVERTED_WRITE_FACTOR: u64 = 8;

/// How long a core tests the conditions of a serializable transaction at its commit, if the login has a limit on CPU time,
/// in milliseconds. Readers of the written tables wait meanwhile. Beyond it the transaction fails with 40001.
pub const LIMITED_VALIDATION_MS_MAX: u64 = 20;

/// The minimum number of shards in a data directory. It is enough to use all cores of a laptop.
pub const SHARDS_MIN: u16 = 4;
/// The maximum number of shards. Each step of a schema change writes a record per shard, which must stay cheap.
pub const SHARDS_MAX: u16 = 256;

/// The maximum size in bytes of a row that is stored in one piece. In a larger row, the longest values are stored
/// separately (out of line). The limit lets the old and the new version of an updated row fit in one WAL frame.
pub const ROW_BYTES_MAX: usize = 480 << 10;
/// The bytes by which the current version of a system-versioned row must stay below [`ROW_BYTES_MAX`]. The version
/// needs this room when an `UPDATE` or `DELETE` ends it. It then gains the name of the role that ended it, and any
/// columns added since it was written.
pub const VERSION_END_BYTES: usize = 1 << 10;
/// The maximum size of a stored value, in bytes. A statement that reads or writes a value holds a few copies of it in
/// memory.
pub const VALUE_BYTES_MAX: usize = 64 << 20;
/// The maximum size of a row including its out-of-line values, in bytes.
pub const LARGE_ROW_BYTES_MAX: usize = 2 * VALUE_BYTES_MAX + ROW_BYTES_MAX;
/// The maximum bytes of large rows (rows with out-of-line values) that one transaction may write to one core's WAL. The
/// old versions of changed rows count too. In a bulk load, each chunk of rows has its own limit.
///
/// The limit bounds the size of the commit record, which lists every WAL frame of these rows.
pub const LARGE_COMMIT_BYTES_MAX: u64 = 2 << 30;
/// How long the read of a large (out-of-line) value waits until there is spare memory for copies of the value, in
/// milliseconds. Meanwhile, values that were read earlier can be sent and freed. After this time, the read starts as
/// soon as the value itself fits.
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
/// The maximum bytes of Raft-replicated WAL records that may wait for one core to apply them. At the limit, the core
/// waits before it proposes or accepts more records.
pub const REPLICA_UNAPPLIED_BYTES_MAX: usize = 8 << 20;
/// The maximum size of a WAL segment file, in bytes. Larger segments would waste disk space, because each core keeps
/// two even after a checkpoint. Smaller ones would be created more often, and each new file is zero-filled and synced
/// twice.
pub const WAL_SEGMENT_BYTES_MAX: u32 = 4 << 20;
/// The maximum bytes of rows in one request that sends a transaction's uncommitted (staged) writes to a core.
pub const STAGE_CHUNK_BYTES_MAX: usize = 1 << 20;
/// The bytes of buffered rows above which a `COPY` becomes a bulk load. A bulk load writes rows while it still reads
/// input. A smaller `COPY` buffers all its rows and writes them at once.
pub const LOAD_BYTES_MIN: usize = 512 << 10;
/// The bytes of bulk-loaded rows that a core collects before it writes them to the WAL as one chunk. Chunks are kept
/// small because other commits wait while one is applied, which takes about 20 ms.
pub const LOAD_CHUNK_BYTES_MIN: usize = 2 << 20;
/// The maximum number of chunks (batches of rows in the WAL) that bulk loads may write in one transaction. The commit
/// logs a decision for each chunk, and all decisions must fit in one WAL frame.
pub const LOAD_CHUNKS_MAX: usize = 16 << 10;
/// The maximum bytes of incoming time-series points that are buffered for one table. In this buffer, points with the
/// same tags and time are merged before they are written. It is large enough for a typical line protocol request.
pub const MERGED_POINTS_BYTES_MAX: usize = 8 << 20;
/// How long the deletion of expired rows waits for a lock, in milliseconds. It is short because waiting delays the cleanup
/// of other rows and tables.
pub const RETENTION_LOCK_WAIT_MS: u64 = 50;
/// The number of failed deletions of expired rows after which the retention job moves on to the next table.
pub const RETENTION_FAILURES_MAX: u32 = 32;
/// The maximum number of locked rows that are skipped while expired rows are deleted from a key-value table. Their keys
/// are kept in memory. At the limit, this round of deletion ends.
pub const EXPIRY_SKIPPED_MAX: usize = 16 << 10;
/// The maximum memory for one statement's new rows and buffered replies, in bytes.
pub const STATEMENT_BYTES_MAX: usize = 256 << 20;
/// A table with `shards = 1` uses this many row ids before it reuses any. Rows are read in the order of their ids, so until
/// then they come in the order of insertion, also after deletes and rollbacks. Unused ids cost at most 8 bytes each.
pub const IDS_BEFORE_REUSE: u64 = 1 << 18;
/// The maximum length of an encoded key, in bytes. Three keys must fit one index page. PostgreSQL's limit is 2,704 bytes,
/// including its headers.
pub const KEY_BYTES_MAX: usize = 2712;
/// Longest `VARCHAR(n)` and `CHAR(n)`, as in PostgreSQL.
pub const CHARACTERS_MAX: u32 = 10_485_760;
/// The maximum number of dimensions of a `vector` value. A vector of this size still fits within the row size limit,
/// [`ROW_BYTES_MAX`].
pub const VECTOR_DIMENSIONS_MAX: usize = 16_000;
/// The maximum number of dimensions of a `sparsevec`, as in pgvector. At most [`VECTOR_DIMENSIONS_MAX`] of its elements may
/// be non-zero.
pub const SPARSE_DIMENSIONS_MAX: u32 = 1_000_000_000;
/// The maximum length of a bit string in bits. It is the largest `n` that PostgreSQL allows in `BIT(n)`.
pub const BITS_MAX: u32 = 83_886_080;
/// The largest `LIMIT` for which a vector search uses the approximate graph index. A larger `LIMIT` gets an exact search.
pub const VECTOR_WALK_ROWS_MAX: u64 = 1000;
/// The maximum number of graph nodes that one search of a vector index visits, which bounds its memory. A search that needs
/// more falls back to a scan.
pub const VECTOR_WALK_VISITS_MAX: u64 = 100_000;
/// The maximum number of entries in a node's recall statistics for vector searches. There is one entry per
/// combination of index, result size and filter. The least recently used entry is evicted.
pub const VECTOR_RECALL_KINDS_MAX: usize = 1024;
/// The maximum nesting depth of geometry collections. It bounds the recursion of the code that reads them.
pub const GEOMETRY_DEPTH_MAX: usize = 64;
/// The maximum number of dictionaries for one kind of token in a text search configuration, as in PostgreSQL.
pub const TOKEN_DICTIONARIES_MAX: usize = 100;
/// The maximum length of a text search lexeme, in bytes, as in PostgreSQL.
pub const LEXEME_BYTES_MAX: usize = 2046;
/// The maximum total bytes of the lexemes in a `tsvector` or a `tsquery`, as in PostgreSQL.
pub const LEXEMES_BYTES_MAX: usize = (1 << 20) - 1;
/// The highest word position in a `tsvector`, as in PostgreSQL. Later words are all given this position.
pub const LEXEME_POSITION_MAX: u16 = (1 << 14) - 1;
/// The maximum number of word positions that a `tsvector` stores for one lexeme, as in PostgreSQL. Later positions are
/// dropped.
pub const LEXEME_POSITIONS_MAX: usize = 256;
/// The maximum depth of a `tsquery` tree, which is read recursively. A chain of `&` has one level for each word.
pub const TSQUERY_DEPTH_MAX: usize = 4096;
/// The maximum number of labels of an `ltree` path, and of levels of an `lquery`, as in PostgreSQL.
pub const LTREE_LABELS_MAX: usize = 65_535;
/// The maximum length of a label of an `ltree` path, in characters, as in PostgreSQL.
pub const LTREE_LABEL_CHARACTERS_MAX: usize = 255;
/// The maximum depth of a `jsonpath` tree, which is read recursively. Each step of the path is one level.
pub const JSONPATH_DEPTH_MAX: usize = 1024;
/// The maximum number of lexemes in a `tsvector` for a `gin` index to index them individually. A row with more lexemes
/// is returned as a possible match by every search of the index. [`INVERTED_BYTES_MAX`] is the corresponding limit for
/// text, documents and arrays.
pub const INVERTED_LEXEMES_MAX: usize = 2048;
pub const INVERTED_BYTES_MAX: usize = 8 << 10;
/// The maximum number of keys, such as array elements or lexemes, that one condition looks up in a `gin` index. Any
/// further keys of the condition are checked on the rows that the index finds.
pub const INVERTED_LOOKUPS_MAX: usize = 128;
/// The maximum number of indexes of a table. A core applies a row to all of them in one turn.
pub const TABLE_INDEXES_MAX: usize = 128;
/// The maximum number of a table's indexes that are not B-trees. One of them can take a millisecond for a large value.
pub const COSTLY_INDEXES_MAX: usize = 32;
/// How many times these limits a table may have on a core. Until a transaction ends, the indexes that it has dropped or
/// rebuilt are still there, and so are the new ones that other transactions cannot see.
pub const INDEX_COPIES_MAX: usize = 3;
/// The maximum number of columns in a collection, as in PostgreSQL.
pub const COLUMNS_MAX: usize = 1600;
/// The maximum number of check constraints of a table or a domain. The same limit applies to the foreign keys and to the row
/// policies of a table. Each has an OID that is computed from its position.
pub const CONSTRAINTS_MAX: usize = 1024;
/// The maximum number of entries in a select list, as in PostgreSQL. Without a limit, nested subqueries that use `*` could
/// double the number at each level.
pub const SELECT_LIST_MAX: usize = 1664;
/// The maximum nesting depth of composite values (`ROW(…)`) and arrays. It bounds the recursion that reads a value. It
/// also bounds the value's text form, in which each level doubles the number of quote characters.
pub const ROW_DEPTH_MAX: usize = 16;
/// The maximum number of fields of a row type or of a select list, over all levels. Many fields can have the same row type,
/// so a short statement could otherwise define a type that takes hours to traverse.
pub const NESTED_FIELDS_MAX: usize = 16_384;
/// The maximum number of labels of an enum. All labels must fit one catalog row.
pub const ENUM_LABELS_MAX: usize = 4096;
/// How often the in-memory registry of row types and enums frees unused definitions: once per this many bytes of newly
/// registered ones. Unused definitions therefore take at most about twice this size.
pub const TYPE_SWEEP_BYTES: usize = 2 << 20;
/// The maximum length of a name in bytes, as in PostgreSQL.
pub const NAME_BYTES_MAX: usize = 63;
/// The maximum number of access tokens of a role. It is limited because all of them are stored in the role's catalog
/// row, and a login checks the client's token against each one.
pub const ACCESS_TOKENS_MAX: usize = 100;

/// The maximum length of a statement's text, in bytes.
pub const STATEMENT_TEXT_BYTES_MAX: usize = 16 << 20;
/// The maximum nesting depth of a statement, such as of its parentheses and subqueries. Deeper nesting fails with
/// 54001.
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
/// The maximum number of `facet()` calls in one query. A facet counts the query's rows per value, such as per brand.
/// Each facet needs two `GROUP BY` keys, and the executor supports at most 64.
pub const FACETS_MAX: usize = 30;
/// The maximum number of rankings that one call of `rrf` (reciprocal rank fusion) combines in a hybrid search. Each
/// ranking runs as a separate query on all cores.
pub const RANKINGS_MAX: usize = 16;
/// The maximum number of conditions that `EXPLAIN WHY` tests. That statement shows why a query does or does not return
/// a given row, and reads the row twice per condition.
pub const EXPLAINED_CONDITIONS_MAX: usize = 200;
/// The maximum number of points where segments cross in one `ST_Buffer` or one polygon overlay (a union, intersection
/// or difference). The geometry library allocates memory for each crossing, and cannot be interrupted once it runs.
pub const GEOMETRY_CROSSINGS_MAX: usize = 1 << 17;
/// The maximum number of line segments in one `ST_Buffer` or one polygon overlay (a union, intersection or difference).
pub const GEOMETRY_SEGMENTS_MAX: usize = 1 << 19;
/// The maximum number of segment pairs to test for intersection in one `ST_Buffer` or one polygon overlay (a union,
/// intersection or difference). Only pairs whose bounding boxes overlap are counted.
pub const GEOMETRY_PAIRS_MAX: usize = 1 << 23;
/// The maximum number of cells that one call of an H3 function returns. All of them are held in memory at once.
pub const H3_CELLS_MAX: usize = 1 << 20;
/// The maximum number of parameters (`$1`, `$2`, …) of a statement. PostgreSQL's wire protocol sends their count in 16
/// bits.
pub const PARAMETERS_MAX: usize = 65_535;
/// The maximum number of items, such as values, names and rows, in one request of the native protocol. More fail with
/// 54000. A byte limit is not enough, because a decoded item is much larger than its wire form.
pub const NATIVE_ITEMS_MAX: usize = 4 * PARAMETERS_MAX;
/// The maximum size of one protocol message from a client, in bytes. The declared length is checked before the body is
/// read. The limit leaves room for the largest `bytea` value written in hexadecimal.
pub const MESSAGE_BYTES_MAX: usize = 2 * VALUE_BYTES_MAX + (1 << 20);

/// The capacity of the request ring between one worker and one core.
pub const REQUEST_RING: usize = 1024;
/// The maximum number of unread frames (messages) in a core's reply stream. Each frame takes one credit, and a core
/// without credits waits for the reader.
pub const REPLY_CREDITS: usize = 8;
/// The maximum number of reply streams from the cores that one control plane worker may have open. It also bounds the
/// worker's queue of wake-ups, where each stream needs at most one slot.
pub const STREAMS_PER_WORKER_MAX: usize = 16_384;
/// The maximum number of open scans on one core, not counting those of superusers. Each scan occupies one of a limited
/// number of reply streams. This limit leaves enough streams free for one request from every connection.
pub const SCANS_PER_CORE_MAX: usize = 6144;
const _: () = assert!(SCANS_PER_CORE_MAX + CONNECTIONS_MAX < STREAMS_PER_WORKER_MAX);
/// The lower bound for a core's limit on reply memory, in bytes. Reply memory holds open scans, and result rows that
/// the control plane has not read yet.
pub const REPLY_MEMORY_BYTES_MIN: usize = 64 << 20;
/// The capacity, in events, of a core's ring to the event plane.
pub const EVENT_RING: usize = 4096;
/// The maximum number of logged-in connections over all protocols. The same limit applies to sessions.
pub const CONNECTIONS_MAX: usize = 10_000;
/// The maximum number of connections that have not logged in yet. At the limit, the client address with the most
/// such connections loses its oldest one.
pub const OPENINGS_MAX: usize = 1024;
/// The lower bound for the limit on connections that have not logged in yet. Even a node with little memory allows this
/// many, so that a client's pool can open all its connections at once.
pub const OPENINGS_MIN: usize = 128;
/// The memory that one connection may hold before it logs in, in bytes. The node uses this size to decide how many
/// such connections it can afford.
pub const OPENING_BYTES: usize = 2 * HTTP_HEAD_BYTES_MAX;
/// The maximum size of the request line and headers of an HTTP request, in bytes. They are read before the login. A larger
/// request gets the status 431.
pub const HTTP_HEAD_BYTES_MAX: usize = 64 << 10;
/// The maximum number of file descriptors that are reserved for storage files and for connections between cluster
/// nodes. The reserve is a quarter of the process's descriptor limit, up to this number.
pub const DESCRIPTOR_RESERVE_MAX: usize = 8 * SHARDS_MAX as usize;
/// The maximum number of threads that verify passwords sent by clients at login. When all are busy, further logins
/// wait.
pub const PASSWORD_CHECKS_MAX: usize = 4;
/// Reserves `1 / SUPERUSER_SHARE` of each shared resource, such as connections or memory, for superusers.
pub const SUPERUSER_SHARE: usize = 16;
/// Keeps one role from using up a shared resource, such as connections or memory. A role may hold at most this many
/// times the amount that is still free. With the value 4, a single role can take 4/5 of what is available to
/// non-superusers.
pub const SHARE_OF_FREE_MAX: usize = 4;
/// Limits the memory for the definitions of tables and other catalog objects that non-superusers own. Together these
/// definitions may use `1 / CATALOG_SHARE_OF_NODE` of the node's memory budget for statements.
pub const CATALOG_SHARE_OF_NODE: usize = 2;
/// The estimated memory overhead of one catalog object, such as a table, in bytes. It covers the object's entries in
/// lookup maps. It counts against the catalog's memory limit, on top of the definition's own
/// size.
pub const DEFINITION_BYTES_MIN: usize = 2 << 10;
/// The estimated memory of an empty table on one shard, in bytes. It counts against the catalog's memory limit.
pub const DEFINITION_SHARD_BYTES: usize = 2 << 10;
/// The factor that estimates the memory use of a catalog definition, such as a table's, from its stored size. It allows
/// for the larger decoded form, and for older versions that catalog snapshots still hold.
pub const DEFINITION_COPIES: usize = 2;
/// The maximum stored size of one catalog definition, such as a table's, in bytes. A definition must fit in one row of
/// a system table. This limit leaves a margin in that row, because a dump and restore can make the definition longer.
pub const DEFINITION_BYTES_MAX: usize = ROW_BYTES_MAX - (16 << 10);
/// The maximum length of `search_path`, in bytes. The parsed schema names take much more memory than the text, and each
/// plan keeps its own search path.
pub const SEARCH_PATH_BYTES_MAX: usize = 16 << 10;
/// The maximum number of open transactions that span several HTTP requests. Each holds a session whose client may be gone.
pub const HTTP_TRANSACTIONS_MAX: usize = 1000;
/// The maximum size of a saved reply to an idempotent HTTP request, in bytes. The server stores the reply in one
/// row, and returns it again if the client retries.
pub const REPLY_BYTES_MAX: usize = 256 << 10;
/// The maximum length of the `Idempotency-Key` of an HTTP request, in bytes.
pub const REPLY_KEY_BYTES_MAX: usize = 255;
/// The maximum number of prepared statements and cursors together in one session, and also that of its portals.
pub const PREPARED_PER_SESSION_MAX: usize = 10_000;

/// Limits the memory that all sessions keep between statements, such as for prepared statements. Together they may
/// use `1 / KEPT_SHARE_OF_NODE` of the node's memory budget for statements.
pub const KEPT_SHARE_OF_NODE: usize = 2;
/// Limits the memory that one session keeps between statements, such as for prepared statements. A session may use
/// `1 / KEPT_SHARE_OF_SESSION` of the node's memory budget for statements.
pub const KEPT_SHARE_OF_SESSION: usize = 8;
/// Limits the memory for the plans (trees) of prepared statements. A plan is kept only if the session and the node each
/// use at most `1 / KEPT_SHARE_OF_TREES` of their budget for state between statements. Otherwise the statement is
/// prepared again from its text. This leaves room for state that cannot be rebuilt, such as cursor rows.
pub const KEPT_SHARE_OF_TREES: usize = 2;
/// The maximum bytes that the `CHAR(n)` values in one result batch may take after they are padded with spaces. A larger
/// batch is split, but each part has at least one row.
pub const PADDED_BATCH_BYTES_MAX: usize = 1 << 20;
/// The maximum memory that `COPY … TO` uses to sort a table, in bytes. If the table does not fit, the export starts
/// over and sends the rows unsorted.
pub const SORTED_EXPORT_BYTES_MAX: usize = 32 << 20;
/// Limits the memory in which `COPY … TO` sorts a table. The limit is the statement's memory limit divided by this number.
pub const SORTED_EXPORT_SHARE: usize = 8;
/// Limits the memory for one session's open cursors and suspended portals. They may use
/// `1 / CURSOR_SHARE_OF_SESSION` of the node's memory budget for statements.
pub const CURSOR_SHARE_OF_SESSION: usize = 2;
/// The maximum number of partly read queries in one session: cursors without `WITH HOLD`, plus suspended pgwire
/// portals. Each may occupy an executor thread.
pub const CURSORS_PER_SESSION_MAX: usize = 256;
/// The fixed bytes charged for each open cursor or suspended portal, in addition to the memory of its statement.
pub const PAUSED_QUERY_BYTES: usize = 64 << 10;
/// The maximum size of a notification's payload in bytes, as in PostgreSQL.
pub const NOTIFY_PAYLOAD_BYTES_MAX: usize = 7999;
/// The maximum bytes of `NOTIFY` messages that one transaction may send. They are kept in memory until it commits.
/// Exceeding the limit fails with 54000.
pub const NOTIFY_TRANSACTION_BYTES_MAX: usize = 32 << 20;
/// The maximum bytes of committed `NOTIFY` messages that listening sessions have not read yet. Beyond this limit, the
/// session with the largest backlog is disconnected.
pub const NOTIFY_QUEUE_BYTES_MAX: usize = 4 * NOTIFY_TRANSACTION_BYTES_MAX;
/// The maximum number of channels that one session listens to. More fail with 54000.
pub const LISTEN_CHANNELS_MAX: usize = 10_000;
/// The maximum number of queries that are paused because their clients are not reading results. A paused query keeps
/// its executor thread, but does not count against the limit on running queries.
pub const PAUSED_QUERIES_MAX: usize = 8 * CURSORS_PER_SESSION_MAX;

/// The maximum depth of nested routine calls in a session. Each level takes a part of the worker's stack. A deeper call
/// fails with 54001.
pub const ROUTINE_DEPTH_MAX: usize = 512;

/// The maximum size in bytes of the notices that are queued for a client. Further notices are dropped, and a warning
/// reports how many.
pub const NOTICE_BYTES_MAX: usize = 1 << 20;

/// The maximum length in bytes of an error's `CONTEXT` field, which lists the function calls that led to the error,
/// innermost first. Once the limit is reached, the remaining outer calls are omitted.
pub const CONTEXT_BYTES_MAX: usize = 16 << 10;
/// The maximum number of queries that may wait at once for a user-defined function to return. A further call fails with
/// 53000. A waiting query does not count against the limit on running queries, because the function may need to run
/// queries too.
pub const CALLING_QUERIES_MAX: usize = 2048;

/// The maximum number of parameters of a routine, as in PostgreSQL.
pub const ROUTINE_PARAMETERS_MAX: usize = 100;
/// The maximum total size in bytes of the names and values of one session's settings (`SET`). It is limited because the
/// settings are copied for every statement that is bound.
pub const SETTINGS_BYTES_MAX: usize = 1 << 20;
/// The maximum number of advisory locks that one session holds. Each is an entry in a table that all sessions share.
pub const ADVISORY_LOCKS_PER_SESSION_MAX: usize = 20_000;

/// The stack size of a thread that parses, plans or evaluates statements, in bytes. It is large because these steps
/// recurse over the statement's tree. Only the used part of a stack takes physical memory.
pub const STACK_BYTES: usize = 256 << 20;
/// The CPU time that a computation may use directly on a worker or a core, in nanoseconds. After that, this first
/// attempt is abandoned and the computation restarts on a separate thread, where it does not block other sessions.
pub const ATTEMPT_NS_MAX: u64 = TURN_MAX_US * 1000;
/// The most work that a computation may do in one uninterruptible step on a worker or a core. A unit is about one loop
/// iteration, and the limit equals a scan of one megabyte. A computation that needs a larger step is restarted on a
/// separate thread.
pub const ATTEMPT_UNITS_MAX: usize = 1 << 16;
/// The CPU time limit, in nanoseconds, for a computation that runs directly on a worker or a core and cannot move to a
/// separate thread. It blocks other sessions while it runs, so beyond the limit its statement fails with 54001.
pub const INLINE_NS_MAX: u64 = 500_000_000;
/// How many times [`INLINE_NS_MAX`] a schema change may compute before it lets its worker's other sessions run. It binds
/// many definitions one after another. Beyond the limit it fails with 54001, unless a superuser runs it.
pub const SCHEMA_STEP_FACTOR: u64 = 10;
/// A worker has stalled if one poll takes this long, or if a job waits this long for it, in nanoseconds. A login may lose
/// this time twice, and must end well within two seconds.
pub const WORKER_STALL_NS: u64 = 100_000_000;
/// How long new sessions avoid a worker that has stalled, in nanoseconds. The statement that caused it may be repeated.
pub const WORKER_AVOIDED_NS: u64 = 5_000_000_000;
/// The bytes that one computation, such as evaluating an expression on a batch, may allocate without counting against a
/// memory limit. So expressions still work when a statement's joins and sorts have taken all its memory.
pub const SCOPE_FREE_BYTES: usize = 4 << 20;
/// The maximum number of threads for long computations that were moved off a worker or a core. Each thread runs one
/// computation.
pub const OFFLOAD_THREADS_MAX: usize = 32;
/// The maximum number of jobs that may wait in the queue of a thread pool. A job is a query, or a long computation that
/// was moved off a worker or a core. Further jobs fail with 53300.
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
/// The number of row ids that one chunk of a per-row array covers. Arrays that are indexed by row id, such as the row
/// store's array of row locations, are split into chunks of this size.
pub const CHUNK_IDS: u32 = 1_024;

/// The maximum nesting depth of a fetch request, which reads rows together with their related rows. For example,
/// customers with their orders have depth 1. Each level adds two nested subqueries to the plan.
pub const FETCH_DEPTH_MAX: u32 = 8;
/// The maximum number of relationships, such as from customers to their orders, that one fetch request may follow to
/// read related rows. Each adds a scan and a join to the plan.
pub const FETCH_RELATIONS_MAX: usize = 64;
/// The maximum number of rows in one fetch request, which reads rows together with their related rows. It is checked
/// against the worst case, in which every nesting level returns as many rows as its limit allows. A client cannot raise
/// it, because the rows are held in memory.
pub const FETCH_ROWS_MAX: u64 = 1_000_000;

/// The maximum number of rows over which a core evaluates an expression in one step.
pub const EXPRESSION_ROWS_MAX: usize = 256;
/// The maximum number of times that the server runs a statement that keeps hitting a retryable conflict, such as a
/// locked key in a multi-shard write or a concurrent schema change. After that, the statement fails with 40001.
pub const STATEMENT_RETRIES_MAX: u32 = 10;
/// The maximum number of attempts of a schema change before it fails with 40001. It is retried whenever another transaction
/// commits a change to the same definitions first. The limit is high because many sessions may rewrite one table at once.
pub const SCHEMA_CHANGE_ATTEMPTS_MAX: u32 = 1000;
/// The maximum bytes of old row versions that a core keeps for MVCC snapshots. Beyond this limit, the statement with
/// the oldest snapshot fails.
pub const HISTORY_BYTES_MAX: usize = 256 << 20;
/// The capacity of the node's list of unusable (set-aside) tables, with one entry per table and failed shard. All
/// cores refuse access to a listed table. A table that does not fit in the list is refused only by its failed shards.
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
/// The lower bound for a core's index memory limit, in bytes. Indexes may use this much even on a node with little
/// memory.
pub const INDEX_BYTES_MIN: usize = 4 << 20;
/// The maximum number of partitions of a message topic. It is limited because every read by a consumer group checks the
/// offset of each partition.
pub const TOPIC_PARTITIONS_MAX: u16 = 256;
/// The maximum bytes of the key and the value of a topic message, which is stored as a row. A larger message fails
/// with 54000.
pub const TOPIC_MESSAGE_BYTES_MAX: usize = ROW_BYTES_MAX - 1024;
/// The number of messages or events that a consumer group reads at a time if there is no `LIMIT`.
pub const GROUP_BATCH_ROWS: u64 = 100;
/// The size in bytes at which a consumer group's read of messages or events stops, even if it has fewer rows than its
/// `LIMIT`.
pub const GROUP_BATCH_BYTES: usize = 8 << 20;
/// The maximum number of schedules that one role may own. The same limit applies separately to its consumer groups.
/// Both keep state in memory. Creating more fails with 54000.
pub const OWNED_CONSUMERS_MAX: usize = 1024;
/// The maximum number of scheduled jobs that run at once, each in its own session. Further jobs wait, and so may miss
/// their scheduled time.
pub const SCHEDULE_RUNS_MAX: usize = 32;
/// The maximum number of concurrently running scheduled jobs per owner. It keeps one role from delaying everyone
/// else's schedules.
pub const SCHEDULE_RUNS_OF_OWNER_MAX: usize = 8;
/// The default number of past runs that a schedule's history keeps.
pub const SCHEDULE_HISTORY: u32 = 100;
/// The maximum number of past runs that a schedule's history can keep. It is limited because finding the oldest entries
/// requires a scan of all keys in the history.
pub const SCHEDULE_HISTORY_MAX: u32 = 10_000;
/// The grace period of a schedule that skips missed runs, in seconds. A run that is late by less than this still starts.
pub const SCHEDULE_GRACE_SECONDS: i64 = 60;
/// The maximum number of tables in one change stream. A read of the stream opens a reader for each.
pub const STREAM_TABLES_MAX: usize = 32;
/// The default amount of WAL that is retained for a change stream, in bytes. Only a superuser may choose more.
pub const STREAM_RETENTION_BYTES: u64 = 1 << 30;
/// The maximum number of whole-table events that a change stream keeps: `truncate`, and `reset` after a table rewrite
/// or a change of columns. Each keeps the table's previous definition in memory. At the limit, the stream discards all
/// history before the oldest whole-table event that it still keeps.
pub const STREAM_TABLE_EVENTS_MAX: usize = 1024;
/// The maximum total number of columns in the old table definitions that one change stream keeps. A stream keeps one
/// definition per `truncate` or `reset` event. The limit bounds their memory at a few megabytes.
pub const STREAM_HISTORY_COLUMNS_MAX: usize = 32 * STREAM_TABLE_EVENTS_MAX;
/// The maximum number of open change stream readers. An idle reader holds almost no memory. A reader whose client has
/// stopped reading holds three batches of events, each of about [`STREAM_PAGE_BYTES`].
pub const STREAM_READERS_MAX: usize = 1024;
/// The maximum number of change stream readers that may read from the WAL at once. Each keeps a batch of WAL data in
/// memory. Further readers wait.
pub const STREAM_LOG_READERS_MAX: usize = 64;
/// How long a stalled change stream reader may keep its slot for reading the WAL while other readers wait for one, in
/// milliseconds. It then releases the slot, and must read its unsent events again later.
pub const STREAM_LOG_STALL_MS_MAX: u64 = 500;
/// The size in bytes of one batch (page) of events that a change stream reader takes at a time. Rows are measured in
/// their storage format.
pub const STREAM_PAGE_BYTES: usize = 64 << 10;
/// How many bytes of stored rows a change stream reads from the WAL at a time. The WAL is read in whole blocks, so
/// smaller reads would fetch the same blocks repeatedly.
pub const STREAM_LOG_PAGE_BYTES: usize = 512 << 10;
/// The size in bytes of the in-memory buffer of recent change events, with rows measured in their storage format.
/// Change stream readers get these events without reading the WAL.
pub const STREAM_WINDOW_BYTES: usize = 2 << 20;
/// The maximum bytes of change events that the event plane buffers while it waits for earlier events from slower cores.
/// Events beyond the limit are dropped from memory, and are later read from the WAL.
pub const STREAM_PENDING_BYTES_MAX: usize = 4 << 20;
/// The maximum rate at which change streams read the WAL, in bytes per second. They share the disk with writers.
pub const STREAM_LOG_BYTES_PER_SECOND: u64 = 128 << 20;
/// The maximum number of feeds across all background consumers. A feed delivers one table's events to one consumer,
/// and holds one page of events in memory.
pub const CONSUMER_FEEDS_MAX: usize = 512;
/// The number of write events that a background consumer, such as an incremental view, processes in one transaction.
pub const CONSUMER_BATCH_EVENTS: usize = 1024;
/// The bytes of write events that a background consumer, such as an incremental view, processes in one transaction.
/// Rows are measured in their storage format.
pub const CONSUMER_BATCH_BYTES: usize = 512 << 10;
/// The maximum bytes of WAL that are kept for a background consumer, such as a webhook, that has fallen behind. At most
/// a quarter of the free disk space is used for this. A consumer that falls further behind stops.
pub const CONSUMER_LOG_BYTES_MAX: u64 = 16 << 30;
/// The bytes of new WAL after which a background consumer saves its read position, even if it had no events to process.
/// Otherwise its old position would keep old WAL from being released.
pub const CONSUMER_SAVE_BYTES: u64 = 32 << 20;
/// The maximum number of replication slots of a node, in all databases together.
pub const REPLICATION_SLOTS_MAX: usize = 64;
/// The maximum number of schema changes that are kept for the replication slots of one database. Each has an earlier
/// definition of a table or a publication. A slot that needs more of them is lost.
pub const REPLICATION_HISTORY_MAX: usize = 16_384;
/// The pause in milliseconds before a consumer retries after its first failure. The pause doubles with each further
/// failure.
pub const CONSUMER_BACKOFF_MS_MIN: u64 = 50;
/// The longest pause of a consumer before it retries after a failure, in milliseconds.
pub const CONSUMER_BACKOFF_MS_MAX: u64 = 30_000;
/// The most time that a consumer spends at once on retries of events that fail by themselves, in milliseconds. Beyond it,
/// an event becomes a dead letter at its first failure. So many failing events do not delay the others for long.
pub const CONSUMER_RETRYING_MS_MAX: u64 = 2_000;
/// The time in which a consumer regains all of [`CONSUMER_RETRYING_MS_MAX`], in milliseconds.
pub const CONSUMER_RETRYING_PERIOD_MS: u64 = 20_000;
/// The most time for which the locks of an end user may block background jobs at once, in milliseconds. Beyond it, a
/// session that blocks a job is terminated.
pub const BLOCKING_MS_MAX: u64 = 1_000;
/// The time in which an end user regains all of [`BLOCKING_MS_MAX`], in milliseconds.
pub const BLOCKING_PERIOD_MS: u64 = 10_000;
/// How long a background job waits for a lock before it looks for end users that block it, in milliseconds.
pub const BLOCKING_CHECK_MS: u64 = 5;
/// The timeout for each statement that a background consumer of write events runs, in milliseconds. It also applies to
/// each call of an async trigger.
pub const CONSUMER_CALL_MS_MAX: u64 = 60_000;
/// How long a background consumer, such as an async trigger, waits for a lock, in milliseconds. It then releases the
/// locks that it holds, and tries again later.
pub const CONSUMER_LOCK_WAIT_MS: u64 = 5_000;
/// The number of times that an async trigger may fail on one event. After that, the event is set aside in the dead
/// letter list, and the trigger moves on.
pub const ASYNC_TRIGGER_ATTEMPTS: u32 = 5;
/// How long an async trigger works on a batch of events before it commits, in milliseconds. This keeps it from holding
/// locks for long.
pub const ASYNC_TRIGGER_BATCH_MS: u64 = 50;
/// The longest chain of async triggers in which each one is fired by a write of the one before.
pub const ASYNC_TRIGGER_DEPTH_MAX: u8 = 16;
/// The maximum number of dead letters of an `EMBED` column. Further refused rows only keep their NULL.
pub const EMBEDDING_DEAD_LETTERS_MAX: u32 = 10_000;
/// The size in bytes of the parts in which a large dead letter is stored. It is above [`ROW_BYTES_MAX`], so that the parts
/// are stored out of line and their transaction need not hold them in memory.
pub const DEAD_LETTER_PART_BYTES: usize = 1 << 20;
/// The maximum number of dead letters that one statement lists. A dead letter is an event that a consumer, such as an
/// async trigger, failed to process and has set aside.
pub const DEAD_LETTERS_SHOWN_MAX: u64 = 1_000;
/// The maximum size in bytes of the JSON that is shown for a dead letter (an event that a consumer has given up on).
/// A larger event is listed without its JSON, but can still be retried.
pub const DEAD_LETTER_SHOWN_BYTES_MAX: usize = 16 << 10;
/// The maximum number of webhooks in a database. Each webhook holds one HTTP connection and one batch of events.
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
/// The batch size, in keys, of the table scan that finds rows without an embedding.
pub const EMBEDDING_SCAN_ROWS: usize = 8_192;
/// How many times the SQL function `embed()` tries its request if the embedding model's server is unavailable.
pub const EMBED_ATTEMPTS: u32 = 4;

/// The maximum number of live queries on a node. A query counts once for each table that it reads. More fail with 53300.
pub const LIVE_QUERIES_MAX: usize = 1_000_000;
/// The maximum number of rows in the result of a live query. A larger result ends the query with 54000.
pub const LIVE_ROWS_MAX: usize = 100_000;
/// The minimum pause between two runs of a live query, in milliseconds. A query that takes longer than this pauses for as
/// long as it ran.
pub const LIVE_PAUSE_MS_MIN: u64 = 100;
/// How often a live query is rerun if its result can change without a write, in milliseconds. An example is a query
/// that depends on `now()`.
pub const LIVE_POLL_MS: u64 = 1000;
/// The maximum size in bytes of the changed rows that are queued for the live queries of one session. If the queue
/// overflows, a query is run again instead of being updated from the changes.
pub const LIVE_INBOX_BYTES_MAX: usize = 4 << 20;
/// Limits the memory for row changes that are queued for live queries. All sessions together may use
/// `1 / LIVE_INBOX_SHARE_OF_NODE` of the node's memory budget for statements.
pub const LIVE_INBOX_SHARE_OF_NODE: usize = 8;
/// The maximum number of alternatives, such as `IN` list values, in an indexed condition of a live query. The server
/// indexes conditions to find the live queries that a write affects. A longer condition is not indexed.
pub const LIVE_TERMS_MAX: usize = 1024;
/// The default limit on the WAL that is retained for the next backup, in bytes. Beyond it, the next backup is a full
/// backup.
pub const BACKUP_LOG_BYTES: u64 = 4 << 30;
/// The number of starts and tenures that a database remembers, in its catalog and in the list of each backup. A backup that
/// is older than all of them is continued only by the data directory that has written it.
pub const HISTORIES_MAX: u64 = 512;
/// The periods of the commit clock that are remembered for one start or tenure, and for all forgotten ones together. Beyond
/// it, the shortest period is forgotten.
pub const CLOCK_PERIODS_MAX: usize = 256;
/// The most WAL chains of earlier starts that are retained for streams and backups. Each start must log all their ends.
pub const RETAINED_CHAINS_MAX: usize = 4096;
/// The minimum number of values that a sequence reserves with one disk write, so that `nextval` need not write each
/// time. After a crash, reserved values that were not used may be skipped.
pub const SEQUENCE_RESERVED_MIN: u64 = 32;
/// The maximum number of values that a sequence reserves with one disk write. A sequence that uses up a reservation
/// within a second doubles the next one, up to this limit.
pub const SEQUENCE_RESERVED_MAX: u64 = 1 << 16;
/// The capacity of a worker's plan cache, in statements.
pub const PLAN_CACHE_ENTRIES: usize = 1024;
/// The maximum number of statement hashes that a worker keeps in order to recognise a repeated statement. The plan
/// cache needs them because it admits a statement only on its second use.
pub const PLAN_CACHE_SEEN_MAX: usize = 8 * PLAN_CACHE_ENTRIES;
/// The approximate memory limit for all statements in a plan cache, in bytes.
pub const PLAN_CACHE_BYTES: usize = 64 << 20;
/// A plan cache, the cache of Lua scripts and the texts of `pg_stat_statements` each take at most the memory limit of the
/// process divided by this number.
pub const CACHE_SHARE_OF_PROCESS: usize = 32;
/// Parsed bodies of routines and the rows of `pg_catalog` together take at most the memory limit of the process divided by this
/// number.
pub const CACHED_SHARE_OF_PROCESS: usize = 16;
/// The bytes that they may take in any case. The built-in rows of `pg_catalog` must fit.
pub const CACHED_BYTES_MIN: usize = 8 << 20;
/// Unread notifications, and unsent messages of Redis channels, each take at most the memory limit of the process divided by
/// this number.
pub const BACKLOG_SHARE_OF_PROCESS: usize = 8;
/// The maximum size of one statement in the plan cache, in bytes. The limit keeps a large one-off `INSERT … VALUES` from
/// evicting other plans.
pub const PLAN_CACHE_ENTRY_BYTES_MAX: usize = 4 << 20;

const _: () = assert!(STREAM_LOG_READERS_MAX < STREAM_READERS_MAX);
const _: () = assert!(STREAM_READERS_MAX < CONNECTIONS_MAX);
const _: () = assert!(HTTP_TRANSACTIONS_MAX < CONNECTIONS_MAX);
const _: () = assert!(PLAN_CACHE_ENTRY_BYTES_MAX * 16 <= PLAN_CACHE_BYTES);
const _: () = assert!(REPLY_BYTES_MAX + 4096 <= ROW_BYTES_MAX);
const _: () = assert!(ROW_BYTES_MAX < DEAD_LETTER_PART_BYTES);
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

/// The largest `p` and `s` in the type `numeric(p, s)`. It also limits the digits after the decimal point in a result
/// that must be rounded, such as a quotient or a power.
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

/// The maximum number of changed rows per table that offline sync reads by key when a replica asks for changes. If more
/// rows have changed, it reads all rows that the replica subscribes to.
pub const SYNC_KEYS_MAX: usize = 1024;

/// The maximum size in bytes of offline sync's in-memory log of recently written keys. When a replica asks for changes,
/// the log tells which rows to read. If the log does not reach back far enough, all subscribed rows are read.
pub const SYNC_LOG_BYTES_MAX: usize = 8 << 20;

/// Limits the memory in which offline sync remembers what it has sent to each replica (the replica's position). All
/// positions together may use `1 / SYNC_POSITIONS_SHARE_OF_NODE` of the node's memory budget for statements. Beyond
/// that, the role or end user that holds the most loses its oldest.
pub const SYNC_POSITIONS_SHARE_OF_NODE: usize = 8;

/// The minimum pause before offline sync reads a polled subscription again, in milliseconds. A subscription is polled
/// if its rows can change without a write to its table, because they depend on other tables or on the current time.
pub const SYNC_POLL_MS: u64 = 1000;

/// How often offline sync reads all rows of a subscription instead of only the changed ones, in milliseconds. It is
/// also how long the server remembers what it has sent to a replica that no longer asks for changes.
pub const SYNC_REFRESH_MS: u64 = 300_000;

/// The maximum size in bytes of a reply that this node accepts when it pulls changes from another server for a sync
/// subscription. A larger reply stops the subscription with an error.
pub const SYNC_REPLY_BYTES_MAX: usize = 1 << 30;

/// How long a sync subscription waits for a lock on the local tables that it keeps up to date, in milliseconds. The
/// wait is short so that, in a deadlock with a client's transaction, the subscription gives up first.
pub const SYNC_LOCK_WAIT_MS: u64 = 50;

/// How long the merge of a peer's rows waits for a lock, in milliseconds. It then rolls back and begins again. The wait is
/// shorter than the default `deadlock_timeout`, so that in a deadlock the merge gives up before a client does.
pub const PEER_LOCK_WAIT_MS: u64 = 250;

/// The maximum number of changed rows per table that a peer's pull reads by key. If more rows have changed, both nodes
/// read the whole table and compare its digests.
pub const PEER_KEYS_MAX: usize = 32_768;

/// The maximum size in bytes of an extension's script. The script is parsed as a whole before it runs.
pub const EXTENSION_SCRIPT_BYTES_MAX: u64 = 16 << 20;

/// The maximum size in bytes of an extension's control file. Any role can make the server read these files.
pub const EXTENSION_CONTROL_BYTES_MAX: u64 = 64 << 10;

/// The maximum number of files in the folder of extensions. Each statement that uses the folder lists it.
pub const EXTENSION_FILES_MAX: usize = 10_000;

/// The maximum number of databases on a node. Each background job visits all of them every second.
pub const DATABASES_MAX: usize = 1000;

/// How long a statement such as `DROP DATABASE` waits for other clients to disconnect from the database, in
/// milliseconds. If some remain, the statement fails, as in PostgreSQL.
pub const DATABASE_LEAVE_WAIT_MS: u64 = 5000;
