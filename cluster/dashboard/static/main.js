// The frame around the pages: navigation, login, theme and the refresh loop.

import { api, setToken } from "./api.js";
import { commandConsole, keys, workload } from "./data.js";
import { events } from "./events.js";
import { metrics } from "./metrics.js";
import { overview } from "./overview.js";
import { search } from "./search.js";
import { slots } from "./slots.js";
import { age, badge, button, clock, h, patch, withCode } from "./ui.js";

const REFRESH_PERIOD_MS = 1000;
const REFRESH_TIMEOUT_MS = 4000;
const REASONS_SHOWN = 4;
// A page fills an element. It may return a function to call with each new state of the cluster, with a `close` method.
const PAGES = { Overview: overview, Slots: slots, Metrics: metrics, Events: events, Workload: workload, Keys: keys, Search: search, Console: commandConsole };
const CLUSTER_PAGES = ["Slots", "Events"];
const STATES = { ok: ["ok", "Healthy"], degraded: ["warn", "Degraded"], fail: ["bad", "Outage"] };

const $ = (selector) => document.querySelector(selector);
let cluster, refreshPage, dismissedJobId;
let refreshedMs = Date.now();

function takeToken() {
  if (!location.hash.startsWith("#token=")) return;
  setToken(location.hash.slice("#token=".length));
  history.replaceState(null, "", location.pathname);
  $("#login").hidden = true;
}

function openPage() {
  const names = Object.keys(PAGES).filter((name) => !(cluster.status.is_standalone && CLUSTER_PAGES.includes(name)));
  const current = names.find((name) => location.hash === `#${name.toLowerCase()}`) ?? "Overview";
  patch($("nav"), names.map((name) => h("a", { href: `#${name.toLowerCase()}`, "aria-current": name === current ? "page" : null }, name)));
  patch($("h1"), current);
  refreshPage?.close?.();
  $("#page").replaceChildren(h("div"));
  refreshPage = PAGES[current]($("#page").firstChild);
}

function jobBanner({ id, command, output, exit_code }) {
  const [tone, title] = exit_code == null ? ["info", "Running"] : exit_code ? ["bad", "Failed"] : ["ok", "Finished"];
  const dismiss = exit_code != null && button("Dismiss", () => (dismissedJobId = id));
  return h(`.banner.${tone}`, { id: "job", role: "status" }, dismiss, h("b", `${title}: `), h("code", command), output && h("pre", output));
}

function showFrame() {
  const { status, job } = cluster;
  const reasons = status.reasons.slice(-REASONS_SHOWN).map((text) => h("li", withCode(text)));
  patch($("#state"), badge(...STATES[status.state]));
  patch($("#freshness"), `${status.is_standalone ? "Server" : "Cluster"} state as of ${clock(refreshedMs)}`);
  patch($("#user"), `User ${cluster.user}`, cluster.is_read_only && " · read-only");
  $("#logout").hidden = !cluster.acl_login;
  patch(
    $("#banners"),
    status.state === "fail" && h(".banner.bad", h("b", status.is_standalone ? "The server is unreachable" : "Some slots are not being served"), h("ul", reasons)),
    job && job.id !== dismissedJobId && jobBanner(job),
  );
}

function showDisconnected(error) {
  patch($("#state"), badge("warn", "Unknown"));
  patch($("#freshness"), `Stale for ${age((Date.now() - refreshedMs) / 1000)}`);
  patch($("#banners"), h(".banner.warn", h("b", "The dashboard is not answering, so this page is out of date. "), error.message));
}

async function refreshForever() {
  for (;;) {
    if ($("#login").hidden && !document.hidden) await refresh();
    await new Promise((resolve) => setTimeout(resolve, REFRESH_PERIOD_MS));
  }
}

async function refresh() {
  try {
    cluster = await api("cluster", {}, REFRESH_TIMEOUT_MS);
    refreshedMs = Date.now();
    if ($("#app").hidden) {
      $("#app").hidden = false;
      openPage();
    }
    showFrame();
    await refreshPage?.(cluster);
    document.body.classList.remove("disconnected");
  } catch (error) {
    document.body.classList.add("disconnected");
    showDisconnected(error);
  }
}

function setTheme(theme) {
  document.documentElement.dataset.theme = theme;
}

addEventListener("hashchange", () => {
  takeToken();
  if ($("#app").hidden) return;
  openPage();
  refreshPage?.(cluster);
});

addEventListener("unauthorized", ({ detail }) => {
  $("dialog").close();
  $("#page").replaceChildren();
  $("#app").hidden = true;
  $("#login").hidden = false;
  $("#login fieldset").hidden = !detail.acl_login;
  $("#token-hint").hidden = detail.acl_login;
});

$("#login").onsubmit = async (event) => {
  event.preventDefault();
  try {
    setToken((await api("login", Object.fromEntries(new FormData(event.target)))).token);
    event.target.reset();
    event.target.hidden = true;
    patch($("#login .error"));
  } catch (error) {
    patch($("#login .error"), error.message);
  }
};

$("#logout").onclick = () => api("logout").finally(() => location.reload());

$("#theme").onclick = () => {
  setTheme(document.documentElement.dataset.theme === "dark" ? "light" : "dark");
  localStorage.setItem("theme", document.documentElement.dataset.theme);
};

setTheme(localStorage.getItem("theme") ?? (matchMedia("(prefers-color-scheme: dark)").matches ? "dark" : "light"));
takeToken();
refreshForever();
