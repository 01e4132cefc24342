// The overview: totals, findings, shards and their placement.

import { propose, proposeRebalance, proposeReshard } from "./actions.js";
import { api } from "./api.js";
import {
  SLOT_COUNT, age, allNodes, badge, button, bytes, card, clock, count, counted, h, isDown, nodesOf, patch, shardsOf,
  slotCount, swatch, withCode,
} from "./ui.js";

const FINDINGS_SHOWN = 3;
const FINDING_TONES = { ok: "ok", problem: "bad", warning: "warn" };

export function overview(root) {
  let fullCheck = null;

  async function checkAllSlots() {
    fullCheck = {};
    const found = await api("check").catch((error) => ({ findings: [{ severity: "problem", details: [error.message] }] }));
    fullCheck = { ...found, atMs: Date.now() };
  }

  return (cluster) => {
    const shards = shardsOf(cluster);
    if (cluster.status.is_standalone) {
      patch(root, card("Standalone server", null, shardTable(cluster, shards)), card("Findings", null, findings(cluster.findings, "The server is responding.")));
      return;
    }
    const slotActions = !cluster.is_read_only && [
      button("Reshard…", () => proposeReshard(cluster)),
      button("Rebalance…", proposeRebalance),
    ];
    const checked = fullCheck?.atMs
      ? [h("p.muted.small", `All slots, as of ${clock(fullCheck.atMs)}`), findings(fullCheck.findings, "Every key is on the owner of its slot.")]
      : fullCheck && h("p.muted", "Checking all slots…");
    patch(
      root,
      figures(cluster, shards),
      card("Findings", button("Check all slots", checkAllSlots), findings(cluster.findings, "All slots are covered and all nodes agree."), checked),
      card("Shards", slotActions, slotStrip(shards), shardTable(cluster, shards)),
      card("Hosts and zones", null, placement(cluster, shards)),
    );
  };
}

function figures(cluster, shards) {
  const nodes = allNodes(cluster);
  const down = nodes.filter(isDown).length;
  const primaries = shards.map((shard) => shard.primary).filter((node) => !isDown(node));
  const total = (name) => (primaries.length ? primaries.reduce((sum, node) => sum + node[name], 0) : null);
  const { slots_covered: covered, durability, epoch } = cluster.status;
  const scope = covered < SLOT_COUNT ? "reachable primaries only" : "on primaries";
  const figure = (label, value, note, tone = "") => h(`.${tone}`, h("span.muted", label), h("strong", value), h("span.muted.small", note));
  return h(
    "section.card.figures",
    figure("Nodes up", `${nodes.length - down} / ${nodes.length}`, down ? `${down} unreachable` : counted(shards.filter((shard) => shard.ranges.length).length, "shard"), down ? "bad" : ""),
    figure("Slots reachable", count(covered), "of 16,384", covered < SLOT_COUNT ? "bad" : ""),
    figure("Commands / s", count(total("ops_per_s")), scope),
    figure("Keys", count(total("keys")), scope),
    figure("Memory", bytes(total("memory_bytes")), scope),
    figure("Replication", durability, `epoch ${epoch}`),
  );
}

/** Combine the findings that differ only in the address that they start with. */
function combine(texts) {
  const groups = Map.groupBy(texts, (text) => text.replace(/^\S+:\d+ /, ""));
  return [...groups.values()].map(([first, ...others]) => (others.length ? `${first} (likewise ${counted(others.length, "other node")})` : first));
}

function findings(groups, allClear) {
  const line = (label, text) => h(".finding", badge(FINDING_TONES[label] ?? "info", label), h("span", withCode(text)));
  const shown = groups.map(({ kind, severity, details, remedy }) =>
    h(
      "div",
      combine(details).map((text) => line(severity, text)),
      Boolean(remedy) && line("remedy", `${remedy} [${kind}]`),
    ),
  );
  const more = shown.splice(FINDINGS_SHOWN);
  return h(
    "div",
    groups.every(({ severity }) => severity !== "problem") && line("ok", allClear),
    shown,
    more.length > 0 && h("details", h("summary", `${more.length} more`), more),
  );
}

function slotStrip(shards) {
  const percent = (slots) => `${(100 * slots) / SLOT_COUNT}%`;
  const segments = shards.map(({ ranges, color, primary }) =>
    ranges.map(([first, last]) => {
      const style = { left: percent(first), width: percent(last - first + 1), background: color };
      return h("span", { style, title: `${first}–${last}: ${primary.address}` });
    }),
  );
  return h(".strip", segments);
}

function shardTable(cluster, shards) {
  const head = h(
    "tr",
    ["Node", "Role", "State", "Zone"].map((name) => h("th", name)),
    [cluster.status.is_standalone ? "" : "Slots", "Keys", "Memory", "Cmd / s", "Clients", "Lag"].map((name) => h("th.number", name)),
    h("th.number", cluster.is_read_only ? "" : "Actions"),
  );
  const bodies = shards.map((shard) => h("tbody", nodesOf(shard).map((node) => nodeRow(cluster, shard, node))));
  return h(".scroll", h("table", h("thead", head), bodies));
}

function nodeRow(cluster, shard, node) {
  const seen = cluster.last_seen[node.node_id];
  const down = isDown(node);
  const isHead = node === shard.primary;
  const known = down && seen ? seen : node;
  const cell = (text) => h(`td.number.${down ? "stale" : ""}`, text);
  const limit = node.memory_use && ` (${Math.round((100 * node.memory_use.used_bytes) / node.memory_use.limit_bytes)}%)`;
  return h(
    `tr.${down ? "down" : ""}`,
    { "data-address": node.address },
    h(`td.${isHead ? "" : "replica"}`, { title: node.node_id }, isHead ? [swatch(shard.color), h("b", node.address)] : node.address),
    h("td", node.role, shard.sync?.members.includes(node.node_id) && [" ", badge("info", "in-sync set")]),
    h(
      "td",
      badge(down ? "bad" : node.state === "ok" ? "ok" : "warn", node.state),
      down && seen && h("span.stale.small", ` last seen ${age(seen.age_s)} ago`),
    ),
    h("td.muted", seen?.zone || "–"),
    h("td.number", isHead && !cluster.status.is_standalone ? count(slotCount(shard.ranges)) : ""),
    cell(count(known.keys)),
    cell([bytes(known.memory_bytes), limit]),
    cell(count(node.ops_per_s)),
    cell(count(node.clients)),
    cell(isHead ? (shard.sync ? `${shard.sync.commit_lag_ms} ms` : "") : bytes(node.lag_bytes)),
    h("td.number", !cluster.is_read_only && nodeActions(cluster, shard, node)),
  );
}

function nodeActions(cluster, shard, node) {
  const action = (label, name) => {
    const title = `${label} ${node.address}`;
    return button(label, () => propose(title, { action: name, node: node.node_id }), { "aria-label": title });
  };
  const canPromote = node.role === "replica" && node !== shard.primary && !isDown(node) && !isDown(shard.primary);
  return [
    canPromote && action("Promote", "failover"),
    cluster.is_local && [action("Restart", "restart"), action("Kill", "kill")],
  ];
}

function placement(cluster, shards) {
  const placed = shards.flatMap((shard) => nodesOf(shard).map((node) => ({ shard, node })));
  const hosts = Map.groupBy(placed, ({ node }) => {
    const seen = cluster.last_seen[node.node_id];
    return `${seen?.zone || "No zone"} · ${seen?.host ?? node.address.replace(/:\d+$/, "")}`;
  });
  const chip = ({ shard, node }) =>
    h(`span.${isDown(node) ? "bad" : ""}`, swatch(shard.color), `${node.address.split(":").at(-1)} ${isDown(node) ? "unreachable" : node.role}`);
  return h(".hosts", [...hosts.keys()].sort().map((name) => h("div", h("b", name), h(".chips", hosts.get(name).map(chip)))));
}
