// Lets the reader sort a table with the buttons in its head. A second click reverses the order.

/**
 * @typedef {object} Column
 * @property {(item: any) => string | number | null | undefined} value Items without one come last in both directions.
 * @property {boolean} ascending The direction after the first click.
 * @property {(a: any, b: any) => number} [ties] The order of items with the same value. After that, the column `name` decides.
 */

const collator = new Intl.Collator("en", { numeric: true });

/** @param {Column["value"]} value @returns {Column} */
export const byText = value => ({ value, ascending: true });

/** @param {Column["value"]} value @returns {Column} */
export const largestFirst = value => ({ value, ascending: false });

/** @param {Column} column @param {any} a @param {any} b @returns {number} */
function compare({ value, ascending }, a, b) {
  const [x, y] = [value(a), value(b)];
  if (x == null || y == null) return Number(x == null) - Number(y == null);
  return (typeof x === "string" ? collator.compare(x, y) : x - y) * (ascending ? 1 : -1);
}

/**
 * The header that has `aria-sort` says how the table is sorted.
 * @param {HTMLElement} section
 * @param {Record<string, Column>} columns By the values of the buttons.
 * @param {() => void} changed Called after each click.
 * @returns {<T>(items: T[]) => T[]} Makes a sorted copy.
 */
export function sortable(section, columns, changed) {
  const current = () => section.querySelector("th[aria-sort]");
  const isAscending = () => current().getAttribute("aria-sort") === "ascending";
  for (const button of section.querySelectorAll("th button")) {
    button.addEventListener("click", () => {
      const ascending = current() === button.parentElement ? !isAscending() : columns[button.value].ascending;
      current().removeAttribute("aria-sort");
      button.parentElement.setAttribute("aria-sort", ascending ? "ascending" : "descending");
      changed();
    });
  }
  return items => {
    const column = { ...columns[current().firstElementChild.value], ascending: isAscending() };
    return [...items].sort((a, b) => compare(column, a, b) || column.ties?.(a, b) || compare(columns.name, a, b));
  };
}
