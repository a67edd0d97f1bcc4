// Forms that change the database. Each shows its statements before it runs them, so they can also be copied into a migration.

import { Trash2 } from "lucide-react";
import { useId, useState, type ComponentProps, type ReactNode } from "react";
import { refresh } from "../api/cache";
import { executeAll, type Result } from "../api/query";
import { useWrite } from "../api/write";
import { quoteText } from "../sql/text";
import { Code } from "./Code";
import { Button, CopyButton } from "./controls";
import { Dialog } from "./Dialog";
import { ErrorNote } from "./states";

export interface Closable {
  onClose(): void;
}

interface Props extends Closable {
  title: string;
  /** The text of the button. */
  action: string;
  /** They run as one transaction. Empty entries are skipped, and without any the form is incomplete. */
  statements: (string | false | undefined)[];
  /** The text of a literal that is not shown. What replaces it is not valid SQL, so a copy cannot set a wrong password. */
  secret?: string;
  isDangerous?: boolean;
  size?: "large";
  children?: ReactNode;
  /** Shows the last result. Without it the dialog closes. */
  outcome?(result: Result): ReactNode;
  onDone?(): void;
}

export function StatementDialog({ title, action, secret, size, children, outcome, onClose, ...props }: Props) {
  const form = useId();
  const statements = props.statements.filter((sql): sql is string => !!sql);
  const script = statements.map((sql) => `${secret ? sql.replaceAll(quoteText(secret), "<hidden>") : sql};`).join("\n");
  const run = useWrite((_: void, signal) => executeAll(statements, signal), onClose, {
    async onSuccess() {
      await refresh();
      props.onDone?.();
      if (!outcome) onClose();
    },
  });
  if (run.data && outcome)
    return (
      <Dialog key="done" title={title} onClose={onClose} footer={<Button onClick={onClose}>Done</Button>}>
        {outcome(run.data)}
      </Dialog>
    );
  return (
    <Dialog
      title={title}
      size={size}
      onClose={run.cancel}
      footer={
        <>
          <ErrorNote error={run.error} />
          {script && <CopyButton text={() => script}>Copy SQL</CopyButton>}
          <Button className="push" onClick={run.cancel}>
            Cancel
          </Button>
          <Button
            type="submit"
            form={form}
            variant={props.isDangerous ? "danger" : "primary"}
            disabled={!script}
            isBusy={run.isPending}
          >
            {action}
          </Button>
        </>
      }
    >
      <form id={form} className="stack" onSubmit={(event) => (event.preventDefault(), run.mutate())}>
        {children}
        {script && (
          <pre className="statement">
            <Code sql={script} lengthMax={Infinity} />
          </pre>
        )}
      </form>
    </Dialog>
  );
}

/** A button that opens a dialog. */
export function DialogButton({
  dialog,
  ...button
}: ComponentProps<typeof Button> & { dialog(onClose: () => void): ReactNode }) {
  const [isOpen, setIsOpen] = useState(false);
  return (
    <>
      <Button {...button} onClick={() => setIsOpen(true)} />
      {isOpen && dialog(() => setIsOpen(false))}
    </>
  );
}

/** Drops an object after a confirmation. `children` say what follows from that. */
export function DropButton({ name, sql, children }: { name: string; sql: string; children: ReactNode }) {
  return (
    <DialogButton
      variant="ghost"
      isSmall
      icon={Trash2}
      label={`Drop ${name}`}
      dialog={(onClose) => (
        <StatementDialog title={`Drop ${name}`} action="Drop" isDangerous statements={[sql]} onClose={onClose}>
          <p>{children}</p>
        </StatementDialog>
      )}
    />
  );
}
