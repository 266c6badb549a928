// Server-Sent Events over `fetch`: unlike EventSource it tells why a stream is refused, and how long it has been silent.

import { headersFor, noAnswer, refusalOf } from "./api.js";

/** A stream that says nothing for this long is given up; the node sends a comment each 15 s. */
const SILENCE_MS_MAX = 20_000;

const RETRY_MS_MIN = 1000;
const RETRY_MS_MAX = 15_000;

/** How much of one event is taken: a history of ten minutes is some 200 kB. */
const EVENT_LENGTH_MAX = 4_000_000;

/**
 * Reads a stream until it ends: `event` hears the name and the data of each event, `opened` that it has begun.
 * The events wait until `opened` has finished.
 *
 * Throws a `Refusal` when it is refused or breaks, an `AbortError` when `signal` ended it.
 */
export async function listen(url, { opened, event, signal, headers }) {
  const silence = new AbortController();
  let timer = setTimeout(() => silence.abort(), SILENCE_MS_MAX);
  const heard = () => {
    clearTimeout(timer);
    timer = setTimeout(() => silence.abort(), SILENCE_MS_MAX);
  };
  try {
    const response = await fetch(url, {
      headers: headersFor({ accept: "text/event-stream", ...headers }),
      signal: AbortSignal.any([signal, silence.signal]),
      redirect: "manual",
      credentials: "same-origin",
      cache: "no-store",
    });
    if (!response.ok) throw await refusalOf(response, true);
    await opened?.();
    const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
    let rest = "";
    for (;;) {
      const { value, done } = await reader.read();
      if (done) return;
      heard();
      rest += value;
      if (rest.length > EVENT_LENGTH_MAX) throw new Error("an event is too long");
      const blocks = rest.split(/\r?\n\r?\n/);
      rest = blocks.pop();
      for (const block of blocks) dispatch(block, event);
    }
  } catch (error) {
    if (signal.aborted || (error.code !== undefined && error.status !== undefined)) throw error;
    throw noAnswer(silence.signal.aborted ? new DOMException("silence", "TimeoutError") : error, true);
  } finally {
    clearTimeout(timer);
    // The connection is still open if a handler has thrown.
    silence.abort();
  }
}

function dispatch(block, event) {
  let name = "message";
  const data = [];
  for (const line of block.split(/\r?\n/)) {
    if (line.startsWith("event:")) name = line.slice(6).trim();
    else if (line.startsWith("data:")) data.push(line.slice(5).replace(/^ /, ""));
  }
  if (data.length > 0) event(name, JSON.parse(data.join("\n")));
}

/**
 * Reads a stream until `signal` ends it, and opens it again after each end, at the address that `url` gives then. A hidden
 * page does not listen. `refused` hears of a refusal that would come again, and returns whether to try once more.
 */
export async function follow(url, { opened, event, refused, signal }) {
  let [delay, listening] = [RETRY_MS_MIN, null];
  let wake = () => {};
  document.addEventListener("visibilitychange", () => (document.hidden ? listening?.abort() : wake()), {
    signal,
  });
  signal.addEventListener("abort", () => wake());
  const handlers = {
    opened() {
      delay = RETRY_MS_MIN;
      opened?.();
    },
    event: (name, data) => event(name, data, () => listening.abort()),
  };
  while (!signal.aborted) {
    listening = new AbortController();
    try {
      if (!document.hidden)
        await listen(url(), { ...handlers, signal: AbortSignal.any([signal, listening.signal]) });
    } catch (refusal) {
      if (refusal.status >= 400 && refusal.status < 500 && refusal.status !== 429 && !refused?.(refusal))
        return;
    }
    await new Promise((resolve) => {
      wake = resolve;
      if (!document.hidden) setTimeout(resolve, delay);
    });
    delay = Math.min(delay * 2, RETRY_MS_MAX);
  }
}
