import type { ComponentProps, ReactNode } from "react";
import { useRecords, type Statement } from "../api/query";
import { Card } from "./controls";
import { List } from "./List";
import { Loaded } from "./states";

type Props<T> = Omit<ComponentProps<typeof List<T>>, "label" | "rows"> & {
  title: string;
  aside?: ReactNode;
  statement: Statement;
  everyMs?: number;
};

/** A card that lists the rows of a statement, read again every `everyMs`. */
export function RecordsCard<T>({ title, aside, statement, everyMs, ...list }: Props<T>) {
  return (
    <Card title={title} aside={aside}>
      <Loaded query={useRecords<T>(statement, everyMs)}>
        {(rows) => <List label={title} rows={rows} {...list} />}
      </Loaded>
    </Card>
  );
}
