-- The owner of a note lets other people read and edit it.

CREATE TABLE shares (
  note   UUID,
  person TEXT CHECK (length(person) BETWEEN 1 AND 255),
  owner  TEXT NOT NULL DEFAULT auth.uid() CHECK (owner <> person),
  PRIMARY KEY (person, note),
  -- Only the owner of a note can share it.
  FOREIGN KEY (owner, note) REFERENCES notes (owner, id) ON DELETE CASCADE
);
CREATE INDEX ON shares (owner, note);

-- Both sides see a share, and both can end it.
ALTER TABLE shares ENABLE ROW LEVEL SECURITY;
CREATE POLICY involved ON shares
  USING (owner = auth.uid() OR person = auth.uid()) WITH CHECK (owner = auth.uid());
GRANT SELECT, INSERT, DELETE ON shares TO notes_user;

CREATE POLICY read_shared ON notes FOR SELECT
  USING (id IN (SELECT note FROM shares WHERE person = auth.uid()));
CREATE POLICY edit_shared ON notes FOR UPDATE
  USING (id IN (SELECT note FROM shares WHERE person = auth.uid()));
