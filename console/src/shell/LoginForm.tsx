import { useMutation } from "@tanstack/react-query";
import { useState, type FormEvent } from "react";
import { logIn } from "../api/session";
import { Button, Segments } from "../ui/controls";
import { ErrorNote } from "../ui/states";

export function LoginForm() {
  const [method, setMethod] = useState<"Password" | "Token">("Password");
  const login = useMutation({ mutationFn: logIn });

  function submit(event: FormEvent<HTMLFormElement>) {
    event.preventDefault();
    const form = new FormData(event.currentTarget);
    const field = (name: string) => String(form.get(name));
    login.mutate(
      method === "Token"
        ? { token: field("token").trim() }
        : { user: field("user"), password: field("password") || undefined },
    );
  }

  return (
    <form className="stack" onSubmit={submit}>
      <Segments label="Log in with" options={["Password", "Token"]} value={method} onChange={setMethod} />
      {method === "Token" ? (
        <label className="field">
          Access token
          <input name="token" type="password" placeholder="ndbt_…" autoComplete="off" required />
        </label>
      ) : (
        <>
          <label className="field">
            User
            <input name="user" autoComplete="username" autoCapitalize="none" required autoFocus />
          </label>
          <label className="field">
            Password
            <input name="password" type="password" autoComplete="current-password" />
          </label>
        </>
      )}
      <ErrorNote error={login.error} />
      <Button type="submit" variant="primary" isBusy={login.isPending || login.isSuccess}>
        Log in
      </Button>
    </form>
  );
}
