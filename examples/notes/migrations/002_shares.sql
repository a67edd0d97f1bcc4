-- The owner of a note invites other people to read and edit it.

CREATE TABLE shares (
  note     UUID,
  person   TEXT CHECK (length(person) BETWEEN 1 AND 255),
  owner    TEXT NOT NULL DEFAULT auth.uid() CHECK (owner <> person),
  accepted BOOLEAN NOT NULL DEFAULT false,
  PRIMARY KEY (note, person),
  -- Only the owner of a note can share it.
  FOREIGN KEY (owner, note) REFERENCES notes (owner, id) ON DELETE CASCADE
);
CREATE INDEX ON shares (owner, note);
CREATE INDEX ON shares (person, accepted);

-- Both sides see a share, and both can end it. Only the invited person can accept it.
ALTER TABLE shares ENABLE ROW LEVEL SECURITY;
CREATE POLICY see    ON shares FOR SELECT USING (owner = auth.uid() OR person = auth.uid());
CREATE POLICY leave  ON shares FOR DELETE USING (owner = auth.uid() OR person = auth.uid());
CREATE POLICY invite ON shares FOR INSERT WITH CHECK (owner = auth.uid());
CREATE POLICY accept ON shares FOR UPDATE USING (person = auth.uid());
GRANT SELECT, DELETE, INSERT (note, person), UPDATE (accepted) ON shares TO notes_user;

CREATE POLICY read_shared ON notes FOR SELECT
  USING (id = ANY (ARRAY(SELECT note FROM shares WHERE person = auth.uid() AND accepted)));
CREATE POLICY edit_shared ON notes FOR UPDATE
  USING (id = ANY (ARRAY(SELECT note FROM shares WHERE person = auth.uid() AND accepted)));
