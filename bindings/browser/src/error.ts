// The one error type of the SDK.

/** An error or a notice, as the server describes it. */
export interface Problem {
  /** The SQLSTATE, such as `23505`. */
  code: string;
  message: string;
  detail?: string;
  hint?: string;
  context?: string;
  /** The character of the statement at which the error is, from 1. */
  position?: number;
  /** The statement of a batch that failed, from 1. */
  statement?: number;
  table?: string;
  column?: string;
  constraint?: string;
  /** The HTTP status, if the error was the reply to a request. */
  status?: number;
}

export interface DatabaseError extends Problem {}

/** A failure of the server, of the connection to it (`08006`), or of the SDK's own checks. */
export class DatabaseError extends Error {
  override name = "DatabaseError";

  constructor(problem: Problem, options?: ErrorOptions) {
    super(problem.message, options);
    Object.assign(this, problem);
  }
}

export const connectionFailure = (cause?: unknown) =>
  new DatabaseError(
    {
      code: "08006",
      message: "the connection to the server failed",
      detail: "A write that was under way may have been committed.",
      hint: "Check that the server runs, and that its --http-allow-origin lists the origin of this page.",
    },
    { cause },
  );

/** Wraps what the browser or the application has thrown. */
export const asDatabaseError = (error: unknown, code = "XX000") =>
  error instanceof DatabaseError
    ? error
    : new DatabaseError({ code, message: error instanceof Error ? error.message : String(error) }, { cause: error });

/** Whether the same request can succeed later without a change by anyone. */
export const isTransient = ({ code, status }: Problem) =>
  /^(0800.|57P0.|40...|53300)$/.test(code) || status === 429 || status === 503 || status === 507;
