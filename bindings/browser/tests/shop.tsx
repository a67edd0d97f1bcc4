// A React page with the hooks for queries.

import { useLiveQuery, useQuery } from "@nodedb/browser/react";
import { StrictMode, useState } from "react";
import { createRoot } from "react-dom/client";

function Offers({ below }: { below: string }) {
  const sql = "SELECT title FROM offers WHERE price < $1 ORDER BY price";
  const live = useLiveQuery<{ title: string }>(db, sql, [below]);
  const once = useQuery<{ title: string }>(db, sql, [below]);
  const text = ({ status, rows, error }: typeof live | typeof once) =>
    [status, ...rows.map(({ title }) => title), ...(status === "failed" ? [error!.code] : [])].join(" ");
  return (
    <>
      <p>followed: {text(live)}</p>
      <p>fetched: {text(once)}</p>
      <button onClick={once.refresh}>Refresh</button>
    </>
  );
}

function Shop() {
  const [below, setBelow] = useState("5");
  return (
    <>
      <input value={below} onChange={(event) => setBelow(event.target.value)} />
      {below && <Offers below={below} />}
    </>
  );
}

createRoot(document.getElementById("root")!).render(
  <StrictMode>
    <Shop />
  </StrictMode>,
);
