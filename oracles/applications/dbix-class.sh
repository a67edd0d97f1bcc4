#!/bin/bash
# DBIx::Class on DBD::Pg: deploy, relations, transactions, a migration by SQL::Translator, classes from Schema::Loader.
. "$(dirname "$0")/more.bash"
from_apt libdbix-class-perl libdbix-class-schema-loader-perl libsql-translator-perl libdbd-pg-perl
cat >app.pl <<'PERL'
use strict; use warnings; use Test::More;
package Shop::Artist { use base 'DBIx::Class::Core';
    __PACKAGE__->table('artist');
    __PACKAGE__->add_columns(id => { data_type => 'integer', is_auto_increment => 1 }, name => { data_type => 'varchar', size => 40 },
        joined => { data_type => 'timestamp with time zone', default_value => \'current_timestamp', retrieve_on_insert => 1 });
    __PACKAGE__->set_primary_key('id'); __PACKAGE__->add_unique_constraint(['name']);
}
package Shop::Album { use base 'DBIx::Class::Core';
    __PACKAGE__->table('album');
    __PACKAGE__->add_columns(id => { data_type => 'bigint', is_auto_increment => 1 }, artist_id => { data_type => 'integer' }, title => { data_type => 'text' },
        price => { data_type => 'numeric', size => [8, 2], default_value => 0 }, live => { data_type => 'boolean', default_value => \'false' },
        genres => { data_type => 'text[]', is_nullable => 1 }, more => { data_type => 'jsonb', is_nullable => 1 }, cover => { data_type => 'bytea', is_nullable => 1 });
    __PACKAGE__->set_primary_key('id'); __PACKAGE__->belongs_to(artist => 'Shop::Artist', 'artist_id');
    Shop::Artist->has_many(albums => __PACKAGE__, 'artist_id');
}
package Shop { use base 'DBIx::Class::Schema'; __PACKAGE__->register_class($_ => "Shop::$_") for qw(Artist Album); }
use SQL::Translator; use SQL::Translator::Diff; use DBIx::Class::Schema::Loader 'make_schema_at';
my @connection = ('dbi:Pg:', '', '', { quote_names => 1, auto_savepoint => 1 });
my $db = Shop->connect(@connection);
$db->storage->dbh->do($_) for grep /\S/, map s/^--.*//mgr, $db->deployment_statements;
my ($artists, $albums) = map $db->resultset($_), qw(Artist Album);
my $ada = $artists->create({ name => 'Ada', albums => [{ title => 'One', price => 1.5, genres => ['jazz', 'a b'], more => '{"k": 1}', cover => "\0\xff" }, { title => 'Two' }] });
like $ada->joined, qr/^2\d{3}-/;
$artists->populate([['name'], ['Bob'], ['Cy']]);
is $artists->find_or_create({ name => 'Ada' })->id, $ada->id;
$db->txn_do(sub {
    $albums->search({ title => 'Two' }, { for => 'update' })->single->update({ price => \'price + 2', live => 1 });
    ok !eval { $db->txn_do(sub { $artists->create({ name => 'Bob' }) }) };
});
my $page = $artists->search({}, { prefetch => 'albums', order_by => ['me.name', 'albums.id'], rows => 2, page => 1 });
is_deeply [map [$_->name, map $_->title, $_->albums], $page->all], [[qw(Ada One Two)], ['Bob']];
is $page->pager->total_entries, 3;
my $one = $albums->search({ genres => { '@>' => { -value => ['jazz'] } }, title => { -ilike => 'o%' }, -and => [\["more->>'k' = ?", 1]] })->single;
is_deeply [$one->genres, $one->cover], [['jazz', 'a b'], "\0\xff"];
is $ada->albums->get_column('price')->sum, '3.50';
is $artists->search({}, { join => 'albums', group_by => 'me.id', having => \['count(albums.id) > ?', 1] })->count, 1;
is $albums->search({ 'artist.name' => 'Ada', live => 1 }, { join => 'artist' })->delete, 1;

sub definition { my $translator = SQL::Translator->new(parser => 'SQL::Translator::Parser::DBIx::Class', parser_args => { dbic_schema => $db }); $translator->translate; $translator->schema }
sub migrate { $db->txn_do(sub { $db->storage->dbh->do($_) for grep !/^\s*(--|BEGIN|COMMIT)/, SQL::Translator::Diff::schema_diff($_[0], 'PostgreSQL', $_[1], 'PostgreSQL') }, @_) }
my $before = definition();
$db->source('Artist')->add_columns(name => { data_type => 'varchar', size => 80 }, rank => { data_type => 'smallint', default_value => 13 });
$db->source('Album')->add_unique_constraint(one_title => [qw(artist_id title)]);
my $after = definition();
migrate($before, $after);
$db->storage->dbh->do("COMMENT ON COLUMN artist.rank IS 'lower is better'");
make_schema_at('Loaded', { naming => 'current', dump_directory => 'lib', quiet => 1 }, \@connection);
my $loaded = Loaded->connect(@connection);
is_deeply [@{ $loaded->source('Artist')->column_info('rank') }{qw(data_type default_value)}], ['smallint', 13];
is $loaded->source('Artist')->column_info('name')->{size}, 80;
is $loaded->source('Album')->column_info('id')->{sequence}, 'album_id_seq';
is $loaded->resultset('Album')->find({ artist_id => $ada->id, title => 'One' }, { key => 'one_title' })->artist->rank, 13;
migrate($after, $before) unless $ENV{APPS_KEEP};
done_testing;
PERL
perl app.pl
