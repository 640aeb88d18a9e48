/**
 * The navigation bar and the sidebar. A page's folder determines its section,
 * so a new page appears without a change here.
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

const SECTIONS: readonly Section[] = [{
  text: "Getting started",
  folder: /^docs\/getting-started\//,
  order: "quick-start concepts service guarantees comparison",
  isOpen: true,
}, {
  text: "Guides",
  folder: /^docs\/guides\//,
  order:
    "machines writes reads clients tenants sessions leader-jobs development testing upgrades " +
    "kv-machine sqlite sqlite-orms machine-classes hosts multi-raft storage",
  isOpen: true,
}, {
  text: "Deployment",
  folder: /^docs\/deployment\//,
  order: "production clustering security admin data monitoring",
}, {
  text: "Runbooks",
  folder: /^docs\/runbooks\//,
  order:
    "index replace-member lost-quorum restore disk-full state-full corruption state-machine erasure",
}, {
  text: "Reference",
  folder: /^docs\/reference\//,
  order: "entry-points options errors cli admin-api metrics",
  extra: [API],
}, {
  text: "Examples",
  folder: /^examples\//,
  order: "README kv job_queue sqlite durable_objects two_servers_and_a_witness",
}, {
  text: "Internals",
  folder: /^(?:docs\/internals|docs\/playground|bench|tests)\//,
  order:
    "architecture extending protocol storage simulator hazards security-tests decisions RESULTS",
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
  for (const { source } of pages) {
    if (SECTIONS.some(({ folder }) => folder.test(source))) continue;
    throw new Error(`No section in tools/site/navigation.ts covers ${source}`);
  }
  return SECTIONS.map((section) => itemOf(section, pages));
}

function itemOf(section: Section, pages: readonly Page[]): Item {
  const { extra = [], folder, isOpen, text } = section;
  const order = section.order.split(" ");
  const rank = ({ source }: Page) => {
    const name = source.replace(folder, "").replace(/[./].*/, "");
    return order.includes(name) ? order.indexOf(name) : order.length;
  };
  const items = pages.filter(({ source }) => folder.test(source))
    .sort((a, b) => rank(a) - rank(b))
    .map(({ link, title }) => ({ text: title, link }));
  return { text, collapsed: !isOpen, items: [...items, ...extra] };
}
