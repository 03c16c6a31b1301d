// Messages from the viewleaders. Any of them can serve the page: when one dies or falls silent, the next one is asked.

const SILENCE_MAX_MS = 2500;      // a viewleader speaks at least once a second
const PAUSE_MS = 500;             // after all of them have failed

let origins = [location.origin], at = 0, failed = 0, source, watchdog, heardFrom = location.origin;

/** The viewleader that the page has last heard from. */
export const liveOrigin = () => heardFrom;

/** Where else to ask. The page's own viewleader stays the first. */
export function learnOrigins(addresses) {
  const others = addresses.map(address => `http://${address}`).filter(origin => origin !== location.origin);
  const current = origins[at];
  origins = [location.origin, ...others];
  at = Math.max(0, origins.indexOf(current));
}

/** Calls `receive` with each message, and `receiveTop` with each list of the largest and busiest partitions, from now on. */
export function connect(receive, receiveTop) {
  const next = () => {
    source.close();
    clearTimeout(watchdog);
    at = (at + 1) % origins.length;
    setTimeout(() => connect(receive, receiveTop), ++failed % origins.length ? 0 : PAUSE_MS);
  };
  const wait = () => {
    clearTimeout(watchdog);
    watchdog = setTimeout(next, SILENCE_MAX_MS);
  };
  const origin = origins[at];
  source = new EventSource(`${origin}/console/events`);
  source.onmessage = ({ data }) => {
    failed = 0;
    heardFrom = origin;
    wait();
    receive(JSON.parse(data));
  };
  source.addEventListener("top_partitions", ({ data }) => receiveTop(JSON.parse(data)));
  source.onerror = next;
  wait();
}
