// What the pages can do without: local time, tables that sort, and a refresh unless the reader is doing something.
const REFRESH_MS = 2000;
const REFRESH_OUTPUT_MS = 1000;
const LOCAL = new Intl.DateTimeFormat(undefined, { dateStyle: "medium", timeStyle: "long" });
const COLUMNS_ON_PHONE = 3;
const TODAY = new Intl.DateTimeFormat(undefined, { timeStyle: "long" });
const UNITS = { ms: 1e-3, s: 1, m: 60, h: 3600, day: 86400, days: 86400, KiB: 2 ** 10, MiB: 2 ** 20, GiB: 2 ** 30, TiB: 2 ** 40 };
// The chosen column and direction of each table, by its headings.
const orders = new Map();

// A number for cells such as "1,200", "2m 5s" and "1.5 GiB", and otherwise the text.
function key(cell) {
  const [time, text] = [cell.querySelector("time[datetime]"), (cell.querySelector(":scope > svg + span") ?? cell).textContent.trim().replace(" so far", "")];
  if (time) return Date.parse(time.dateTime);
  if (!/^\d[\d,.]* ?(%|[a-z]{1,4}|\wiB|B)?( \d+[a-z]+)?$/.test(text)) return text;
  const parts = [...text.replaceAll(",", "").matchAll(/([\d.]+) ?([a-zA-Z]*)/g)];
  return parts.reduce((sum, [, number, unit]) => sum + number * (UNITS[unit] ?? 1), 0);
}

function sort(table, { column, sign }) {
  const compare = (a, b) => (typeof a === "number" && typeof b === "number" ? a - b : `${a}`.localeCompare(`${b}`, undefined, { numeric: true }));
  const rows = [...table.tBodies[0].rows].map((row) => [key(row.cells[column]), row]);
  table.tBodies[0].append(...rows.sort(([a], [b]) => sign * compare(a, b)).map(([, row]) => row));
  for (const heading of table.tHead.rows[0].cells) {
    heading.ariaSort = heading.cellIndex === column ? (sign > 0 ? "ascending" : "descending") : null;
  }
}

// Lets a phone show each row as a block, in which every value has its heading.
function label(table) {
  table.classList.add("cards");
  for (const row of table.tBodies[0].rows) {
    if (row.cells[0].matches(".name, .text, .group")) row.cells[0].classList.add("lead");
    for (const cell of row.querySelectorAll("td:not(.lead)")) cell.dataset.label = table.tHead.rows[0].cells[cell.cellIndex].textContent;
  }
}

function enhance(main) {
  const output = main.querySelector("#output");
  if (output) output.scrollTop = output.scrollHeight;
  for (const time of main.querySelectorAll("time[datetime]")) {
    const date = new Date(time.dateTime);
    time.title = LOCAL.format(date);
    if (time.matches(".local")) time.textContent = date.toDateString() === new Date().toDateString() ? TODAY.format(date) : time.title;
  }
  for (const table of main.querySelectorAll("table")) {
    if (!table.matches(".cards") && table.tHead.rows[0].cells.length > COLUMNS_ON_PHONE) label(table);
    if (table.tBodies[0].rows.length < 2) continue;
    const name = table.tHead.textContent;
    for (const heading of table.tHead.rows[0].cells) {
      const [button, column] = [document.createElement("button"), heading.cellIndex];
      button.append(...heading.childNodes);
      button.onclick = () => {
        const before = orders.get(name);
        orders.set(name, { column, sign: before?.column === column ? -before.sign : heading.matches(".number") ? -1 : 1 });
        sort(table, orders.get(name));
      };
      if (button.textContent) heading.append(button);
    }
    if (orders.has(name)) sort(table, orders.get(name));
  }
}

function isBusy(main) {
  // The reader has scrolled up in the output of a running job.
  const output = main.querySelector("#output");
  if (output && output.scrollHeight - output.scrollTop - output.clientHeight > 2) return true;
  const at = document.activeElement;
  return document.hidden || !getSelection().isCollapsed || (main.contains(at) && at.matches("input, select, form button, :focus-visible"));
}

function schedule() {
  setTimeout(refresh, document.querySelector("#output") ? REFRESH_OUTPUT_MS : REFRESH_MS);
}

async function refresh() {
  const main = document.querySelector("main[data-live]");
  if (main && !isBusy(main)) {
    try {
      const answer = await fetch(location.href, { headers: { Accept: "text/html" } });
      const page = new DOMParser().parseFromString(await answer.text(), "text/html");
      const next = page.querySelector("main");
      if (answer.ok && next && !isBusy(main)) {
        const scrolled = [...main.querySelectorAll(".wide")].map((table) => table.scrollLeft);
        main.replaceChildren(...next.childNodes);
        enhance(main);
        main.querySelectorAll(".wide").forEach((table, at) => (table.scrollLeft = scrolled[at] ?? 0));
      }
      main.classList.toggle("stale", !answer.ok);
    } catch {
      main.classList.add("stale");
    }
  }
  schedule();
}

enhance(document.querySelector("main"));
schedule();
