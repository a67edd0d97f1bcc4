import type { FormEvent } from "react";
import type { Identity } from "../../api/identity";
import { parseJson, toJson } from "../../api/json";
import { Button } from "../../ui/controls";
import { Dialog } from "../../ui/Dialog";
import { CheckField, CodeField, SelectField, TextField, useForm } from "../../ui/fields";
import { Note } from "../../ui/states";
import { useOrdinaryRoles } from "./useRoles";

function parseClaims(text = ""): { sub?: string } | undefined {
  try {
    return /^\s*(\{|$)/.test(text) ? parseJson(text.trim() || "{}") : undefined;
  } catch {
    return undefined;
  }
}

/** Chooses the user as whom a tab runs. */
export function RunAsDialog({
  first,
  onChoose,
  onClose,
}: {
  first?: Identity;
  onChoose(identity: Identity): void;
  onClose(): void;
}) {
  const roles = useOrdinaryRoles();
  const { sub = "", ...others } = parseClaims(first?.claims) ?? {};
  const [form, bind] = useForm({
    role: first?.role ?? "",
    isEndUser: !!first?.claims,
    sub: String(sub),
    others: Object.keys(others).length ? toJson(others) : "",
  });
  const role = roles.find(({ name }) => name === form.role) ?? roles[0];
  const isEndUser = form.isEndUser || !role?.LOGIN;
  const claims = parseClaims(form.others);

  function submit(event: FormEvent) {
    event.preventDefault();
    onClose();
    onChoose({
      role: role!.name,
      claims: isEndUser ? toJson({ ...claims, ...(form.sub && { sub: form.sub }) }) : undefined,
    });
  }

  return (
    <Dialog title="Run as another user" size="small" onClose={onClose}>
      {role ? (
        <form className="stack" onSubmit={submit}>
          <SelectField label="Role" options={roles.map(({ name }) => name)} {...bind("role")} value={role.name} />
          {role.LOGIN && <CheckField label="As an end user, in a restricted session" {...bind("isEndUser")} />}
          {isEndUser && (
            <>
              <TextField
                label="Subject"
                hint="The end user, as auth.uid() returns it. The session is restricted."
                {...bind("sub")}
              />
              <CodeField label="Other claims" placeholder='{"email": "ada@example.com"}' {...bind("others")} />
              {!claims && <Note hue="amber">The claims must be a JSON object.</Note>}
            </>
          )}
          <p className="muted">
            The tab gets this user's privileges and policies, and none of yours. Its writes are real, unless they stand
            between BEGIN and ROLLBACK.
          </p>
          <Button type="submit" variant="primary" disabled={isEndUser && !claims}>
            Use this user
          </Button>
        </form>
      ) : (
        <p className="muted">This needs a role that is not a superuser. The Access page creates one.</p>
      )}
    </Dialog>
  );
}
