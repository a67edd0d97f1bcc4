import { LoaderCircle, Plus, UserRound, X } from "lucide-react";
import { useEffect, useRef, useState } from "react";
import { useSession } from "../../api/session";
import { useStore } from "../../store";
import { Button } from "../../ui/controls";
import { remember } from "./draft";
import { runs } from "./run";
import { closeTab, editTab, EMPTY, openTab, selectTab, workspace, type Tab } from "./tabs";

/** The tabs of the editor. A double click or F2 renames one. The text of a closed tab goes into the history. */
export function TabBar() {
  const session = useSession();
  const [{ tabs, active }, running] = [useStore(workspace), useStore(runs)];
  const [isRenaming, setIsRenaming] = useState(false);
  const shown = useRef<HTMLDivElement>(null);
  useEffect(() => void shown.current?.scrollIntoView({ block: "nearest", inline: "nearest" }), [active.id]);

  function close({ id, name, draft }: Tab) {
    if (draft?.sql.trim()) remember(session, draft, `closed tab ${name}`);
    closeTab(id);
  }

  return (
    <nav className="tabs" aria-label="Tabs">
      {tabs.map((tab) => (
        <div key={tab.id} ref={tab === active ? shown : undefined} data-active={tab === active || undefined}>
          {isRenaming && tab === active ? (
            <input
              aria-label="Name of the tab"
              autoFocus
              defaultValue={tab.name}
              onFocus={({ target }) => target.select()}
              onBlur={({ target }) => (editTab({ name: target.value.trim() || tab.name }), setIsRenaming(false))}
              onKeyDown={({ key, currentTarget }) => {
                if (key === "Escape") currentTarget.value = tab.name;
                if (key === "Escape" || key === "Enter") currentTarget.blur();
              }}
            />
          ) : (
            <button
              aria-current={tab === active}
              title="Double-click to rename"
              onClick={() => selectTab(tab.id)}
              onDoubleClick={() => setIsRenaming(true)}
              onKeyDown={({ key }) => key === "F2" && (selectTab(tab.id), setIsRenaming(true))}
            >
              {running[tab.id]?.state === "running" ? (
                <LoaderCircle className="spin" />
              ) : (
                tab.draft?.runAs && <UserRound />
              )}
              <span className="ellipsis">{tab.name}</span>
            </button>
          )}
          <Button variant="ghost" isSmall icon={X} label={`Close ${tab.name}`} onClick={() => close(tab)} />
        </div>
      ))}
      <Button variant="ghost" icon={Plus} label="New tab" onClick={() => openTab(EMPTY)} />
    </nav>
  );
}
