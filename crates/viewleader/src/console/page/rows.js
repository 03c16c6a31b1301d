// Changes the page's elements without replacing them, so that focus and selections stay. Names of locks, clients and zones
// are users' text: it is only ever set as text, never as markup.

export const $ = id => document.getElementById(id);

export function put(element, text = "") {
  if (element.textContent !== String(text)) element.textContent = text;
}

/** As `put`, but shows what stands between backticks as code. */
export function putWithCode(element, text = "") {
  if (element.dataset.text === text) return;
  element.dataset.text = text;
  const code = words => Object.assign(document.createElement("code"), { textContent: words });
  element.replaceChildren(...text.split(/`([^`]+)`/).map((part, i) => i % 2 ? code(part) : part));
}

/** As `put`, for a command that may take several lines. They break at spaces and commas, and not at the hyphens of a flag. */
export function putCommand(element, text = "") {
  if (element.textContent === text) return;
  const word = letters => Object.assign(document.createElement("span"), { textContent: letters });
  element.replaceChildren(...text.split(/( +)|(?<=,)/).filter(Boolean).map(part => part[0] === " " ? part : word(part)));
}

/** One child of `#id` for each item, made from the template `#id-row`. `update` returns texts for the fields (data-f). */
export function rows(id, items, key, update) {
  const parent = $(id), before = new Map([...parent.children].map(row => [row.dataset.key, row]));
  items.forEach((item, i) => {
    const name = String(key(item)), row = before.get(name) || $(`${id}-row`).content.firstElementChild.cloneNode(true);
    before.delete(name);
    row.dataset.key = name;
    if (parent.children[i] !== row) parent.insertBefore(row, parent.children[i] || null);
    for (const [field, text] of Object.entries(update(item, row)))
      put(row.dataset.f === field ? row : row.querySelector(`[data-f=${field}]`), text);
  });
  before.forEach(row => row.remove());
}
