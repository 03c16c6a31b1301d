// Numbers and names as people read them.

/** What nobody knows at the moment is null. */
export const number = n => n == null ? "–" : n.toLocaleString("en");
export const counted = (n, what) => `${number(n)} ${what}${n === 1 ? "" : "s"}`;
export const nodeName = id => `n${id}`;
export const list = words => words.length < 2 ? words.join("") : `${words.slice(0, -1).join(", ")} and ${words.at(-1)}`;

export function latency(us) {
  if (!us) return "–";
  return us < 1e6 ? `${(us / 1000).toFixed(us < 1000 ? 2 : us < 1e5 ? 1 : 0)} ms` : `${(us / 1e6).toFixed(1)} s`;
}

export function size(bytes) {
  if (bytes == null) return "–";
  const step = Math.min(5, Math.floor(Math.log2(bytes || 1) / 10)), value = bytes / 1024 ** step;
  return `${value.toFixed(step && value < 100 ? 1 : 0)} ${["B", "KiB", "MiB", "GiB", "TiB", "PiB"][step]}`;
}

export function span(ms) {
  const s = Math.max(0, Math.round(ms / 1000));
  return s < 60 ? `${s} s` : s < 3600 ? `${Math.floor(s / 60)} min${s % 60 && s < 600 ? ` ${s % 60} s` : ""}`
    : s < 172800 ? `${Math.floor(s / 3600)} h` : `${Math.floor(s / 86400)} days`;
}

export const perSecond = perMinute => perMinute < 600 ? (perMinute / 60).toFixed(1) : number(Math.round(perMinute / 60));
