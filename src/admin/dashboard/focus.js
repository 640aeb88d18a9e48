// Keeps the keyboard focus in place when an update removes, hides or disables
// the control that has it. This file is appended to page.js, and shares its scope.

const CONTROLS = "a[href], button, input, select, summary, textarea";

/** The last focused control and its ancestors, from the outside in. */
let focusPath = [];

const isUsable = (element) => element.checkVisibility() && !element.disabled;

document.addEventListener("focusin", ({ target }) => {
  if (dialog.contains(target)) return;
  focusPath = [];
  for (let node = target; node.parentElement; node = node.parentElement) {
    const position = [...node.parentElement.children].indexOf(node);
    focusPath.unshift({ node, position });
  }
});

/** Focuses the control that has taken the place of the lost one, or the nearest. */
function restoreFocus() {
  const last = focusPath.at(-1)?.node;
  if (dialog.open || last === undefined || isUsable(last)) return;
  let place = document.documentElement;
  for (const { node, position } of focusPath) {
    place = node.isConnected
      ? node
      : place.children[position] ?? place.lastElementChild ?? place;
  }
  for (; place !== null; place = place.parentElement) {
    const control = [place, ...place.querySelectorAll(CONTROLS)]
      .find((element) => element.matches(CONTROLS) && isUsable(element));
    if (control !== undefined) return control.focus({ preventScroll: true });
  }
}

new MutationObserver(restoreFocus).observe(document.body, {
  subtree: true,
  childList: true,
  attributeFilter: ["disabled", "hidden", "open"],
});
