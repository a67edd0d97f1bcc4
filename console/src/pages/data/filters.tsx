// The filters of the Data page: their form, their place in the address, and their SQL.

import { useState, type FormEvent } from "react";
import { columnAsText, type Table } from "../../api/catalog";
import type { Column } from "../../api/query";
import { containing, quoteName, type Parameters } from "../../sql/text";
import { kindOf } from "../../sql/values";
import { Button, Chip } from "../../ui/controls";

const OPERATORS = ["contains", "=", "<>", "<", "<=", ">", ">=", "IS NULL", "IS NOT NULL"];

export type Filter = [column: string, operator: string, value: string];

/** Checks filters that come from an address, because an operator becomes part of a statement. */
export const areFilters = (value: unknown): value is Filter[] =>
  Array.isArray(value) &&
  value.every(
    (filter) =>
      Array.isArray(filter) &&
      filter.length === 3 &&
      filter.every((part) => typeof part === "string") &&
      OPERATORS.includes(filter[1]!),
  );

const takesValue = (operator: string) => !operator.startsWith("IS");

export const conditionOf = (table: Table, [column, operator, value]: Filter, { add }: Parameters) =>
  operator === "contains"
    ? `${columnAsText(table, column)} ILIKE ${add(containing(value))}`
    : `${quoteName(column)} ${operator}${takesValue(operator) ? ` ${add(value)}` : ""}`;

const usualOperator = (type = "") =>
  kindOf(type) === "time" ? ">=" : ["number", "boolean"].includes(kindOf(type)) || type === "uuid" ? "=" : "contains";

export function FilterForm({
  columns,
  filters,
  onChange,
}: {
  columns: Column[];
  filters: Filter[];
  onChange(filters: Filter[]): void;
}) {
  const blank = (column?: Column): Filter => [column?.name ?? "", usualOperator(column?.type), ""];
  const [[column, operator, value], setNext] = useState(
    blank(columns.find(({ type }) => /^(text$|character)/.test(type)) ?? columns[0]),
  );

  function submit(event: FormEvent) {
    event.preventDefault();
    onChange([...filters, [column, operator, takesValue(operator) ? value : ""]]);
    setNext([column, operator, ""]);
  }

  return (
    <form className="toolbar filter" onSubmit={submit}>
      <select
        aria-label="Column"
        value={column}
        onChange={({ target }) => setNext(blank(columns[target.selectedIndex]))}
      >
        {columns.map(({ name }) => (
          <option key={name} value={name}>
            {name}
          </option>
        ))}
      </select>
      <select
        aria-label="Comparison"
        value={operator}
        onChange={({ target }) => setNext([column, target.value, value])}
      >
        {OPERATORS.map((operator) => (
          <option key={operator}>{operator}</option>
        ))}
      </select>
      <input
        aria-label="Value"
        placeholder="Value"
        disabled={!takesValue(operator)}
        value={value}
        onChange={({ target }) => setNext([column, operator, target.value])}
      />
      <Button type="submit">Filter</Button>
      {filters.map((filter, at) => (
        <Chip key={at} text={filter.join(" ")} onRemove={() => onChange(filters.toSpliced(at, 1))} />
      ))}
    </form>
  );
}
