/**
 * The navigation bar and the sidebar. A page's folder determines its section,
 * so a new page appears without a change here. If sections share a folder, the
 * first one gets the pages that none of them names.
 *
 * @module
 */
import type { Page } from "./pages.ts";

/** An entry of the navigation, in the format of VitePress. */
interface Item {
  readonly text: string;
  readonly link?: string;
  readonly target?: string;
  readonly activeMatch?: string;
  readonly collapsed?: boolean;
  readonly items?: readonly Item[];
}

interface Section {
  readonly text: string;
  /** Matches the folder of the section's sources. */
  readonly folder: RegExp;
  /** Names in reading order, separated by spaces. All other pages follow. */
  readonly order: string;
  readonly isOpen?: boolean;
  readonly extra?: readonly Item[];
}

const API = { text: "API", link: "/api/" };
// With a target, the router of VitePress leaves a link to the browser.
const PLAYGROUND = {
  text: "Playground",
  link: "/playground/",
  target: "_self",
};

/** The rank of a page that its section's `order` does not name. */
const UNLISTED = Number.MAX_SAFE_INTEGER;
const GUIDES = /^docs\/guides\//;

const SECTIONS: readonly Section[] = [{
  text: "Getting started",
  folder: /^docs\/getting-started\//,
  order: "quick-start concepts service guarantees comparison",
  isOpen: true,
}, {
  text: "Build a service",
  folder: GUIDES,
  order:
    "machines indexes tasks reads-and-writes upgrades clients live-queries development testing leader-jobs",
  isOpen: true,
}, {
  text: "Other state machines",
  folder: GUIDES,
  order: "kv-machine sqlite sqlite-orms machine-classes",
}, {
  text: "Extend Balsa",
  folder: GUIDES,
  order: "plain-raft hosts multi-raft storage transports",
}, {
  text: "Deployment",
  folder: /^docs\/deployment\//,
  order: "production clustering security admin data monitoring",
}, {
  text: "Runbooks",
  folder: /^docs\/runbooks\//,
  order:
    "index slow replace-member lost-quorum restore tenants disk-full state-full corruption state-machine change-address erasure",
}, {
  text: "Reference",
  folder: /^docs\/reference\//,
  order:
    "entry-points machines options limits errors rpc sqlite cli admin-api metrics compatibility older-versions",
  extra: [API],
}, {
  text: "Examples",
  folder: /^examples\//,
  order:
    "README job_queue webhooks kv sqlite durable_objects two_servers_and_a_witness",
}, {
  text: "Internals",
  folder: /^(?:docs\/internals|docs\/playground|bench|tests)\//,
  order:
    "architecture terms extending protocol storage simulator hazards decisions RESULTS",
}, {
  text: "Project",
  folder: /^(?=[^/]+$)|^\.github\//,
  order: "README CHANGELOG CONTRIBUTING SECURITY",
}];

/** The navigation bar. */
export const NAV: readonly Item[] = [
  {
    text: "Library",
    link: "/getting-started/quick-start",
    activeMatch: "^/(?!api/|examples/|$)",
  },
  { text: "Examples", link: "/examples/", activeMatch: "^/examples/" },
  API,
  PLAYGROUND,
];

/**
 * Returns the sections of the sidebar.
 *
 * @throws {Error} If a page belongs to no section.
 */
export function sidebarOf(pages: readonly Page[]): Item[] {
  return SECTIONS.map((section) =>
    itemOf(section, pages.filter((page) => sectionOf(page) === section))
  );
}

function sectionOf({ source }: Page): Section {
  const candidates = SECTIONS.filter(({ folder }) => folder.test(source));
  const section = candidates.find((it) => rankIn(it, source) !== UNLISTED) ??
    candidates[0];
  if (section !== undefined) return section;
  throw new Error(`No section in tools/site/navigation.ts covers ${source}`);
}

function rankIn({ folder, order }: Section, source: string): number {
  const name = source.replace(folder, "").replace(/[./].*/, "");
  const rank = order.split(" ").indexOf(name);
  return rank === -1 ? UNLISTED : rank;
}

function itemOf(section: Section, pages: readonly Page[]): Item {
  const { extra = [], isOpen, text } = section;
  const items = pages
    .toSorted((a, b) => rankIn(section, a.source) - rankIn(section, b.source))
    .map(({ link, title }) => ({ text: title, link }));
  return { text, collapsed: !isOpen, items: [...items, ...extra] };
}
