// Element construction. Strings always become text nodes, so data is never parsed as markup.

const present = (children) => children.flat(Infinity).filter((child) => child != null && child !== false);

function build(namespace, selector, children) {
  const [tag, ...classes] = selector.split('.');
  const element = document.createElementNS(namespace, tag);
  element.classList.add(...classes);
  const attributes = children[0]?.constructor === Object ? children.shift() : {};
  for (const [name, value] of Object.entries(attributes)) {
    if (name.startsWith('on')) element.addEventListener(name.slice(2), value);
    // The content security policy forbids the style attribute, but allows the style object.
    else if (name === 'style') Object.assign(element.style, value);
    else if (value != null && value !== false) element.setAttribute(name, value === true ? '' : value);
  }
  element.append(...present(children));
  return element;
}

/** Creates an HTML element: `h('a.link', { href }, 'text')`. The attributes are optional. */
export const h = (selector, ...children) => build('http://www.w3.org/1999/xhtml', selector, children);
/** Creates an SVG element. Takes the same arguments as `h`. */
export const svg = (selector, ...children) => build('http://www.w3.org/2000/svg', selector, children);

/** Replaces an element's children. The focus moves to the new element with the same `data-focus` value. */
export function fill(parent, ...children) {
  const focus = parent.contains(document.activeElement) && document.activeElement.dataset.focus;
  parent.replaceChildren(...present(children));
  if (focus) parent.querySelector(`[data-focus="${CSS.escape(focus)}"]`)?.focus({ preventScroll: true });
}

/** Replaces child elements in a periodic update, unless they are unchanged or the user is clicking or selecting. */
export function refill(parent, ...children) {
  const [old, next] = [parent.childNodes, present(children)];
  if (next.length === old.length && next.every((child, index) => child.isEqualNode(old[index]))) return;
  const selection = getSelection();
  const selected = !selection.isCollapsed && parent.contains(selection.anchorNode);
  if (!selected && !parent.matches(':active')) fill(parent, ...children);
}

/** Shows a message in an element, or hides the element. An unchanged message is not announced again. */
export function setMessage(element, message = '') {
  element.hidden = !message;
  if (element.textContent !== message) element.textContent = message;
}
