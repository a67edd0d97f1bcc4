// Load, latency, backups and memory, from `/v1/metrics`. Rates are differences between two readings.

import { useQuery } from "@tanstack/react-query";
import { bytes, count, duration, percent } from "../../format";
import { hueAt } from "../../shell/theme";
import { Bar, Card, Figures } from "../../ui/controls";
import { List } from "../../ui/List";
import { Loaded, Note } from "../../ui/states";
import { Backups, Latency } from "./Health";
import { History } from "./History";
import { rates, read, select, total, type Reading } from "./metrics";

const [EVERY_MS, READINGS_KEPT] = [1500, 41];

export function Load() {
  const history = useQuery({
    queryKey: ["metrics"],
    queryFn: async ({ client, queryKey }): Promise<Reading[]> =>
      [...(client.getQueryData<Reading[]>(queryKey) ?? []), await read()].slice(-READINGS_KEPT),
    // The first rates need a second reading.
    refetchInterval: ({ state }) => (state.data?.length === 1 ? EVERY_MS / 3 : EVERY_MS),
    structuralSharing: false,
  });
  return (
    <Loaded query={history}>
      {(readings) => {
        const now = readings.at(-1)!;
        const rate = (name: string) =>
          readings.length > 1 ? count(rates(readings, (reading) => total(reading, name)).at(-1)!) : "–";
        const cores = select(now, "rows").map(({ labels: { core = "" }, value }) => ({
          core,
          rows: value,
          loads: rates(readings, (reading) => total(reading, "turn_seconds_sum", { core })).map((load) =>
            Math.min(1, load),
          ),
        }));
        const owners = [...new Set(select(now, "memory_bytes").map(({ labels }) => labels.owner!))].map(
          (owner, at) => ({ owner, hue: hueAt(at), size: total(now, "memory_bytes", { owner }) }),
        );
        const memory = total(now, "memory_bytes");
        return (
          <>
            {total(now, "read_only") > 0 && (
              <Note hue="red">The node is read-only after a failed write. Restart it.</Note>
            )}
            {total(now, "disk_full") > 0 && <Note hue="red">The disk is full. Writes fail until there is space.</Note>}
            <Figures
              figures={{
                "Statements per second": rate("statements_total"),
                "Rows written per second": rate("rows_written_total"),
                Sessions: count(total(now, "sessions")),
                "Oldest transaction": duration(Math.round(total(now, "oldest_transaction_seconds") * 1000)),
                "Process memory": bytes(total(now, "process_resident_bytes")),
                "Free disk": bytes(total(now, "disk_free_bytes")),
              }}
            />
            <History />
            <div className="columns">
              <Latency now={now} since={readings[0]!} />
              <Backups now={now} />
            </div>
            <div className="columns">
              <Card title="Cores">
                <List
                  label="Cores"
                  rows={cores}
                  columns={[
                    { title: "Core", cell: ({ core }) => core },
                    { title: "Rows", style: "number", cell: ({ rows }) => count(rows) },
                    {
                      title: "Load",
                      style: "number",
                      cell: ({ loads }) => (loads.length ? `${(loads.at(-1)! * 100).toFixed(1)}%` : "–"),
                    },
                    {
                      title: "Last minute",
                      style: "wide",
                      cell: ({ loads }) => (
                        <svg
                          className="sparkline"
                          viewBox={`0 0 ${READINGS_KEPT - 2} 1`}
                          preserveAspectRatio="none"
                          aria-hidden
                        >
                          <polyline
                            points={loads
                              .map((load, at) => `${READINGS_KEPT - 1 - loads.length + at},${1 - load}`)
                              .join(" ")}
                          />
                        </svg>
                      ),
                    },
                  ]}
                />
              </Card>
              <Card
                title="Memory"
                aside={`${bytes(memory)} · the buffer pool may take ${bytes(total(now, "buffer_pool_max_bytes"))}`}
              >
                <List
                  label="Memory"
                  rows={owners}
                  columns={[
                    { title: "Used for", cell: ({ owner }) => owner },
                    { title: "Size", style: "number", cell: ({ size }) => bytes(size) },
                    {
                      title: "Share",
                      style: "wide",
                      cell: ({ size, hue }) => (
                        <Bar parts={[{ hue, share: size / memory, title: percent(size / memory) }]} />
                      ),
                    },
                  ]}
                />
              </Card>
            </div>
          </>
        );
      }}
    </Loaded>
  );
}
