/* Uses every function of the header on an embedded node. It runs under valgrind: embed DATA_DIR packages.sql */
#define _POSIX_C_SOURCE 200809L

#include <poll.h>
#include <pthread.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include <nodedb.h>

#define QUESTION \
    "SELECT name, embedding <=> $4 AS distance FROM packages WHERE tenant_id = $1 AND text_match(packages, $2) " \
    "AND ST_DWithin(location, ST_Point(13.4, 52.5), $3) ORDER BY embedding <=> $4 LIMIT 10"

#define CHECK(condition) \
    do { \
        if (!(condition)) { \
            fprintf(stderr, "line %d: %s\n%s\n", __LINE__, #condition, error ? error->message : ""); \
            exit(1); \
        } \
    } while (0)
#define OK(call) CHECK((call) == NDB_OK)
#define FAILS(call, code) \
    do { \
        CHECK((call) == NDB_ERROR && is(error->sqlstate, code)); \
        ndb_error_free(error); \
        error = NULL; \
    } while (0)

static _Thread_local ndb_error *error;
static ndb_connection *db;
static const float like[] = {1, 0};

static int is(const char *text, const char *expected) { return text && strcmp(text, expected) == 0; }

/* Checks the first column of all rows, joined by blanks, and frees the result. */
static void expect(ndb_result *result, const char *expected) {
    char all[200] = "";
    int status;
    while ((status = ndb_result_next(result, &error)) == NDB_OK) {
        const char *text = ndb_result_text(result, 0);
        snprintf(all + strlen(all), sizeof all - strlen(all), "%s%s", *all ? " " : "", text ? text : "NULL");
    }
    if (!is(all, expected)) fprintf(stderr, "got \"%s\", not \"%s\"\n", all, expected);
    CHECK(status == NDB_DONE && is(all, expected));
    ndb_result_free(result);
}

static void load(const char *path) {
    char line[500];
    FILE *file = fopen(path, "r");
    CHECK(file);
    while (fgets(line, sizeof line, file)) OK(ndb_query(db, line, NULL, 0, NULL, &error));
    fclose(file);
}

static void question(void) {
    ndb_value params[] = {ndb_int(42), ndb_text("(memory OR performance) AND (debug* OR profil* OR analy*)"),
                          ndb_double(1.5e6), ndb_vector(like, 2)};
    ndb_result *result;
    OK(ndb_query(db, QUESTION, params, 4, &result, &error));
    OK(ndb_result_wait(result, NDB_UNTIL_END, -1, &error));
    CHECK(ndb_result_count(result) == 3 && is(ndb_result_command(result), "SELECT 3") && !ndb_result_notices(result));
    CHECK(ndb_result_column_count(result) == 2 && is(ndb_result_column_name(result, 1), "distance"));
    CHECK(strstr(ndb_result_columns(result), "double precision") && !ndb_result_column_name(result, 2));
    expect(result, "valgrind heaptrack sysprof");

    struct ArrowArrayStream stream;
    struct ArrowSchema schema;
    struct ArrowArray batch, names;
    OK(ndb_query(db, QUESTION, params, 4, &result, &error));
    OK(ndb_result_arrow(result, &stream, &error));
    ndb_result_free(result);
    CHECK(stream.get_schema(&stream, &schema) == 0 && schema.n_children == 2);
    CHECK(is(schema.children[0]->format, "u") && is(schema.children[1]->name, "distance"));
    schema.release(&schema);
    CHECK(stream.get_next(&stream, &batch) == 0 && batch.length > 0);
    /* A child that was moved out outlives its parent and the stream. */
    names = *batch.children[0];
    batch.children[0]->release = NULL;
    int64_t rows = 0;
    while (batch.release) {
        rows += batch.length;
        batch.release(&batch);
        CHECK(stream.get_next(&stream, &batch) == 0);
    }
    CHECK(rows == 3 && !stream.get_last_error(&stream));
    stream.release(&stream);
    CHECK(memcmp((const char *)names.buffers[2] + ((const int32_t *)names.buffers[1])[names.offset], "valgrind", 8) == 0);
    names.release(&names);
}

static void native_requests_and_live(void) {
    const char *columns[] = {"id", "name", "tenant_id", NULL}, *name[] = {"name", NULL}, *json;
    ndb_value row[] = {ndb_int(7), ndb_text("gdb"), ndb_int(7)}, search[] = {ndb_text("memory"), ndb_vector(like, 2)};
    ndb_result *live, *result;
    struct pollfd progress = {.events = POLLIN};
    OK(ndb_descriptor(db, &progress.fd, &error));
    OK(ndb_live(db, "LIVE SELECT name FROM packages WHERE tenant_id = $1", &row[2], 1, &live, &error));
    OK(ndb_result_next(live, &error));
    CHECK(is(ndb_result_text(live, 0), "row") && is(ndb_result_text(live, 4), "perf"));
    OK(ndb_result_next(live, &error));
    CHECK(is(ndb_result_text(live, 0), "ready") && !ndb_result_text(live, 4));

    OK(ndb_begin(db, NULL, &error));
    OK(ndb_put(db, "packages", columns, row, 3, NULL, &error));
    OK(ndb_ping(db, &result, &error));
    CHECK(ndb_result_next(result, &error) == NDB_DONE && is(ndb_result_command(result), "IN TRANSACTION"));
    ndb_result_free(result);
    CHECK(ndb_result_wait(live, NDB_UNTIL_ROWS, 0, &error) == NDB_TIMEOUT);
    OK(ndb_commit(db, NULL, &error));
    for (char bytes[64]; ndb_result_wait(live, NDB_UNTIL_ROWS, 0, &error) == NDB_TIMEOUT;) {
        CHECK(poll(&progress, 1, -1) == 1 && read(progress.fd, bytes, sizeof bytes) > 0);
    }
    OK(ndb_result_json(live, 0, &json, &error));
    CHECK(strstr(json, "[[\"enter\",") && strstr(json, "\"gdb\"]]"));
    ndb_result_cancel(live);
    FAILS(ndb_result_next(live, &error), "57014");
    ndb_result_free(live);
    close(progress.fd);

    OK(ndb_begin(db, NULL, &error));
    OK(ndb_delete(db, "packages", row, 1, NULL, &error));
    OK(ndb_rollback(db, NULL, &error));
    OK(ndb_get(db, "packages", name, row, 1, &result, &error));
    expect(result, "gdb");
    OK(ndb_search(db,
                  "{\"from\": \"packages\", \"columns\": [\"name\"], \"where\": [\"text_match\", \"*\", \"$1\"],"
                  " \"rank_by\": [\"<=>\", \"embedding\", \"$2\"], \"limit\": 2}",
                  search, 2, &result, &error));
    expect(result, "valgrind memtest");
}

static void errors(void) {
    ndb_value values[] = {ndb_null(), ndb_bool(1), ndb_bytes("\0\1", 2)}, broken = ndb_text("\xff");
    ndb_result *result, *second;
    OK(ndb_query(db, "SELECT concat($1::text, $2, $3)", values, 3, &result, &error));
    FAILS(ndb_ping(db, &second, &error), "55006");
    expect(result, "t\\x0001");
    /* A handle that was freed is refused, and so is everything else that can be told. */
    FAILS(ndb_result_next(result, &error), "34000");
    ndb_result_free(result);
    FAILS(ndb_query(db, NULL, NULL, 0, NULL, &error), "22023");
    FAILS(ndb_query(db, "SELECT $1", NULL, 1, NULL, &error), "22023");
    FAILS(ndb_query(db, "SELECT $1", &broken, 1, NULL, &error), "22021");
    FAILS(ndb_query(NULL, "SELECT 1", NULL, 0, NULL, &error), "08003");
    FAILS(ndb_put(db, "packages", NULL, values, 3, NULL, &error), "22023");
    FAILS(ndb_expect_schema(db, "{\"tables\": 1}", NULL, &error), "22023");
    CHECK(ndb_query(db, "INSERT INTO packages (id) VALUES (9)", NULL, 0, NULL, &error) == NDB_ERROR);
    CHECK(is(error->sqlstate, "23502") && is(error->table, "packages") && is(error->column, "name"));
    ndb_error_free(error);
    error = NULL;

    OK(ndb_query(db, "SELECT pg_sleep(3600)", NULL, 0, &result, &error));
    CHECK(ndb_result_wait(result, NDB_UNTIL_END, 1, &error) == NDB_TIMEOUT);
    ndb_cancel(db);
    FAILS(ndb_result_wait(result, NDB_UNTIL_END, -1, &error), "57014");
    ndb_result_free(result);
}

static void *increment(void *unused) {
    ndb_connection *own;
    OK(ndb_connect_again(db, &own, &error));
    for (int i = 0; i < 3; i++) {
        OK(ndb_query(own, "UPDATE packages SET tenant_id = tenant_id + 1 WHERE id = 7", NULL, 0, NULL, &error));
    }
    OK(ndb_close(own, &error));
    return unused;
}

static void threads(void) {
    pthread_t all[3];
    ndb_result *result;
    for (int i = 0; i < 3; i++) CHECK(pthread_create(&all[i], NULL, increment, NULL) == 0);
    for (int i = 0; i < 3; i++) pthread_join(all[i], NULL);
    OK(ndb_query(db, "SELECT tenant_id FROM packages WHERE id = 7", NULL, 0, &result, &error));
    expect(result, "16");
}

static void in_memory_as_end_user(const char *const *options) {
    ndb_connection *owner, *ada, *other;
    ndb_result *result;
    const char *rows;
    OK(ndb_connect(":memory:", options, &owner, &error));
    OK(ndb_query(owner, "CREATE ROLE app", NULL, 0, NULL, &error));
    FAILS(ndb_connect_as(owner, "{\"role\": \"nodedb\"}", &ada, &error), "28000");
    OK(ndb_connect_as(owner, "{\"role\": \"app\", \"sub\": \"ada\"}", &ada, &error));
    OK(ndb_close(owner, &error));
    FAILS(ndb_connect_as(ada, "{\"role\": \"app\", \"sub\": \"bob\"}", &other, &error), "42501");
    OK(ndb_query(ada, "SELECT auth.uid(), 1, NULL", NULL, 0, &result, &error));
    OK(ndb_result_json(result, NDB_VALUES_AS_TEXT, &rows, &error));
    CHECK(is(rows, "[[\"ada\",\"1\",null]]"));
    ndb_result_free(result);
    OK(ndb_close(ada, &error));
}

int main(int count, char **arguments) {
    const char *options[] = {"io=threads", "cores=1", NULL};
    const int signals[] = {SIGINT, SIGTERM, SIGHUP, SIGPIPE, SIGSEGV, SIGBUS};
    struct sigaction before[6], after;
    ndb_result *live;
    CHECK(count == 3 && *ndb_version());
    for (int i = 0; i < 6; i++) sigaction(signals[i], NULL, &before[i]);

    OK(ndb_connect(arguments[1], options, &db, &error));
    load(arguments[2]);
    question();
    native_requests_and_live();
    errors();
    threads();
    OK(ndb_live(db, "LIVE SELECT id FROM packages", NULL, 0, &live, &error));
    OK(ndb_close(db, &error));
    FAILS(ndb_result_wait(live, NDB_UNTIL_END, -1, &error), "08003");
    ndb_result_free(live);
    in_memory_as_end_user(options);

    for (int i = 0; i < 6; i++) {
        sigaction(signals[i], NULL, &after);
        CHECK(after.sa_handler == before[i].sa_handler);
    }
    puts("the C program has passed");
}
