import { useMutation } from "@tanstack/react-query";
import { useState } from "react";
import { useStore } from "../../store";
import { Button } from "../../ui/controls";
import { Dialog } from "../../ui/Dialog";
import { TextField } from "../../ui/fields";
import { ErrorNote, Note } from "../../ui/states";
import { mayStore, type Draft } from "./draft";
import { editTab, savedQueries, saveQuery, workspace } from "./tabs";

/** Saves the draft of the active tab under a name, which the tab gets too. */
export function SaveDialog({ draft, onClose }: { draft: Draft; onClose(): void }) {
  const [text, setText] = useState(workspace.get().active.name);
  const name = text.trim();
  const exists = useStore(savedQueries).some((query) => query.name === name);
  const saving = useMutation({
    mutationFn: async () => saveQuery(name, draft),
    onSuccess: () => (editTab({ name, draft }), onClose()),
  });
  return (
    <Dialog title="Save the query" size="small" onClose={onClose}>
      {mayStore(draft) ? (
        <form className="stack" onSubmit={(event) => (event.preventDefault(), saving.mutate())}>
          <TextField
            label="Name"
            value={text}
            onChange={setText}
            hint="It is kept in this browser, with its parameters and its chart."
          />
          <ErrorNote error={saving.error} />
          <Button type="submit" variant="primary" disabled={!name}>
            {exists ? "Replace the saved query" : "Save the query"}
          </Button>
        </form>
      ) : (
        <Note hue="amber">This text is too long or may hold a credential, so the console does not store it.</Note>
      )}
    </Dialog>
  );
}
