// Importing a file: upload it, look at the types that the server has found, and import it.

import { Failure, failureOf, request, requestJson, sessionHeaders, UNREACHABLE } from "./http";
import type { Column } from "./query";

export interface Upload {
  id: string;
  name: string;
  format: string;
  bytes: number;
  row_count: number;
  /** A suggested name. */
  table: string;
  columns: Column[];
  /** The first rows. */
  rows: (string | null)[][];
  rows_imported?: number;
}

export interface ImportOptions {
  table: string;
  schema?: string;
  create: boolean;
  columns?: { source: number; name: string; type?: string }[];
  primary_key?: string[];
}

/** How a text file writes its values. */
export interface Notation {
  /** The fields that mean NULL, besides an empty one. */
  nulls: string[];
  /** Such as `DD/MM/YYYY`. Without it, dates are as in ISO 8601. */
  dates?: string;
}

/** `onProgress` gets the share that was sent, from 0 to 1. Only `XMLHttpRequest` reports it. */
export function upload(
  file: File,
  { nulls, dates }: Notation,
  onProgress: (share: number) => void,
  signal: AbortSignal,
): Promise<Upload> {
  return new Promise((resolve, reject) => {
    const xhr = new XMLHttpRequest();
    const options = new URLSearchParams({ name: file.name, ...(dates && { date_format: dates }) });
    for (const text of nulls) options.append("null", text);
    xhr.open("POST", `/v1/uploads?${options}`);
    const headers = { ...sessionHeaders(), "Content-Type": "application/octet-stream" };
    Object.entries(headers).forEach(([name, value]) => xhr.setRequestHeader(name, value));
    xhr.upload.onprogress = (event) => onProgress(event.loaded / (event.total || 1));
    xhr.onerror = () => reject(new Failure(UNREACHABLE));
    xhr.onload = () =>
      xhr.status === 201 ? resolve(JSON.parse(xhr.responseText)) : reject(failureOf(xhr.status, xhr.responseText));
    signal.addEventListener("abort", () => xhr.abort());
    xhr.send(file);
  });
}

export const importUpload = (id: string, options: ImportOptions, signal: AbortSignal) =>
  requestJson<{ schema: string; table: string; rows: number }>(`/v1/uploads/${id}/import`, {
    json: options,
    signal,
  });

export const fetchUpload = (id: string) => requestJson<Upload>(`/v1/uploads/${id}`);

/** An upload expires by itself, so a failure means nothing. */
export const discardUpload = (id: string) => request(`/v1/uploads/${id}`, { method: "DELETE" }).catch(() => {});
