#!/bin/bash
# Sequel: migrations up and down, models, PostgreSQL's types, upserts, cursors, COPY, and a dump of the schema.
. "$(dirname "$0")/more.bash"
from_apt ruby-sequel ruby-pg
mkdir migrate
cat >migrate/001_start.rb <<'RB'
Sequel.migration do
  up do
    extension :pg_enum
    create_enum :state, %w[draft released]
    create_table(:artists) do
      primary_key :id
      String :name, size: 50, null: false, unique: true
      DateTime :created_at, default: Sequel::CURRENT_TIMESTAMP
      constraint(:name_length) { char_length(name) > 1 }
    end
    create_table(:albums) do
      primary_key :id, type: :Bignum
      foreign_key :artist_id, :artists, null: false, on_delete: :cascade, index: true
      String :title, text: true
      BigDecimal :price, size: [8, 2], default: 9.99
      column :state, :state, default: "draft"
      column :genres, "text[]", default: "{}"
      jsonb :more, default: "{}", index: { type: :gin }
      File :cover
      TrueClass :live, default: false
      index Sequel.function(:lower, :title), name: :by_title
      full_text_index :title, language: "english"
    end
    create_table(:tags) { primary_key :id; String :name }
    create_join_table album_id: :albums, tag_id: :tags
  end
  down { extension :pg_enum; drop_table :albums_tags, :tags, :albums, :artists; drop_enum :state }
end
RB
sequel -m migrate "$URL"
cat >migrate/002_later.rb <<'RB'
Sequel.migration do
  up do
    alter_table(:albums) do
      add_column :year, Integer, default: 2000, null: false
      rename_column :live, :is_live
      set_column_type :price, BigDecimal, size: [10, 2]
      add_unique_constraint [:artist_id, :title], name: :one_title
      set_column_not_null :title
    end
    create_view :released, from(:albums).where(state: "released").select(:id, :title), materialized: true
  end
  down do
    drop_view :released, materialized: true
    alter_table(:albums) { drop_constraint :one_title; drop_column :year; rename_column :is_live, :live }
  end
end
RB
cat >app.rb <<'RB'
require "sequel"
DB = Sequel.connect(ENV["URL"])
DB.extension :pg_array, :pg_json, :pg_enum, :pagination
Sequel.extension :pg_array_ops, :pg_json_ops, :migration
def same(expected, got) = expected == got || raise("expected #{expected.inspect}, got #{got.inspect}")
Sequel::Model.plugin :auto_validations
Sequel::Model.plugin :pg_auto_constraint_validations
class Artist < Sequel::Model; one_to_many :albums, order: :id; one_to_one :first_album, class: :Album, order: :id; end
class Album < Sequel::Model; plugin :defaults_setter; many_to_one :artist; many_to_many :tags; end
class Tag < Sequel::Model; end
same [BigDecimal("9.99"), false], [Album.new.price, Album.new.live]
same %w[draft released], Album.db_schema[:state][:enum_values]
ada = Artist.create(name: "Ada")
one = ada.add_album(title: "Running Engines", genres: %w[jazz], more: { "k" => { "n" => 1 } }, cover: Sequel.blob("\0\1"), state: "released")
one.add_tag(name: "old")
DB[:albums].import(%i[artist_id title], [[ada.id, "Two"], [ada.id, "Three"]])
same false, Artist.new(name: "Ada").valid?
begin; Artist.create(name: "x"); same 0, 1; rescue Sequel::ValidationFailed => e; same [:name], e.errors.keys; end
DB[:artists].insert_conflict(target: :name, update: { created_at: Sequel[:excluded][:created_at] }).insert(name: "Ada")
same [["old"], [], []], Artist.eager_graph(albums: :tags).all.first.albums.map { |album| album.tags.map(&:name) }
same "Running Engines", Artist.eager(:first_album).all.first.first_album.title
same ["\0\1"], Album.where(Sequel.pg_array(:genres).contains(Sequel.pg_array(%w[jazz], :text))).where(Sequel.pg_jsonb(:more)["k"].get_text("n") => "1").map(&:cover)
same 1, DB[:albums].full_text_search(:title, "engine", language: "english", rank: true).count
DB.transaction(isolation: :repeatable) do
  one.lock!.update(price: 5)
  DB.transaction(savepoint: true) { Album.dataset.update(price: 0); raise Sequel::Rollback }
end
same BigDecimal("24.98"), Album.sum(:price)
same 3, DB[:albums].use_cursor(rows_per_fetch: 2).to_a.size
same 2, DB[:albums].order(:id).paginate(1, 2).page_count
same "Ada", DB[:artists].where(id: :$id).prepare(:first, :by_id).call(id: ada.id)[:name]
DB.copy_into(:tags, columns: %i[id name], format: :csv, data: "7,new\n")
DB.reset_primary_key_sequence(:tags)
same 8, Tag.create(name: "next").id
same "1,old\n7,new\n8,next\n", DB.copy_table(DB[:tags].order(:id), format: :csv)
Sequel::Migrator.run(DB, "migrate")
DB.refresh_view(:released)
same ["Running Engines"], DB[:released].select_map(:title)
same [[:artists, :cascade]], DB.foreign_key_list(:albums).map { |key| key.values_at(:table, :on_delete) }
same %i[artist_id title], DB.indexes(:albums)[:one_title][:columns]
RB
ruby app.rb
sequel -D "$URL" >schema.rb
grep -F 'column :price, "numeric(10,2)", :default=>Kernel::BigDecimal("0.999e1")' schema.rb || grep -F 'column :price, "numeric(10,2)", :default=>BigDecimal("0.999e1")' schema.rb
[ -n "${APPS_KEEP:-}" ] || sequel -m migrate -M 0 "$URL"
