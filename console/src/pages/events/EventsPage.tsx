// The Events page: what flows through streams, topics and live queries, and the consumers that act on it.

import { TabbedPage } from "../../shell/TabbedPage";
import { Consumers, Schedules, Webhooks } from "./consumers";
import { LiveQuery, Streams, Topics } from "./feeds";
import { Replication } from "./replication";

const TABS = { Streams, Topics, "Live query": LiveQuery, Consumers, Schedules, Webhooks, Replication };

export default function EventsPage() {
  return <TabbedPage title="Events" tabs={TABS} />;
}
