// A React page over a replica.

import { useObservable } from "@nodedb/browser/react";
import { StrictMode } from "react";
import { createRoot } from "react-dom/client";

function Board() {
  const rows = useObservable(tasks);
  const { connection, pending } = useObservable(replica.status);
  return (
    <button onClick={() => tasks.increment(rows[0]!, { votes: 1 })}>
      {connection} {pending}: {rows.map(({ votes }) => votes).join()}
    </button>
  );
}

createRoot(document.getElementById("root")!).render(
  <StrictMode>
    <Board />
  </StrictMode>,
);
