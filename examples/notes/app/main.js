// Shows the login page, or loads the parts of the application.

import { currentUser, finishLogin, logIn } from "./login.js";
import { $, showMessage } from "./page.js";

// The worker must be active before the login, so that it sees all files of the page that follows.
await navigator.serviceWorker?.register("offline.js").then(() => navigator.serviceWorker.ready, console.warn);

await finishLogin().catch((error) => showMessage(error.message));
if (currentUser()) {
  const { replica } = await import("./database.js");
  await import("./account.js");
  await import("./list.js");
  await import("./editor.js");
  await import("./invitations.js");
  await import("./shares.js");
  await replica.unsubscribeOthers();
  $("app").hidden = false;
} else {
  $("log-in").onclick = logIn;
  $("welcome").hidden = false;
}
