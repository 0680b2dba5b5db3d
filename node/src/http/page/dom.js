// Builds and updates elements. Everything that comes from the nodes enters the page here, as text and never as HTML.

/** @typedef {Node | string | null} Child `null` is left out. */
/** @typedef {Record<string, string | number | null>} Attributes An attribute that is `null` is left out. */

/**
 * Spells out control and formatting characters, with which a key could hide or reorder the text around it.
 * @param {string} text
 */
function printable(text) {
  return text.replace(/[\p{Cc}\p{Cf}\p{Zl}\p{Zp}]/gu, character => `\\u{${character.codePointAt(0)?.toString(16)}}`);
}

/** @param {string} id */
function byId(id) {
  const element = document.getElementById(id);
  if (!element) throw new Error(`the page has no element ${id}`);
  return element;
}

/**
 * @param {Element} element
 * @param {Attributes} attributes
 * @param {Child[]} children
 */
function fill(element, attributes, children) {
  for (const [key, value] of Object.entries(attributes)) {
    if (value !== null) element.setAttribute(key, printable(String(value)));
  }
  for (const child of children) {
    if (child !== null) element.append(typeof child === "string" ? printable(child) : child);
  }
  return element;
}

/**
 * @param {string} tag
 * @param {Attributes} attributes
 * @param {Child[]} children
 */
function html(tag, attributes, ...children) {
  return fill(document.createElement(tag), attributes, children);
}

/**
 * @param {string} tag
 * @param {Attributes} attributes
 * @param {Child[]} children
 */
function svg(tag, attributes, ...children) {
  return fill(document.createElementNS("http://www.w3.org/2000/svg", tag), attributes, children);
}

/**
 * Replaces the contents of the element `id`. It touches only what differs, so the reader keeps the focus and the selection,
 * and a screen reader announces only changes.
 * @param {string} id
 * @param {Child[]} children
 */
function show(id, ...children) {
  patchChildren(byId(id), html("div", {}, ...children));
}

/**
 * @param {Element} shown
 * @param {Element} wanted
 */
function patchChildren(shown, wanted) {
  const shownChildren = [...shown.childNodes];
  const wantedChildren = [...wanted.childNodes];
  for (const [index, child] of wantedChildren.entries()) {
    const old = shownChildren[index];
    if (!old) {
      shown.append(child);
    } else if (old instanceof Element && child instanceof Element && old.tagName === child.tagName) {
      patchAttributes(old, child);
      patchChildren(old, child);
    } else if (!old.isEqualNode(child)) {
      old.replaceWith(child);
    }
  }
  for (const surplus of shownChildren.slice(wantedChildren.length)) surplus.remove();
}

/**
 * @param {Element} shown
 * @param {Element} wanted
 */
function patchAttributes(shown, wanted) {
  for (const key of shown.getAttributeNames()) {
    if (!wanted.hasAttribute(key)) shown.removeAttribute(key);
  }
  for (const { name, value } of wanted.attributes) {
    if (shown.getAttribute(name) !== value) shown.setAttribute(name, value);
  }
}

/** @param {string} text */
function weak(text) {
  return html("span", { class: "weak" }, text);
}

/**
 * A key, a caller or other text that a client has chosen. It takes one line, until the reader clicks it.
 * @param {string} text
 */
function clientText(text) {
  return html("bdi", { class: "client-text", dir: "ltr", title: text, tabindex: -1 }, text);
}

/**
 * A sentence in which backticks enclose commands.
 * @param {string} text
 * @returns {Child[]}
 */
function withCommands(text) {
  return text.split("`").map((part, index) => index % 2 ? html("code", {}, part) : part);
}

/**
 * A horizontal bar. The number that it illustrates must stand beside it.
 * @param {number} fraction
 * @param {string | null} state
 */
function bar(fraction, state = null) {
  const width = 100 * Math.min(1, fraction || 0);
  return html("span", { class: "bar", "data-state": state }, html("i", { style: `width: ${width.toFixed(1)}%` }));
}

/**
 * A button that opens and closes a part of the page. The part asks `view.expanded` for its `key`.
 * @param {string} key
 * @param {Child[]} children
 */
function toggle(key, ...children) {
  return html("button", { class: "plain", "data-toggle": key, "aria-expanded": String(view.expanded.has(key)) }, ...children);
}

/**
 * The first `limit` of `items`, or all if the reader has expanded the list `key`.
 * @template T
 * @param {string} key
 * @param {T[]} items
 * @param {number} limit
 */
function shortened(key, items, limit) {
  return view.expanded.has(key) ? items : items.slice(0, limit);
}

/**
 * The button for a list that is `shortened`, if the list needs one.
 * @param {string} key
 * @param {number} count
 * @param {number} limit
 */
function showAllButton(key, count, limit) {
  if (count <= limit) return null;
  return toggle(key, view.expanded.has(key) ? "Show fewer" : `Show all ${count}`);
}
