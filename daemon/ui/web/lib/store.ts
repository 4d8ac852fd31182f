// A value outside the component tree that components can subscribe to.

import { useLayoutEffect, useState } from "preact/hooks";

export class Store<T> {
  #value: T;
  readonly #listeners = new Set<(value: T) => void>();

  constructor(value: T) {
    this.#value = value;
  }

  get value(): T {
    return this.#value;
  }

  set(value: T): void {
    if (Object.is(value, this.#value)) return;
    this.#value = value;
    for (const listener of [...this.#listeners]) listener(value);
  }

  subscribe(listener: (value: T) => void): () => void {
    this.#listeners.add(listener);
    return () => this.#listeners.delete(listener);
  }
}

export function useStore<T>(store: Store<T>): T {
  const [, setValue] = useState(store.value);
  useLayoutEffect(() => {
    setValue(store.value);
    return store.subscribe(setValue);
  }, [store]);
  return store.value;
}

/** A string that is persisted in localStorage and shared between tabs. Where storage is blocked, it lasts until the tab closes. */
export function persistentStore(key: string): Store<string> {
  const store = new Store("");
  try {
    store.set(localStorage.getItem(key) ?? "");
  } catch {
    return store;
  }
  store.subscribe((value) => (value ? localStorage.setItem(key, value) : localStorage.removeItem(key)));
  addEventListener("storage", (event) => {
    if (event.key === key) store.set(event.newValue ?? "");
  });
  return store;
}

/** The time in milliseconds, updated every few seconds so that relative times stay right. */
export const clock = new Store(Date.now());
setInterval(() => clock.set(Date.now()), 5000);

/** Resolves after a time, or as soon as the signal aborts. */
export function sleep(milliseconds: number, signal: AbortSignal): Promise<void> {
  return new Promise((resolve) => {
    const done = () => {
      clearTimeout(timer);
      signal.removeEventListener("abort", done);
      resolve();
    };
    const timer = setTimeout(done, signal.aborted ? 0 : milliseconds);
    signal.addEventListener("abort", done);
  });
}
