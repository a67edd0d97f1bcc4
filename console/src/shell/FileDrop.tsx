// A file that is dropped on any page opens the import dialog.

import { FileUp } from "lucide-react";
import { lazy, Suspense, useEffect, useState } from "react";
import { Store, useStore } from "../store";

const ImportDialog = lazy(() => import("../pages/data/ImportDialog"));

const fileToImport = new Store<File | null>(null);

/** Opens the browser's file chooser, as the keyboard's way to the same dialog. */
export function chooseFile() {
  const input = Object.assign(document.createElement("input"), { type: "file" });
  input.accept = ".csv,.tsv,.txt,.ndjson,.jsonl,.json,.parquet,.gz,.zst";
  input.onchange = () => fileToImport.set(input.files?.[0] ?? null);
  input.click();
}

export function FileDrop() {
  const file = useStore(fileToImport);
  const [isOver, setIsOver] = useState(false);
  useEffect(() => {
    const abort = new AbortController();
    const on = (name: "dragover" | "dragleave" | "drop", handle: (event: DragEvent) => void) => {
      const listener = (event: DragEvent) => {
        if (!event.dataTransfer?.types.includes("Files")) return;
        // Otherwise the browser would open the file, or the editor would paste it.
        event.preventDefault();
        event.stopPropagation();
        if (!fileToImport.get()) handle(event);
      };
      addEventListener(name, listener, { capture: true, signal: abort.signal });
    };
    on("dragover", () => setIsOver(true));
    on("dragleave", (event) => event.relatedTarget ?? setIsOver(false));
    on("drop", (event) => {
      setIsOver(false);
      fileToImport.set(event.dataTransfer!.files[0] ?? null);
    });
    return () => abort.abort();
  }, []);
  return (
    <>
      {isOver && (
        <div className="drop">
          <FileUp />
          <b>Drop the file to import it</b>
          CSV, TSV, JSON or Parquet
        </div>
      )}
      <Suspense>{file && <ImportDialog file={file} onClose={() => fileToImport.set(null)} />}</Suspense>
    </>
  );
}
