// Writes that a form starts, and that its Cancel button stops.

import { useMutation, type UseMutationOptions } from "@tanstack/react-query";
import { useState } from "react";
import { refresh } from "./cache";

/**
 * A mutation with `cancel`, which stops a request that is under way and then calls `onClose`. Use it wherever the user can
 * leave the form: a write that waits for a lock would otherwise happen later.
 */
export function useWrite<Output, Input = void>(
  send: (input: Input, signal: AbortSignal) => Promise<Output>,
  onClose: () => void,
  options: Pick<UseMutationOptions<Output, Error, Input>, "onSuccess">,
) {
  const [abort] = useState(() => new AbortController());
  const write = useMutation<Output, Error, Input>({
    ...options,
    mutationFn: (input) => send(input, abort.signal),
    gcTime: 0,
    // The server may have been committing already.
    onError: () => void (abort.signal.aborted && refresh()),
  });
  return { ...write, cancel: () => (abort.abort(), onClose()) };
}
