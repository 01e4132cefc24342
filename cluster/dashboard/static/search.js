// The search indexes, and a query box.

import { api } from "./api.js";
import { badge, button, card, count, counted, databaseInput, form, h, load, missingNotes, table, unquote } from "./ui.js";

const INDEX_COLUMNS = {
  Index: (row) => unquote(row.name),
  Keys: (row) => [badge("info", row.key_type), " ", h("span.mono", row.prefixes.map((prefix) => `${prefix}*`).join(", "))],
  Fields: (row) => row.fields.map(([name, type]) => h("div", h("span.mono", `@${name} `), h("span.muted.small", type))),
  Documents: (row) => count(row.documents),
  Failures: (row) => (row.failures ? badge("warn", count(row.failures)) : "0"),
  State: (row) => (row.progress < 1 ? badge("warn", `${Math.floor(row.progress * 100)}% built`) : badge("ok", "ready")),
};
const RESULT_COLUMNS = {
  Key: (row) => unquote(row.key),
  Score: (row) => row.score,
  Fields: (row) => row.fields.map(([name, value]) => h("div", h("span.muted", `${name} `), value)),
};

export function search(root) {
  const [index, database] = [h("select", { required: "" }), databaseInput()];
  const query = h("input.mono", { value: "*", autocomplete: "off", spellcheck: "false", required: "" });
  const indexes = h(".documents", { id: "indexes" });
  const results = h(".documents", { id: "results" }, h("p.muted", "For example: ", h("code", "wireless @price:[0 100] @color:{red}")));

  function showIndexes() {
    load(indexes, async () => {
      const reply = await api("indexes", { database: database.valueAsNumber });
      index.replaceChildren(...reply.rows.map(({ name }) => h("option", { value: name, selected: name === index.value ? "" : null }, unquote(name))));
      return [reply.rows.length ? table(INDEX_COLUMNS, reply.rows) : h("p", "No indexes. Create one with ", h("code", "FT.CREATE"), "."), missingNotes(reply)];
    });
  }

  function showPage(request, page) {
    load(results, async () => {
      const reply = await api("search", { ...request, page });
      const step = (label, isPossible, to) => button(label, () => showPage(request, to), { disabled: isPossible ? null : "" });
      const summary = h("span.muted.grow", `Page ${page + 1} · ${counted(reply.total, "result")} · ${count(reply.took_ms)} ms`);
      return [reply.rows.length > 0 && table(RESULT_COLUMNS, reply.rows), h(".toolbar", summary, step("Previous", page > 0, page - 1), step("Next", reply.has_more, page + 1))];
    });
  }

  const run = () => showPage({ index: index.value, query: query.value, database: database.valueAsNumber }, 0);
  database.onchange = showIndexes;
  root.append(
    card("Indexes", form(showIndexes, h("label", "Database", database), h("button", "Refresh")), indexes),
    card("Documents", null, form(run, h("label", "Index", index), h("label.grow", "Query", query), h("button.primary", "Search")), results),
  );
  showIndexes();
}
