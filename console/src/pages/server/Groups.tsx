// The Raft groups of a cluster, and the group of each database. A cluster of one group shows neither.

import { useRecords } from "../../api/query";
import { useSession } from "../../api/session";
import { count } from "../../format";
import { Badge, Card } from "../../ui/controls";
import { List } from "../../ui/List";
import { RecordsCard } from "../../ui/RecordsCard";

const EVERY_MS = 5000;

interface Group {
  id: number;
  leader: string | null;
  nodes: number;
  databases: number;
  problem: string | null;
}

const address = (text: string | null) => (text ? <code>{text}</code> : "–");

export function Groups() {
  const own = useSession().raft_group;
  const groups = useRecords<Group>({ sql: "SELECT * FROM ndb_groups ORDER BY id" }, EVERY_MS).data ?? [];
  if (groups.length < 2) return null;
  return (
    <>
      <Card title="Raft groups" aside={own !== undefined && `the other cards show group ${own}`}>
        <List
          label="Raft groups"
          rows={groups}
          columns={[
            { title: "Group", cell: ({ id }) => String(id) },
            { title: "Leader", cell: ({ leader }) => address(leader) },
            { title: "Nodes", style: "number", cell: ({ nodes }) => count(nodes) },
            { title: "Databases", style: "number", cell: ({ databases }) => count(databases) },
            {
              title: "Health",
              cell: ({ problem }) => <Badge hue={problem ? "red" : "green"}>{problem ?? "healthy"}</Badge>,
            },
          ]}
        />
      </Card>
      <RecordsCard<{ name: string; raft_group: number; leader: string | null; state: string }>
        everyMs={EVERY_MS}
        title="Databases by group"
        statement={{ sql: "SELECT name, raft_group, leader, state FROM ndb_databases ORDER BY raft_group, name" }}
        columns={[
          { title: "Database", cell: ({ name }) => name },
          { title: "Group", cell: ({ raft_group }) => String(raft_group) },
          { title: "Leader", cell: ({ leader }) => address(leader) },
          { title: "State", cell: ({ state }) => <Badge hue={state === "open" ? "green" : "amber"}>{state}</Badge> },
        ]}
      />
    </>
  );
}
