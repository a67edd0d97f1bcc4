// A table of any size. Only the rows and columns in view are in the DOM. It is one tab stop; the arrow keys move inside.

import { useVirtualizer } from "@tanstack/react-virtual";
import { ArrowDown, ArrowUp } from "lucide-react";
import {
  memo,
  useEffect,
  useId,
  useMemo,
  useRef,
  useState,
  type KeyboardEvent,
  type PointerEvent,
  type ReactNode,
} from "react";
import type { Value } from "../api/json";
import type { Column, Rows } from "../api/query";
import { count, cut } from "../format";
import { kindOf, valueSummary, valueText, type Kind } from "../sql/values";
import { CopyButton } from "./controls";
import { Dialog } from "./Dialog";
import "./grid.css";

const ROW_HEIGHT = 30;
const HEAD_HEIGHT = 44;
const CHARACTER_WIDTH = 7.25;
const [WIDTH_MIN, WIDTH_MAX] = [72, 380];

export interface Sort {
  column: number;
  isDescending: boolean;
}

interface Props extends Rows {
  label: string;
  sort?: Sort;
  /** Makes the headers sort: ascending, descending, and not at all. */
  onSort?(sort: Sort | undefined): void;
  /** Enter or a double click. By default a dialog shows the row's whole values. */
  onOpen?(row: number): void;
  /** The editor that a double click or F2 lays over a cell. A cell without one opens its row. */
  editorOf?(row: number, column: number, onClose: () => void): ReactNode;
  onSelect?(row: number): void;
  /** The number of the first row. */
  first?: number;
  /** Rows to draw attention to. */
  changed?: Set<Value[]>;
}

function naturalWidth({ name, type }: Column, values: (Value | undefined)[]): number {
  const lengths = values.map((value) => valueSummary(value, kindOf(type)).length);
  const characters = Math.max(name.length + 3, Math.min(type.length, 18) * 0.85, ...lengths);
  return Math.ceil(Math.min(WIDTH_MAX, Math.max(WIDTH_MIN, characters * CHARACTER_WIDTH + 26)));
}

export function Grid({ label, columns, rows, sort, onSort, onOpen, onSelect, editorOf, first = 1, changed }: Props) {
  const id = useId();
  const scroller = useRef<HTMLDivElement>(null);
  // Row -1 is the header.
  const [active, setActive] = useState<{ row: number; column: number }>();
  const [opened, setOpened] = useState<Value[]>();
  const [edited, setEdited] = useState<typeof active>();
  const [resized, setResized] = useState<Record<number, number>>({});
  const kinds = useMemo(() => columns.map(({ type }) => kindOf(type)), [columns]);
  const natural = useMemo(
    () =>
      columns.map((column, at) =>
        naturalWidth(
          column,
          rows.slice(0, 60).map((row) => row[at]),
        ),
      ),
    [columns, rows],
  );
  const gutter = Math.ceil(count(first + rows.length).length * CHARACTER_WIDTH + 26);

  const getScrollElement = () => scroller.current;
  const down = useVirtualizer({
    count: rows.length,
    getScrollElement,
    estimateSize: () => ROW_HEIGHT,
    overscan: 6,
    paddingStart: HEAD_HEIGHT,
    scrollPaddingStart: HEAD_HEIGHT,
  });
  const across = useVirtualizer({
    horizontal: true,
    count: columns.length,
    getScrollElement,
    estimateSize: (at) => resized[at] ?? natural[at]!,
    overscan: 2,
    paddingStart: gutter,
    scrollPaddingStart: gutter,
  });
  useEffect(() => across.measure(), [across, natural, resized]);
  const shownColumns = across.getVirtualItems();
  const shownRows = down.getVirtualItems();

  const open = (row: number) => (onOpen ? onOpen(row) : setOpened(rows[row]));
  const stopEditing = () => (setEdited(undefined), scroller.current?.focus());
  const editorAt = (row: number, column: number) =>
    rows[row] && columns[column] && editorOf?.(row, column, stopEditing);
  const edit = (row: number, column: number) => (editorAt(row, column) ? setEdited({ row, column }) : open(row));
  const columnOf = (cell: EventTarget) => Number((cell as HTMLElement).ariaColIndex) - 2;
  const sortBy = (column: number) =>
    !edited &&
    onSort?.(
      sort?.column !== column
        ? { column, isDescending: false }
        : sort.isDescending
          ? undefined
          : { column, isDescending: true },
    );

  function activate(row: number, column: number) {
    row = Math.max(-1, Math.min(rows.length - 1, row));
    column = Math.max(0, Math.min(columns.length - 1, column));
    setActive({ row, column });
    setEdited(undefined);
    if (row >= 0) onSelect?.(row);
    return { row, column };
  }

  function onKeyDown(event: KeyboardEvent) {
    if (event.target !== event.currentTarget) return;
    const { row, column } = active ?? { row: -1, column: 0 };
    const isControl = event.ctrlKey || event.metaKey;
    const page = Math.floor(scroller.current!.clientHeight / ROW_HEIGHT) - 2;
    const targets: Record<string, [number, number]> = {
      ArrowDown: [row + 1, column],
      ArrowUp: [row - 1, column],
      ArrowLeft: [row, column - 1],
      ArrowRight: [row, column + 1],
      PageDown: [row + page, column],
      PageUp: [row - page, column],
      Home: isControl ? [0, column] : [row, 0],
      End: isControl ? [rows.length, column] : [row, columns.length],
    };
    const target = targets[event.key];
    if (target) {
      const next = activate(...target);
      down.scrollToIndex(Math.max(0, next.row));
      across.scrollToIndex(next.column);
    } else if (event.key === "Enter" && active) {
      if (row < 0) sortBy(column);
      else if (rows[row]) open(row);
    } else if (event.key === "F2" && rows[row]) edit(row, column);
    else if (event.key === "c" && isControl && rows[row])
      void navigator.clipboard?.writeText(valueText(rows[row][column], kinds[column]));
    else return;
    event.preventDefault();
  }

  function resize(event: PointerEvent<HTMLElement>, column: number, width: number) {
    const [handle, start] = [event.currentTarget, event.clientX];
    handle.setPointerCapture(event.pointerId);
    handle.onpointermove = ({ clientX }) =>
      setResized((old) => ({ ...old, [column]: Math.max(WIDTH_MIN, width + clientX - start) }));
    handle.onlostpointercapture = () => (handle.onpointermove = null);
  }

  const isActiveShown =
    active &&
    shownColumns.some(({ index }) => index === active.column) &&
    (active.row < 0 || shownRows.some(({ index }) => index === active.row));
  return (
    <>
      <div
        ref={scroller}
        className="grid"
        role="grid"
        tabIndex={0}
        aria-label={label}
        aria-rowcount={rows.length + 1}
        aria-colcount={columns.length + 1}
        aria-activedescendant={isActiveShown ? id : undefined}
        onKeyDown={onKeyDown}
      >
        <div role="rowgroup" style={{ height: down.getTotalSize(), width: across.getTotalSize() }}>
          <div role="row" className="grid-head" aria-rowindex={1} style={{ height: HEAD_HEIGHT }}>
            <div role="columnheader" className="grid-number" aria-colindex={1} style={{ width: gutter }}>
              <span className="for-readers">Row</span>
            </div>
            {shownColumns.map(({ index, start, size }) => {
              const { name, type } = columns[index]!;
              const order = sort?.column !== index ? undefined : sort.isDescending ? "descending" : "ascending";
              const isActive = active?.row === -1 && active.column === index;
              return (
                <div
                  key={index}
                  role="columnheader"
                  id={isActive ? id : undefined}
                  aria-colindex={index + 2}
                  aria-sort={order}
                  title={`${name} ${type}`}
                  className={`grid-cell ${kinds[index]}`}
                  data-active={isActive || undefined}
                  data-sortable={onSort && true}
                  style={{ left: start, width: size }}
                  onClick={() => sortBy(index)}
                >
                  <b>
                    <span className="ellipsis">{name}</span>
                    {order && (sort!.isDescending ? <ArrowDown /> : <ArrowUp />)}
                  </b>
                  <small className="ellipsis">{type}</small>
                  <i
                    onPointerDown={(event) => resize(event, index, size)}
                    onClick={(event) => event.stopPropagation()}
                  />
                </div>
              );
            })}
          </div>
          {shownRows.map(({ index: row, start }) => (
            <div
              key={row}
              role="row"
              className="grid-row"
              aria-rowindex={row + 2}
              aria-selected={active?.row === row}
              data-changed={changed?.has(rows[row]!) || undefined}
              style={{ top: start, height: ROW_HEIGHT }}
              onDoubleClick={(event) => edit(row, columnOf(event.target))}
              onClick={(event) => activate(row, columnOf(event.target))}
            >
              <div role="rowheader" className="grid-number" aria-colindex={1} style={{ width: gutter }}>
                {count(first + row)}
              </div>
              {shownColumns.map(({ index, start, size }) => (
                <Cell
                  key={index}
                  value={rows[row]![index]}
                  kind={kinds[index]!}
                  column={index}
                  left={start}
                  width={size}
                  activeId={active?.row === row && active.column === index ? id : undefined}
                />
              ))}
            </div>
          ))}
          {edited && (
            <div
              role="row"
              className="grid-editor"
              style={{
                top: HEAD_HEIGHT + edited.row * ROW_HEIGHT,
                left: across.measurementsCache[edited.column]?.start,
                width: across.measurementsCache[edited.column]?.size,
              }}
            >
              <div role="gridcell">{editorAt(edited.row, edited.column)}</div>
            </div>
          )}
        </div>
      </div>
      {opened && <RowDialog columns={columns} row={opened} onClose={() => setOpened(undefined)} />}
    </>
  );
}

interface CellProps {
  value: Value | undefined;
  kind: Kind;
  column: number;
  left: number;
  width: number;
  activeId?: string;
}

const Cell = memo(({ value, kind, column, left, width, activeId }: CellProps) => (
  <div
    role="gridcell"
    id={activeId}
    aria-colindex={column + 2}
    className={`grid-cell ${kind}`}
    data-null={value === null || undefined}
    data-active={activeId && true}
    style={{ left, width }}
  >
    {valueSummary(value, kind)}
  </div>
));

const SHOWN_CHARACTERS_MAX = 100_000;

function RowDialog({ columns, row, onClose }: { columns: Column[]; row: Value[]; onClose(): void }) {
  return (
    <Dialog title="Row" onClose={onClose}>
      <dl className="properties">
        {columns.map(({ name, type }, at) => {
          const text = valueText(row[at], kindOf(type), 2);
          return (
            <div key={at}>
              <dt className="row">
                <b>{name}</b> {type}
                <span className="push">
                  <CopyButton text={() => text}>Copy</CopyButton>
                </span>
              </dt>
              <dd>
                <pre className={row[at] === null ? "muted" : undefined}>{cut(text, SHOWN_CHARACTERS_MAX)}</pre>
              </dd>
            </div>
          );
        })}
      </dl>
    </Dialog>
  );
}
