// The error of a request.
"use strict";

class DatabaseError extends Error {
  constructor({ message, ...fields }) {
    super(message);
    for (const [name, value] of Object.entries(fields)) if (value) this[name] = value;
  }
}
DatabaseError.prototype.name = "DatabaseError";

const closed = () => new DatabaseError({ code: "08003", message: "the connection is closed" });

module.exports = { DatabaseError, closed };
