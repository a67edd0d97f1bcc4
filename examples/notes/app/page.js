// Elements, messages and the selected note. Texts of users are only ever added as text, never as HTML.

export const $ = (id) => document.getElementById(id);

export function element(tag, properties, ...children) {
  const node = Object.assign(document.createElement(tag), properties);
  node.append(...children);
  return node;
}

export const message = (text, onclick) =>
  element("div", { className: "message" }, element("p", {}, text), element("button", { onclick }, "Dismiss"));

export const showMessage = (text) => $("error").replaceChildren(message(text, () => $("error").replaceChildren()));

/** The message of an error, and the server's hint if there is one. */
export const describe = ({ message, hint }) => (hint ? `${message}\n${hint}` : message);

// A mistake in an imported file would otherwise leave an empty page.
addEventListener("error", (event) => showMessage(describe(event.error ?? event)));

// So the event handlers of the application need no `catch`. 08006 is a connection failure.
addEventListener("unhandledrejection", ({ reason }) =>
  showMessage(reason.code === "08006" ? "This needs a connection." : describe(reason)),
);

/** The id of the selected note, which is in the address. It is empty if there is none. */
export const selectedId = () => /^#([\da-f-]{36})$/.exec(location.hash)?.[1] ?? "";

/** Calls `start` with the id of each note that is selected. It returns a function, which is called when the selection ends. */
export function whileSelected(start) {
  let stop;
  function restart() {
    stop?.();
    stop = selectedId() ? start(selectedId()) : undefined;
  }
  addEventListener("hashchange", restart);
  restart();
}
