// Building blocks of the pages. Strings only ever become text nodes, so no data can be parsed as HTML.

const flatten = (children) => children.flat(Infinity).filter((child) => child != null && child !== false);

/** Create an element from "tag.class.class", optional attributes and children. */
export function h(selector, ...children) {
  const [tag, ...classes] = selector.split(".");
  const element = document.createElement(tag || "div");
  element.classList.add(...classes.filter(Boolean));
  const attributes = children[0]?.constructor === Object ? children.shift() : {};
  for (const [name, value] of Object.entries(attributes)) {
    if (name.startsWith("on")) element[name] = value;
    else if (name === "style") Object.assign(element.style, value);
    else if (value != null) element.setAttribute(name, value);
  }
  element.append(...flatten(children));
  return element;
}

/** Update an element's children in place, so that a refresh keeps the focus, the selection and open details. */
export function patch(parent, ...children) {
  const wanted = flatten(children).map((child) => (child instanceof Node ? child : new Text(child)));
  wanted.forEach((next, index) => {
    const old = parent.childNodes[index];
    if (!old) parent.append(next);
    else if (old.nodeName !== next.nodeName) old.replaceWith(next);
    else if (old instanceof Text) old.data === next.data || (old.data = next.data);
    else {
      for (const name of new Set([...old.getAttributeNames(), ...next.getAttributeNames()])) {
        if (name === "style") old.style.cssText = next.style.cssText;
        else if (next.hasAttribute(name)) old.setAttribute(name, next.getAttribute(name));
        else if (name !== "open") old.removeAttribute(name);
      }
      old.onclick = next.onclick;
      patch(old, ...next.childNodes);
    }
  });
  while (parent.childNodes.length > wanted.length) parent.lastChild.remove();
}

/** Fill an element with what `render` resolves to, or with its error. Only the latest call for an element counts. */
export async function load(element, render) {
  const placeholder = h("p.muted", "Loading…");
  element.replaceChildren(placeholder);
  const content = await render().catch(errorText);
  if (placeholder.parentNode) element.replaceChildren(...flatten([content]));
}

export const errorText = (error) => h("p.error", { role: "alert" }, error.message);
export const card = (title, controls, ...body) => h("section.card", h("header", h("h2", title), controls), body);
export const badge = (tone, text) => h(`span.badge.${tone}`, text);
export const button = (text, onclick, attributes) => h("button", { type: "button", onclick, ...attributes }, text);
export const swatch = (background) => h("span.swatch", { style: { background } });
export const withCode = (text) => text.split("`").map((part, index) => (index % 2 ? h("code", part) : part));
export const missingNotes = (reply) => reply.missing.map((text) => h("p.small", badge("warn", "missing"), " ", text));
export const cssColor = (name) => getComputedStyle(document.documentElement).getPropertyValue(name);
export const databaseInput = () => h("input", { type: "number", min: 0, value: 0, required: "" });

/** Return a table. `columns` maps each heading to a function of the row. */
export function table(columns, rows) {
  const cells = (row) => Object.values(columns).map((format, index) => h(index ? "td" : "td.mono", format(row)));
  const head = h("thead", h("tr", Object.keys(columns).map((name) => h("th", name))));
  return h(".scroll", h("table", head, h("tbody.rows", rows.map((row) => h("tr", cells(row))))));
}

export function form(onSubmit, ...children) {
  const onsubmit = (event) => {
    event.preventDefault();
    onSubmit();
  };
  return h("form.toolbar", { onsubmit }, children);
}

// Formatting. An unknown value is a dash, never a zero.

const UNKNOWN = "–";
export const count = (value) => value?.toLocaleString("en", { maximumFractionDigits: value < 10 ? 2 : 0 }) ?? UNKNOWN;
export const counted = (value, noun) => `${count(value)} ${noun}${value === 1 ? "" : "s"}`;
export const unquote = (quoted) => quoted.slice(1, -1);

export function bytes(value) {
  if (value == null) return UNKNOWN;
  const power = Math.min(4, Math.floor(Math.log2(Math.max(value, 1)) / 10));
  return `${(value / 1024 ** power).toFixed(power ? 1 : 0)} ${["B", "KiB", "MiB", "GiB", "TiB"][power]}`;
}

export function age(seconds) {
  const [unit, size] = Object.entries({ days: 86400, h: 3600, min: 60 }).find(([, size]) => seconds >= 2 * size) ?? ["s", 1];
  return `${Math.round(seconds / size)} ${unit}`;
}

export function clock(unixMs, fractionalSecondDigits) {
  const time = { hour: "2-digit", minute: "2-digit", second: "2-digit", hourCycle: "h23", fractionalSecondDigits };
  return new Date(unixMs).toLocaleString("en", { month: "short", day: "numeric", ...time });
}

// The cluster

export const SLOT_COUNT = 16384;
const PALETTE = ["#4c7df0", "#22b5a0", "#9b6cf0", "#f0a63c", "#3fb3e8", "#7fb83e", "#d873c8", "#a88462"];

export const nodesOf = (shard) => [shard.primary, ...shard.replicas];
export const allNodes = (cluster) => cluster.status.shards.flatMap(nodesOf);
export const isDown = (node) => node.state === "failed" || node.state === "no answer";
export const slotCount = (ranges) => ranges.reduce((sum, [first, last]) => sum + last - first + 1, 0);

const colorsById = new Map();
let colorsUsed = 0;

/** Return a shard's colour. All of its nodes remember it, so neither a failover nor a reshard changes it. */
function colorOf(shard) {
  const ids = nodesOf(shard).map((node) => node.node_id);
  const color = colorsById.get(ids.find((id) => colorsById.has(id))) ?? nthColor(colorsUsed++);
  for (const id of ids) colorsById.set(id, color);
  return color;
}

function nthColor(index) {
  const tint = ["black 0%", "black 35%", "white 45%"][Math.floor(index / PALETTE.length) % 3];
  return `color-mix(in srgb, ${PALETTE[index % PALETTE.length]}, ${tint})`;
}

/** Return the shards in slot order, each with a colour. Red means unreachable, and grey that it has no slots. */
export function shardsOf(cluster) {
  const firstSlot = (shard) => shard.ranges[0]?.[0] ?? SLOT_COUNT;
  return cluster.status.shards
    .toSorted((a, b) => firstSlot(a) - firstSlot(b))
    .map((shard) => {
      const color = shard.ranges.length ? colorOf(shard) : cssColor("--muted");
      return { ...shard, color: isDown(shard.primary) ? cssColor("--bad") : color };
    });
}
