// What is shown instead of content: while it loads, when there is none, and when it has failed.

import type { UseQueryResult } from "@tanstack/react-query";
import { CircleAlert, Info, LoaderCircle, type LucideIcon } from "lucide-react";
import type { ReactNode } from "react";
import { problemOf, type Problem } from "../api/http";
import type { Hue } from "../shell/theme";
import { Code } from "./Code";
import { Button } from "./controls";

export const Loading = () => (
  <div className="loading" role="status" aria-label="Loading">
    <LoaderCircle className="spin" />
  </div>
);

interface EmptyProps {
  icon?: LucideIcon;
  title: string;
  children?: ReactNode;
  /** A statement that would create what is missing. */
  example?: string;
  actions?: ReactNode;
}

export function Empty({ icon: Icon, title, children, example, actions }: EmptyProps) {
  return (
    <div className="empty">
      {Icon && <Icon />}
      <b>{title}</b>
      {children && <p>{children}</p>}
      {example && (
        <pre>
          <Code sql={example} />
        </pre>
      )}
      {actions && <div className="row">{actions}</div>}
    </div>
  );
}

export function Note({ hue = "blue", children }: { hue?: Hue; children: ReactNode }) {
  return (
    <div className="note" data-hue={hue} role="status">
      <Info />
      <div>{children}</div>
    </div>
  );
}

export function ProblemNote({ problem, action }: { problem: Problem; action?: ReactNode }) {
  const { message, code, detail, hint, context } = problem;
  return (
    <div className="note" data-hue="red" role="alert">
      <CircleAlert />
      <div>
        <b>{message}</b> {code && <code className="muted">{code}</code>}
        {[detail, context, hint].map((text, at) => text && <p key={at}>{text}</p>)}
      </div>
      {action}
    </div>
  );
}

/** Shows nothing without an error. */
export function ErrorNote({ error, onRetry }: { error: unknown; onRetry?(): void }) {
  if (!error) return null;
  return (
    <ProblemNote
      problem={problemOf(error)}
      action={
        onRetry && (
          <Button isSmall onClick={() => onRetry()}>
            Try again
          </Button>
        )
      }
    />
  );
}

/** Shows the data of a request once it is there. */
export function Loaded<T>({ query, children }: { query: UseQueryResult<T>; children(data: T): ReactNode }) {
  if (query.error) return <ErrorNote error={query.error} onRetry={query.refetch} />;
  return query.data === undefined ? <Loading /> : children(query.data);
}
