#!/bin/bash
# pgx for Go: migrations under an advisory lock, binary values, batches, COPY, nested transactions, notifications, database/sql.
. "$(dirname "$0")/more.bash"
from_apt golang-go golang-github-jackc-pgx-v4-dev golang-github-jackc-puddle-dev
cat >main.go <<'GO'
package main

import (
	"context"; "database/sql"; "errors"; "fmt"; "net"; "os"; "time"
	"github.com/jackc/pgconn"; "github.com/jackc/pgtype"; "github.com/jackc/pgx/v4"; "github.com/jackc/pgx/v4/pgxpool"
	_ "github.com/jackc/pgx/v4/stdlib"
)

var ctx = context.Background()

func check(err error) { if err != nil { panic(err) } }
func must[T any](value T, err error) T { check(err); return value }
func same(expected string, got ...any) { if text := fmt.Sprint(got); text != "["+expected+"]" { panic("expected " + expected + ", got " + text) } }

func migrate(pool *pgxpool.Pool, version int, statements string) {
	check(pool.BeginFunc(ctx, func(tx pgx.Tx) error {
		must(tx.Exec(ctx, "select pg_advisory_xact_lock($1)", int64(9628173550095224)))
		must(tx.Exec(ctx, "create table if not exists schema_version(version int4 not null); insert into schema_version select 0 where 0 = (select count(*) from schema_version)"))
		must(tx.Exec(ctx, statements))
		_, err := tx.Exec(ctx, "update schema_version set version = $1", version)
		return err
	}))
}

func main() {
	pool := must(pgxpool.Connect(ctx, os.Getenv("URL")))
	migrate(pool, 1, `create type state as enum ('open', 'done');
		create table users (id bigint generated always as identity primary key, token uuid not null default gen_random_uuid(), email text not null unique, address inet, created_at timestamptz not null default now());
		create table tasks (id bigserial primary key, user_id bigint not null references users on delete cascade, title varchar(80) not null, state state not null default 'open',
			price numeric(10, 2), tags text[] not null default '{}', more jsonb, estimate interval, during tstzrange, scan bytea);
		create index on tasks (user_id, id desc) where state = 'open'`)
	var id int64
	var created time.Time
	check(pool.QueryRow(ctx, "insert into users (email, address) values ($1, $2) returning id, created_at", "ada@example.com", net.ParseIP("10.0.0.1").To4()).Scan(&id, &created))
	during := pgtype.Tstzrange{Lower: pgtype.Timestamptz{Time: created, Status: pgtype.Present}, LowerType: pgtype.Inclusive, UpperType: pgtype.Unbounded, Status: pgtype.Present}
	batch := &pgx.Batch{}
	batch.Queue("insert into tasks (user_id, title, price, tags, more, estimate, during, scan) values ($1, $2, $3, $4, $5, $6, $7, $8)",
		id, "One", 1.5, []string{"a", "b"}, map[string]any{"k": 1}, 90*time.Minute, during, []byte{0, 255})
	batch.Queue("update tasks set state = $1 where id = any($2)", "done", []int64{1, 7})
	check(pool.SendBatch(ctx, batch).Close())
	same("500", must(pool.CopyFrom(ctx, pgx.Identifier{"tasks"}, []string{"user_id", "title", "price"},
		pgx.CopyFromSlice(500, func(n int) ([]any, error) { return []any{id, fmt.Sprint("Task ", n), n}, nil }))))
	var state string; var price float64; var tags []string; var more map[string]int; var estimate time.Duration; var scan []byte; var address net.IP
	check(pool.QueryRow(ctx, "select state, price, tags, more, estimate, scan, address from tasks join users u on u.id = user_id where during @> $1::timestamptz and more @> $2",
		created, map[string]int{"k": 1}).Scan(&state, &price, &tags, &more, &estimate, &scan, &address))
	same("done 1.5 [a b] map[k:1] 1h30m0s [0 255] 10.0.0.1", state, price, tags, more, estimate, scan, address)
	check(pool.BeginTxFunc(ctx, pgx.TxOptions{IsoLevel: pgx.Serializable}, func(tx pgx.Tx) error {
		var failure *pgconn.PgError
		errors.As(tx.BeginFunc(ctx, func(inner pgx.Tx) error { _, err := inner.Exec(ctx, "insert into users (email) values ($1)", "ada@example.com"); return err }), &failure)
		same("23505 users_email_key users", failure.Code, failure.ConstraintName, failure.TableName)
		same("UPDATE 10", must(tx.Exec(ctx, "update tasks set state = 'done' where id in (select id from tasks where state = 'open' order by id limit $1 for update skip locked)", 10)))
		return nil
	}))
	listener := must(pool.Acquire(ctx))
	must(listener.Exec(ctx, "listen tasks"))
	must(pool.Exec(ctx, "select pg_notify('tasks', $1)", "new"))
	same("new", must(listener.Conn().WaitForNotification(ctx)).Payload)
	listener.Release()
	short, cancel := context.WithTimeout(ctx, 200*time.Millisecond)
	_, err := pool.Exec(short, "select pg_sleep(5)")
	cancel()
	same("true", pgconn.Timeout(err))
	migrate(pool, 2, "alter table tasks add due date not null default current_date, alter title type text; alter table users rename email to login")
	db := must(sql.Open("pgx", os.Getenv("URL")))
	rows := must(db.Query("select login, count(*), sum(price), max(due) from tasks join users u on u.id = user_id where state = $1 group by 1", "open"))
	var login, total string; var count int; var due sql.NullTime
	same("TEXT true", must(rows.ColumnTypes())[0].DatabaseTypeName(), rows.Next())
	check(rows.Scan(&login, &count, &total, &due))
	same("ada@example.com 490 124705.00 true", login, count, total, due.Valid)
	check(rows.Close())
	if os.Getenv("APPS_KEEP") == "" { migrate(pool, 1, "alter table tasks drop due, alter title type varchar(80); alter table users rename login to email") }
}
GO
GO111MODULE=off GOPATH=/usr/share/gocode GOCACHE=$HOME_OF_APP CGO_ENABLED=0 /usr/bin/go run main.go
