#!/bin/bash
# Laravel's database layer: migrations and their rollback, changed columns, Eloquent, JSON, upserts, locks.
. "$(dirname "$0")/more.bash"
from_apt php-cli php-pgsql php-illuminate-database php-illuminate-events php-illuminate-filesystem php-illuminate-pagination php-doctrine-dbal
mkdir first second
cat >first/2024_01_01_000000_start.php <<'PHP'
<?php
use Illuminate\Database\{Capsule\Manager as DB, Migrations\Migration};
return new class extends Migration {
    function up() {
        DB::schema()->create("users", function ($t) {
            $t->id(); $t->uuid("token")->nullable(); $t->string("email")->unique(); $t->string("name", 20)->comment("shown");
            $t->ipAddress("address")->nullable(); $t->rememberToken(); $t->timestamps(); $t->softDeletes();
        });
        DB::schema()->create("posts", function ($t) {
            $t->id(); $t->foreignId("user_id")->constrained()->cascadeOnDelete(); $t->string("title")->index(); $t->text("body")->fulltext();
            $t->enum("state", ["draft", "live"])->default("draft"); $t->decimal("price", 8, 2)->default(0); $t->integer("views")->default(0);
            $t->boolean("pinned")->default(false); $t->json("more")->nullable(); $t->timestampTz("seen_at")->useCurrent(); $t->timestamps();
        });
        DB::schema()->create("tags", function ($t) { $t->increments("id"); $t->string("name"); });
        DB::schema()->create("post_tag", function ($t) { $t->foreignId("post_id")->constrained(); $t->foreignId("tag_id")->constrained(); $t->primary(["post_id", "tag_id"]); });
    }
    function down() { foreach (["post_tag", "tags", "posts", "users"] as $name) DB::schema()->dropIfExists($name); }
};
PHP
cat >second/2024_02_01_000000_later.php <<'PHP'
<?php
use Illuminate\Database\{Capsule\Manager as DB, Migrations\Migration};
return new class extends Migration {
    function up() {
        DB::schema()->table("users", function ($t) { $t->string("name", 80)->nullable()->change(); $t->date("born")->nullable(); });
        DB::schema()->table("users", fn($t) => $t->renameColumn("name", "full_name"));
        DB::schema()->table("posts", function ($t) { $t->dropIndex(["title"]); $t->unique(["user_id", "title"]); });
    }
    function down() {
        DB::schema()->table("posts", function ($t) { $t->dropUnique(["user_id", "title"]); $t->index("title"); });
        DB::schema()->table("users", function ($t) { $t->renameColumn("full_name", "name"); $t->dropColumn("born"); });
    }
};
PHP
php <<'PHP'
<?php
foreach (["Illuminate/Database", "Illuminate/Events", "Illuminate/Filesystem", "Illuminate/Pagination", "Doctrine/DBAL"] as $package) require_once "$package/autoload.php";
use Illuminate\Database\{Capsule\Manager as DB, Eloquent\Model, Eloquent\SoftDeletes, Migrations\DatabaseMigrationRepository, Migrations\Migrator, QueryException};
function same($expected, $got) { if ($expected !== $got) throw new Exception("expected " . json_encode($expected) . ", got " . json_encode($got)); }
class User extends Model { use SoftDeletes; protected $guarded = []; function posts() { return $this->hasMany(Post::class); } function latestPost() { return $this->hasOne(Post::class)->latestOfMany(); } }
class Post extends Model { protected $guarded = []; protected $casts = ["more" => "array"]; function tags() { return $this->belongsToMany(Tag::class); } }
class Tag extends Model { protected $guarded = []; public $timestamps = false; }
$db = new DB;
$db->addConnection(["driver" => "pgsql", "host" => getenv("PGHOST"), "port" => getenv("PGPORT"), "username" => getenv("PGUSER"), "password" => "",
    "database" => getenv("PGDATABASE"), "charset" => "utf8", "prefix" => "", "schema" => "public", "timezone" => "UTC"]);
$db->setAsGlobal();
$db->bootEloquent();
$log = new DatabaseMigrationRepository($db->getDatabaseManager(), "migrations");
same(false, $log->repositoryExists());
$log->createRepository();
$migrator = new Migrator($log, $db->getDatabaseManager(), new Illuminate\Filesystem\Filesystem);
$migrator->run(["first"]);
$ada = User::create(["email" => "ada@example.com", "name" => "Ada", "address" => "10.0.0.1"]);
[$one] = $ada->posts()->createMany([["title" => "One", "body" => "running engines", "more" => ["langs" => ["en", "de"], "meta" => ["n" => 1]], "pinned" => true], ["title" => "Two", "body" => "", "price" => 2.5]]);
$one->tags()->sync([Tag::firstOrCreate(["name" => "php"])->id]);
User::upsert([["email" => "ada@example.com", "name" => "Ada L"], ["email" => "bob@example.com", "name" => "Bob"]], ["email"], ["name"]);
same(0, DB::table("users")->insertOrIgnore(["email" => "bob@example.com", "name" => "B"]));
try { $one->update(["state" => "gone"]); same(0, 1); } catch (QueryException $e) { same("23514", $e->getCode()); $one->refresh(); }
$user = User::withCount("posts")->withSum("posts", "price")->with("latestPost")->whereHas("posts.tags", fn($q) => $q->where("name", "like", "ph%"))->sole();
same(["Ada L", 2, "2.50", "Two"], [$user->name, $user->posts_count, $user->posts_sum_price, $user->latestPost->title]);
same(["One"], Post::whereJsonContains("more->langs", "de")->whereJsonLength("more->langs", 2)->where("more->meta->n", 1)->where("pinned", true)->pluck("title")->all());
same(1, Post::whereFullText("body", "engine")->whereYear("created_at", date("Y"))->whereDate("seen_at", ">", "2020-01-01")->count());
DB::table("posts")->where("id", $one->id)->update(["more->meta->n" => 2]);
same(2, $one->fresh()->more["meta"]["n"]);
DB::connection()->transaction(function () use ($one) {
    Post::lockForUpdate()->find($one->id)->increment("views");
    try { DB::connection()->transaction(function () { Post::query()->update(["views" => 9]); throw new LogicException; }); } catch (LogicException) {}
});
same(1, DB::table("posts")->join("users", "users.id", "=", "posts.user_id")->where("title", "Two")->update(["views" => 5]));
same([1, 5], Post::orderBy("id")->pluck("views")->all());
same(2, Post::orderBy("id")->paginate(1)->lastPage());
same(1, DB::table("posts")->orderByDesc("id")->limit(1)->delete());
User::where("name", "Bob")->delete();
same([1, 2], [User::count(), User::withTrashed()->count()]);
$migrator->run(["second"]);
same([true, "string"], [DB::schema()->hasColumns("users", ["full_name", "born"]), DB::schema()->getColumnType("users", "full_name")]);
if (getenv("APPS_KEEP")) exit;
$migrator->rollback(["first", "second"]);
same("Ada L", User::first()->name);
Tag::truncate();
DB::schema()->dropAllViews(); DB::schema()->dropAllTables(); DB::schema()->dropAllTypes();
same([], DB::schema()->getAllTables());
PHP
