/* The C library of NodeDB. Written by `cargo xtask header`; do not edit it.
 *
 * Strings are UTF-8. A function that returns a status takes `error` last. If that is not NULL, it gets an ndb_error when
 * the status is NDB_ERROR, and otherwise NULL. Any thread may call any function. In the child of a fork with open
 * connections, calls fail with 55000.
 */

#ifndef NODEDB_H
#define NODEDB_H

#include <stddef.h>
#include <stdint.h>

#ifdef __cplusplus
extern "C" {
#endif

/* A session with an embedded node or with a server. */
typedef struct ndb_connection ndb_connection;

/* The answer to a request, as it arrives. */
typedef struct ndb_result ndb_result;

/* The status that a function returns when it succeeds. */
#define NDB_OK 0
#define NDB_ERROR 1
/* The status that a function returns when a result has no more rows. */
#define NDB_DONE 2
#define NDB_TIMEOUT 3

/* Makes ndb_result_wait wait until rows can be read without blocking, or until the request ends if it has no more rows. */
#define NDB_UNTIL_ROWS 0
/* Makes ndb_result_wait wait for the end of the request. All its rows are kept in memory. */
#define NDB_UNTIL_END 1

/* A flag of ndb_result_json: writes bigint values as JSON strings, also inside arrays. */
#define NDB_BIGINT_AS_STRING 1
/* A flag of ndb_result_json: writes every value but NULL as a JSON string with PostgreSQL's text form. */
#define NDB_VALUES_AS_TEXT 2

/* The kind of an ndb_value that is SQL's NULL. */
#define NDB_NULL 0
/* The kind of an ndb_value that is a Boolean. Its field `integer` is 0 for false. */
#define NDB_BOOL 1
/* The kind of an ndb_value that is a whole number, in the field `integer`. Like an SQL literal, it has the type integer if
 * it fits, and otherwise bigint. */
#define NDB_INT 2
/* The kind of an ndb_value that is a double precision number, in the field `real`. */
#define NDB_DOUBLE 3
/* The kind of an ndb_value that is text: `length` bytes of UTF-8 at `data`. Like a quoted SQL literal, it takes its type
 * from the context. Where an array is expected, it can also be a JSON array of up to 4 MiB. */
#define NDB_TEXT 4
/* The kind of an ndb_value that is a bytea: `length` bytes at `data`. */
#define NDB_BYTES 5
/* The kind of an ndb_value that is a vector: `length` floats at `data`. */
#define NDB_VECTOR 6

/* The value of a statement parameter. A function that receives it copies the data. */
typedef struct ndb_value {
    int kind;
    int64_t integer;
    double real;
    const void *data;
    size_t length;
    /* The SQL type of an NDB_TEXT value, by its name in pg_type, such as "numeric" or "timestamptz". It may be NULL. */
    const char *type_name;
} ndb_value;

/* The error of a failed call. `sqlstate` and `message` are always set; the other strings may be NULL. Free it with
 * ndb_error_free. */
typedef struct ndb_error {
    /* The SQLSTATE of the error: five characters, such as "23505". */
    const char *sqlstate;
    const char *message;
    const char *detail;
    const char *hint;
    const char *context;
    const char *table;
    const char *column;
    const char *constraint;
    /* The character position of the error in the statement, starting at 1. It is 0 if the error has no position. */
    uint32_t position;
} ndb_error;

/* Apache Arrow's C data and C stream interfaces, under the guards that they prescribe. */
#ifndef ARROW_C_DATA_INTERFACE
#define ARROW_C_DATA_INTERFACE
#define ARROW_FLAG_DICTIONARY_ORDERED 1
#define ARROW_FLAG_NULLABLE 2
#define ARROW_FLAG_MAP_KEYS_SORTED 4

struct ArrowSchema {
    const char *format;
    const char *name;
    const char *metadata;
    int64_t flags;
    int64_t n_children;
    struct ArrowSchema **children;
    struct ArrowSchema *dictionary;
    void (*release)(struct ArrowSchema *);
    void *private_data;
};

struct ArrowArray {
    int64_t length;
    int64_t null_count;
    int64_t offset;
    int64_t n_buffers;
    int64_t n_children;
    const void **buffers;
    struct ArrowArray **children;
    struct ArrowArray *dictionary;
    void (*release)(struct ArrowArray *);
    void *private_data;
};

#endif
#ifndef ARROW_C_STREAM_INTERFACE
#define ARROW_C_STREAM_INTERFACE

struct ArrowArrayStream {
    int (*get_schema)(struct ArrowArrayStream *, struct ArrowSchema *);
    int (*get_next)(struct ArrowArrayStream *, struct ArrowArray *);
    const char *(*get_last_error)(struct ArrowArrayStream *);
    void (*release)(struct ArrowArrayStream *);
    void *private_data;
};

#endif

/* The version of the library, such as "0.1.0". */
const char *ndb_version(void);

/* Frees an error. NULL is allowed. */
void ndb_error_free(ndb_error *error);

/* ---- Parameters ---- */
ndb_value ndb_null(void);

ndb_value ndb_bool(int value);

ndb_value ndb_int(int64_t value);

ndb_value ndb_double(double value);

/* Makes a text parameter that points to the string without copying it. NULL gives NDB_NULL. */
ndb_value ndb_text(const char *text);

ndb_value ndb_bytes(const void *bytes, size_t length);

ndb_value ndb_vector(const float *elements, size_t length);

/* ---- Connections ---- */
/* Opens a connection. If `location` is a URL such as ndb://user:password@host:6433/database, it connects to that server.
 *
 * Otherwise `location` is the path of a data directory, which is created if needed. The node then runs in this process and
 * opens no port, and all of the process's connections to that directory share it. The call fails with 55006 while another
 * process has the directory open.
 *
 * The location ":memory:" starts a node with a new, empty database in memory. ndb_connect_again opens further sessions with
 * it, and closing the last one discards it.
 *
 * `options` is NULL or a NULL-terminated array of "name=value" strings. Options do not apply to a URL. The names
 * are database, shards, cores, io, memory, temp_file_limit, checkpoint_log, backup_log, outbound_allow and
 * consumer_runners. One of passphrase, passphrase_file, key_file and key_command opens an encrypted directory, or encrypts a
 * new one. backup_key_file has the key for its backups. peer_port, peer_relay, peer_lookup and peer_key_file connect the
 * node to its peers. */
int ndb_connect(const char *location, const char *const *options, ndb_connection **connection, ndb_error **error);

/* Opens another session with the same user and database as `first`. It also inherits the schema that was declared with
 * ndb_expect_schema. */
int ndb_connect_again(ndb_connection *first, ndb_connection **connection, ndb_error **error);

/* Opens the restricted session of an end user on the embedded node of `first`, for code that is not trusted. `claims` is a JSON
 * object with at least a role, such as {"role": "app_user", "sub": "ada"}. Its live queries and the connections that
 * ndb_connect_again makes of it are restricted too. A row of their results can have 8 MiB.
 *
 * Fails with 22023 if the role does not exist, with 28000 if it is a superuser, with 42501 if `first` is restricted, and with
 * 0A000 if `first` is connected to a server. */
int ndb_connect_as(ndb_connection *first, const char *claims, ndb_connection **connection, ndb_error **error);

/* Ends the session and rolls back its transaction. Unfinished results fail with 08003, and must still be freed. Closing
 * the last connection to a data directory stops the node. `connection` may be NULL or already closed. */
int ndb_close(ndb_connection *connection, ndb_error **error);

/* Asks to cancel the connection's current request, and returns without waiting. The request fails with 57014 unless it
 * ends first. This function may be called from any thread, but not from a signal handler. */
void ndb_cancel(ndb_connection *connection);

/* Creates a non-blocking file descriptor for event loops. It becomes readable when a result of the connection makes
 * progress. When that happens, read and discard its bytes, and call ndb_result_wait with a timeout of 0.
 *
 * Each connection provides only one descriptor, and the caller must close it. */
int ndb_descriptor(ndb_connection *connection, int *descriptor, ndb_error **error);

/* ---- Requests ----
 *
 * If `result` is NULL, the call waits for the end of the request and discards its rows. Otherwise it returns at once,
 * and the result tells whether the request succeeds. The connection takes its next request when that result has been
 * read to its end or freed. Before that, a request fails with 55006.
 */
/* Runs one statement, with values for $1, $2 and so on. */
int ndb_query(
    ndb_connection *connection,
    const char *sql,
    const ndb_value *params,
    size_t count,
    ndb_result **result,
    ndb_error **error);

/* Starts a LIVE SELECT in a separate session, so the connection stays free. `result` is required, and freeing it ends the
 * query. Each row of the result is an event. The event's own columns, such as event, row_id and after_id, come before the
 * columns of the query. */
int ndb_live(
    ndb_connection *connection,
    const char *sql,
    const ndb_value *params,
    size_t count,
    ndb_result **result,
    ndb_error **error);

/* Reads rows by primary key. The key must have a single column. `columns` is a NULL-terminated array of column names, or
 * NULL for all columns. */
int ndb_get(
    ndb_connection *connection,
    const char *table,
    const char *const *columns,
    const ndb_value *keys,
    size_t count,
    ndb_result **result,
    ndb_error **error);

/* Inserts or replaces rows atomically. `columns` is a NULL-terminated array of column names; the other columns get their
 * defaults. `values` holds the rows one after the other, and `count` is the total number of values. */
int ndb_put(
    ndb_connection *connection,
    const char *table,
    const char *const *columns,
    const ndb_value *values,
    size_t count,
    ndb_result **result,
    ndb_error **error);

/* Atomically deletes rows by primary key. ndb_result_count returns the number of deleted rows. */
int ndb_delete(
    ndb_connection *connection,
    const char *table,
    const ndb_value *keys,
    size_t count,
    ndb_result **result,
    ndb_error **error);

/* Runs a set query that is given as JSON, such as
 * {"from": "notes", "where": ["text_match", "*", "$1"], "rank_by": ["<=>", "meaning", "$2"], "limit": 10}. */
int ndb_search(
    ndb_connection *connection,
    const char *query,
    const ndb_value *params,
    size_t count,
    ndb_result **result,
    ndb_error **error);

/* Begins a transaction. BEGIN, COMMIT, ROLLBACK and savepoints also work as SQL. */
int ndb_begin(ndb_connection *connection, ndb_result **result, ndb_error **error);

/* Commits the transaction. If a request in the transaction has failed, it rolls back instead and fails with 25P02. */
int ndb_commit(ndb_connection *connection, ndb_result **result, ndb_error **error);

int ndb_rollback(ndb_connection *connection, ndb_result **result, ndb_error **error);

/* Pings the server. The command tag of the result is the transaction status: "IN TRANSACTION", "IN FAILED TRANSACTION", or
 * empty. */
int ndb_ping(ndb_connection *connection, ndb_result **result, ndb_error **error);

/* Declares the database schema that the client expects, in the form that `ndb generate` writes. If the database does not
 * match, fails with 55N02 and names the column that differs. If a later schema change breaks the match, requests fail with
 * the same error. */
int ndb_expect_schema(ndb_connection *connection, const char *schema, ndb_result **result, ndb_error **error);

/* ---- Results ----
 *
 * One thread at a time reads a result. The functions that read rows wait for them, and each row is read once.
 */
/* Waits for rows (NDB_UNTIL_ROWS) or for the end of the request (NDB_UNTIL_END). A negative `timeout_ms` means no timeout.
 * Returns NDB_OK, NDB_TIMEOUT, or NDB_ERROR if the request has failed. */
int ndb_result_wait(ndb_result *result, int until, int timeout_ms, ndb_error **error);

/* Moves to the next row. Returns NDB_OK, NDB_DONE or NDB_ERROR. */
int ndb_result_next(ndb_result *result, ndb_error **error);

/* Returns a value of the current row in PostgreSQL's text form. Columns count from 0. The string is valid until the next
 * row is read. Returns NULL if the value is SQL NULL or does not exist. */
const char *ndb_result_text(ndb_result *result, size_t column);

/* Reads the next batch of rows as a JSON array of arrays, with values as in replies over HTTP. `rows` is valid until the
 * next call. Returns NDB_OK, NDB_DONE or NDB_ERROR. */
int ndb_result_json(ndb_result *result, int flags, const char **rows, ndb_error **error);

/* Waits until the result's columns are known, and returns the remaining rows as an Arrow stream. Types that Arrow lacks
 * are returned as text, and each field's metadata names its SQL type.
 *
 * The caller must release the stream. It stays valid after ndb_result_free. */
int ndb_result_arrow(ndb_result *result, struct ArrowArrayStream *stream, ndb_error **error);

/* Returns the number of columns. It is 0 until a row has been read or a wait has succeeded. */
size_t ndb_result_column_count(ndb_result *result);

/* Returns the name of a column, or NULL if there is no such column. The string is valid until the result is freed, as are
 * the strings of ndb_result_columns, ndb_result_command and ndb_result_notices. */
const char *ndb_result_column_name(ndb_result *result, size_t column);

/* The columns as JSON, such as [{"name": "id", "type": "bigint"}]. NULL if there are none. */
const char *ndb_result_columns(ndb_result *result);

/* The command tag, such as "INSERT 0 2". NULL until the request has succeeded. */
const char *ndb_result_command(ndb_result *result);

/* The notices of a request that has ended, as a JSON array of objects with level, code and message. NULL if it has none. */
const char *ndb_result_notices(ndb_result *result);

/* The number of rows that were returned or changed. -1 until the request has succeeded. */
int64_t ndb_result_count(ndb_result *result);

/* Cancels the request of this result, like ndb_cancel. It also ends a live query. */
void ndb_result_cancel(ndb_result *result);

/* Frees a result, and cancels its request if it is still running. To avoid cancelling a write, wait for it to end before
 * you free its result. `result` may be NULL. */
void ndb_result_free(ndb_result *result);

#ifdef __cplusplus
}
#endif

#endif
