/** Waiting in real time. Prefer a `ManualClock` where the code accepts one. */

/** Resolves after `ms` milliseconds. */
export function sleep(ms: number): Promise<void> {
  return new Promise((resolve) => setTimeout(resolve, ms));
}

/** Options of {@linkcode until}. */
export interface UntilOptions {
  /** The goal, as it follows "Cannot". Default: the source of the probe. */
  readonly what?: string | undefined;
  /** Default: a minute, which even a busy machine does not need. */
  readonly limitMs?: number | undefined;
  /** The pause between two probes. Default 5. */
  readonly everyMs?: number | undefined;
}

/**
 * Calls `probe` until it returns neither `false` nor `undefined`, and returns
 * that result. Rejects if the probe throws or the time is up.
 */
export async function until<T>(
  probe: () => T | false | undefined | Promise<T | false | undefined>,
  { what, limitMs = 60_000, everyMs = 5 }: UntilOptions = {},
): Promise<T> {
  const deadline = performance.now() + limitMs;
  for (;;) {
    const found = await probe();
    if (found !== false && found !== undefined) return found;
    if (performance.now() > deadline) {
      throw new Error(
        `Cannot ${what ?? `satisfy ${probe}`} within ${limitMs} ms`,
      );
    }
    await sleep(everyMs);
  }
}

/** Waits until a GET of `url` succeeds. The server may not be listening yet. */
export async function untilOk(url: string): Promise<void> {
  await until(async () => {
    const response = await fetch(url).catch(() => {});
    await response?.body?.cancel();
    return response?.ok;
  }, { what: `get a successful response from ${url}`, everyMs: 50 });
}

/** Rejects if `work` takes longer than `limitMs`. */
export async function withTimeout<T>(
  work: Promise<T>,
  limitMs: number,
  what: string,
): Promise<T> {
  let timer: ReturnType<typeof setTimeout> | undefined;
  const late = new Promise<never>((_, reject) => {
    timer = setTimeout(
      () => reject(new Error(`Cannot ${what} within ${limitMs} ms`)),
      limitMs,
    );
  });
  try {
    return await Promise.race([work, late]);
  } finally {
    clearTimeout(timer);
  }
}
