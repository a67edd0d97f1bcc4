-- Search by words and by meaning. The server calls the model whenever the content of a note changes.

ALTER TABLE notes ADD content TEXT GENERATED ALWAYS AS (title || ' ' || body) STORED;
ALTER TABLE notes ADD meaning VECTOR(384) EMBED (content) USING notes_model;

CREATE INDEX notes_words ON notes USING fulltext (title, body) WITH (stopwords = true, boosts = '2, 1');
CREATE INDEX notes_meaning ON notes USING hnsw (meaning vector_cosine_ops);

GRANT USAGE ON MODEL notes_model TO notes_user;
