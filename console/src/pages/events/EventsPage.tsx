// The Events page: what flows through streams, topics and live queries, and the consumers that act on it.

import { go, useRoute } from "../../shell/route";
import { PageHead, Segments } from "../../ui/controls";
import { Consumers, Schedules, Webhooks } from "./consumers";
import { LiveQuery, Streams, Topics } from "./feeds";

const TABS = { Streams, Topics, "Live query": LiveQuery, Consumers, Schedules, Webhooks };
const NAMES = Object.keys(TABS) as (keyof typeof TABS)[];

export default function EventsPage() {
  const asked = useRoute().params.get("tab");
  const tab = NAMES.find((name) => name === asked) ?? "Streams";
  const Tab = TABS[tab];
  return (
    <>
      <PageHead title="Events">
        <Segments label="Kind" options={NAMES} value={tab} onChange={(tab) => go("events", { tab })} />
      </PageHead>
      <Tab />
    </>
  );
}
