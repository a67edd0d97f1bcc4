// The user's name, the state of the sync, and the logout.

import { db, replica, user } from "./database.js";
import { currentUser, logOut } from "./login.js";
import { $, describe, message } from "./page.js";
import { deleteReplica } from "./sdk/index.js";

const STATES = { connecting: "Connecting", online: "Synced", offline: "Offline", failed: "Cannot sync" };

$("user").textContent = user;

replica.status.subscribe(({ connection, error, pending, refused }) => {
  const state = STATES[connection] ?? "";
  $("connection").textContent = !pending ? state : connection === "online" ? "Saving" : `${state}, saved here`;
  $("connection").className = connection;
  $("sync-error").textContent = connection === "failed" ? describe(error) : "";
  $("refusals").replaceChildren(...[...Map.groupBy(refused, ({ key }) => key.id).values()].map(refusalMessage));
});

/** Tells that the server has refused changes of a note, for example because it is no longer shared. The text can be copied. */
function refusalMessage(refusals) {
  const { title, body } = Object.assign({}, ...refusals.map(({ set }) => set));
  const lines = [`Your change was not saved: ${refusals[0].message}`, title, body];
  return message(lines.filter(Boolean).join("\n\n"), () => refusals.forEach((refusal) => replica.dismiss(refusal)));
}

$("log-out").onclick = async () => {
  if (replica.status.current.pending > 0 && !confirm("Some changes are not synced yet. Discard them?")) return;
  await deleteReplica(db, user);
  logOut();
};

// Another tab has logged out, or in as somebody else.
addEventListener("storage", () => currentUser() !== user && location.reload());
