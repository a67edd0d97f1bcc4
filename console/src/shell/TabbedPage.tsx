import type { ComponentType, ReactNode } from "react";
import { PageHead, Segments } from "../ui/controls";
import { go, useRoute } from "./route";

/** A page with several parts, of which the address chooses one. `children` stand beside the choice. */
export function TabbedPage({
  title,
  tabs,
  children,
}: {
  title: string;
  tabs: Record<string, ComponentType>;
  children?: ReactNode;
}) {
  const { page, params } = useRoute();
  const names = Object.keys(tabs);
  const tab = names.find((name) => name === params.get("tab")) ?? names[0]!;
  const Tab = tabs[tab]!;
  return (
    <>
      <PageHead title={title}>
        <Segments label="Part of the page" options={names} value={tab} onChange={(tab) => go(page, { tab })} />
        {children}
      </PageHead>
      <Tab />
    </>
  );
}
