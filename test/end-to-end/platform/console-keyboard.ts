/** Operates the console with the keyboard alone: each control must be reachable with Tab or Shift+Tab. */
import assert from 'node:assert/strict';
import type { Locator } from 'playwright-core';

const PRESSES_MAX = 80;

/** The tests have no DOM types. */
interface PageElement {
  readonly ownerDocument: { readonly activeElement: unknown };
  compareDocumentPosition(other: unknown): number;
}

export async function tabTo(control: Locator): Promise<void> {
  await control.waitFor();
  for (let presses = 0; presses < PRESSES_MAX; presses++) {
    const key = await control.evaluate((element: PageElement) => {
      const focused = element.ownerDocument.activeElement;
      const isFocusLater = (element.compareDocumentPosition(focused) & 4) !== 0;
      return focused === element ? undefined : isFocusLater ? 'Shift+Tab' : 'Tab';
    });
    if (key === undefined) return;
    await control.page().keyboard.press(key);
  }
  assert.fail(`Tab does not reach ${String(control)}`);
}

export async function activate(control: Locator, key = 'Enter'): Promise<void> {
  await tabTo(control);
  await control.page().keyboard.press(key);
}

/** Replaces the text of a field. */
export async function enter(field: Locator, text: string): Promise<void> {
  await activate(field, 'ControlOrMeta+a');
  await field.page().keyboard.insertText(text);
}

/** Selects the option that begins with `text`, with the arrow keys. */
export async function pick(select: Locator, text: string): Promise<void> {
  await tabTo(select);
  const options = await select.locator('option').allTextContents();
  const wanted = options.findIndex((each) => each.startsWith(text));
  assert(wanted >= 0, `${text} is not among ${options.join(', ')}`);
  const steps = wanted - options.indexOf((await select.locator('option:checked').textContent())!);
  for (let step = 0; step < Math.abs(steps); step++) {
    await select.page().keyboard.press(steps > 0 ? 'ArrowDown' : 'ArrowUp');
  }
}
