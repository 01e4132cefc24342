// The pages that read from the nodes on request: the workload, the key browser and the console.

import { api } from "./api.js";
import { plotSamples } from "./metrics.js";
import { age, badge, button, bytes, card, clock, count, counted, databaseInput, form, h, load, missingNotes, table, unquote } from "./ui.js";

const TRANSCRIPT_ENTRIES_MAX = 100;

/** Return a card with a table of an endpoint's rows. */
function report(title, note, endpoint, columns) {
  const body = h("div");
  const refresh = () =>
    load(body, async () => {
      const reply = await api(endpoint);
      return [reply.rows.length ? table(columns, reply.rows) : h("p", "None found."), missingNotes(reply), h("p.muted.small", `${note} As of ${clock(Date.now())}.`)];
    });
  refresh();
  return card(title, button("Refresh", refresh, { "aria-label": `Refresh ${title}` }), body);
}

export function workload(root) {
  const key = (row) => unquote(row.key);
  const node = (row) => row.address;
  const hot = { Key: key, Node: node, "CPU µs / s": (row) => count(row.cpu_us_per_s) };
  const big = { Key: key, Node: node, Database: (row) => row.database, Size: (row) => bytes(row.size_bytes) };
  root.append(
    h(
      ".columns",
      report("Hot keys", "Sampled for 0.1 s on each busy node.", "hot-keys", hot),
      report("Big keys", "Among about 5,000 keys per primary and database.", "big-keys", big),
    ),
    report("Slow log", "The slowest entries of all nodes.", "slow-commands", {
      Command: (row) => row.command,
      Node: node,
      Time: (row) => clock(row.at_s * 1000),
      Duration: (row) => `${count(row.duration_us / 1000)} ms`,
    }),
  );
}

const describeTtl = (ms) => (ms == null ? "TTL unknown" : ms < 0 ? "no TTL" : `expires in ${age(ms / 1000)}`);

/** Return a table of a hash's fields or a sorted set's members. */
function pairs(rows) {
  const columns = Object.keys(rows[0] ?? {}).map((heading) => [heading, (row) => h("span.mono", unquote(row[heading]))]);
  return h(".pairs", { tabindex: 0 }, table(Object.fromEntries(columns), rows));
}

export function keys(root) {
  const [pattern, type, database] = [h("input.mono", { value: "*" }), h("input.mono", { placeholder: "any", size: 9 }), databaseInput()];
  const [list, value] = [h("div"), h("div", { id: "value" }, h("p.muted", "Select a key."))];
  let plot = null;

  /** Show the page that starts at the last of `cursors`. The others lead back. */
  function showPage(query, cursors) {
    load(list, async () => {
      const page = await api("scan", { ...query, cursor: cursors.at(-1) });
      const step = (label, isPossible, to) => button(label, () => showPage(query, to), { disabled: isPossible ? null : "" });
      const row = ({ key, type, ttl_ms }) =>
        h("button", { onclick: () => showKey(query.database, key) }, h("span.mono", unquote(key)), type && badge("info", type), h("span.muted.small", describeTtl(ttl_ms)));
      return [
        h(".keys", page.keys.map(row)),
        missingNotes(page),
        h(
          ".toolbar",
          h("span.muted.grow", `Page ${cursors.length} · ${counted(page.keys.length, "key")}`),
          step("Previous", cursors.length > 1, cursors.slice(0, -1)),
          step("Next", page.cursor !== "0", [...cursors, page.cursor]),
        ),
      ];
    });
  }

  async function showKey(database, key) {
    const holder = h("div");
    let samples = [];
    await load(value, async () => {
      const found = await api("key", { database, key });
      if (found.type === "none") return h("p.muted", "This key no longer exists.");
      samples = found.samples;
      return [
        h("p.mono", h("b", unquote(key))),
        h("p", badge("info", found.type), h("span.muted", ` ${bytes(found.size_bytes)} · ${describeTtl(found.ttl_ms)} · ${found.address}`)),
        holder,
        Array.isArray(found.value) ? pairs(found.value) : h("pre", { tabindex: 0 }, found.value),
        h("p.muted.small", found.note),
      ];
    });
    if (holder.isConnected && samples.length) {
      plot?.destroy();
      plot = plotSamples(samples, holder);
    }
  }

  const search = () => showPage({ pattern: pattern.value || "*", type: type.value.trim(), database: database.valueAsNumber }, ["0"]);
  const fields = form(search, h("label.grow", "Pattern", pattern), h("label", "Type", type), h("label", "Database", database), h("button.primary", "Search"));
  root.append(h(".columns", card("Browse", null, fields, list), card("Value", null, value)));
  search();
  return Object.assign(() => {}, { close: () => plot?.destroy() });
}

export function commandConsole(root) {
  const [input, database] = [h("input.mono", { autocomplete: "off", spellcheck: "false", required: "" }), databaseInput()];
  const transcript = h("pre.transcript", { role: "log", tabindex: 0 });
  let lines = [];
  let recalled = 0;

  async function run() {
    const line = input.value;
    lines = [...lines, line].slice(-TRANSCRIPT_ENTRIES_MAX);
    [recalled, input.value] = [lines.length, ""];
    const entry = transcript.appendChild(h("div", h("b", `> ${line}`)));
    if (transcript.children.length > TRANSCRIPT_ENTRIES_MAX) transcript.firstChild.remove();
    const reply = await api("command", { line, database: database.valueAsNumber }).catch((error) => ({ text: error.message, is_error: true }));
    if (reply.address) entry.firstChild.prepend(reply.address);
    entry.append(h(reply.is_error ? "span.error" : "span", reply.text));
    transcript.scrollTop = transcript.scrollHeight;
  }

  input.onkeydown = (event) => {
    const step = { ArrowUp: -1, ArrowDown: 1 }[event.key];
    if (!step) return;
    event.preventDefault();
    recalled = Math.max(0, Math.min(lines.length, recalled + step));
    input.value = lines[recalled] ?? "";
  };
  const note = h("span.muted.small", "Each command runs at once, on a connection of its own");
  root.append(card("Commands", note, transcript, form(run, h("label.grow", "Command", input), h("label", "Database", database), h("button.primary", "Run"))));
}
