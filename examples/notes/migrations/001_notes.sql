-- Notes that only their owner can see.

CREATE TABLE notes (
  id        UUID PRIMARY KEY,
  owner     TEXT NOT NULL DEFAULT auth.uid(),
  title     TEXT NOT NULL DEFAULT '' CHECK (length(title) <= 200),
  body      TEXT NOT NULL DEFAULT '' CHECK (length(body) <= 20000),
  edited_at TIMESTAMPTZ NOT NULL DEFAULT now(),
  UNIQUE (owner, id)
) WITH (sync = true);

ALTER TABLE notes ENABLE ROW LEVEL SECURITY;
CREATE POLICY own ON notes USING (owner = auth.uid());

-- Nobody can write the column owner, so nobody can take a note over.
GRANT SELECT, DELETE, INSERT (id, title, body, edited_at), UPDATE (title, body, edited_at)
  ON notes TO notes_user;
